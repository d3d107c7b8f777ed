"""The checks that keep a move from starting a service without its restrictions. Each raises Invalid. Pure.

The files don't say that `postgres` is the former `db`. So any service that arrives while another one leaves
may be that one under a new name.

Rule 1: a new service is unrelated if it has a restriction of its own, and none that a command has given to a
leaving service.
Rule 2: unless all new services are unrelated, each restricted service that leaves needs a successor with all
its restrictions, and each of the other new services must be a successor.
"""

from collections.abc import Collection, Iterator, Mapping
from difflib import SequenceMatcher
from itertools import product
from typing import NamedTuple, Self

from plait.docker.compose.client import Service
from plait.docker.compose.facts import ClusterFacts, Project, services_of
from plait.frontends.engines import labels
from plait.intent.policy.connections import PairPolicy
from plait.intent.restrictions import end_name
from plait.model.checks import Invalid
from plait.model.compose.applications import Application
from plait.model.engines.containers import CONTAINER
from plait.model.engines.docker import free_group_name
from plait.model.networks.qos import Qos
from plait.model.security.policy import Group
from plait.model.security.restrictions import Selector, names_in
from plait.model.spelling import rate_text

PASSES_DRIVER_OPTIONS = (2, 27, 1)
"""The first Compose that gives Docker the `driver_opts` of a service's networks (docker/compose#11815)."""

_SIMILAR = 0.6
"""The least likeness of two names that suggests a rename, as in `difflib.get_close_matches`."""


class _Labels(NamedTuple):
    """The groups and domains that a service has by its files or its image."""

    groups: set[str]
    domains: set[str]

    @classmethod
    def of(cls, given: Collection[Mapping[str, str]]) -> Self:
        def words(keys: tuple[str, ...]) -> set[str]:
            texts = (settings.get(key, "") for settings in given for key in keys)
            return {word for text in texts for word in text.replace(",", " ").split()}

        return cls(words(labels.GROUPS), words(labels.DOMAINS))


class _Restriction(NamedTuple):
    """One restriction by a command, which has {} for its target. `place`: a selector without a name.

    `peer`: the service at the other end of a pair policy, if that leaves or arrives, too.
    `is_opening`: it is a `connect`, which a successor gets, too, but which restricts nothing.
    """

    text: str
    command: str
    place: Selector
    peer: Selector | None = None
    listed_in: Group | None = None
    is_opening: bool = False

    def covers(self, other: "_Restriction") -> bool:
        return self.command == other.command and self.place.covers(other.place)


class _Service(NamedTuple):
    """A service that leaves or arrives."""

    name: str
    labels: _Labels
    restrictions: list[_Restriction]

    @property
    def is_restricted_by_command(self) -> bool:
        return not all(one.is_opening for one in self.restrictions)

    def lacking(self, old: "_Service") -> list[_Restriction]:
        return [had for had in old.restrictions if not any(has.covers(had) for has in self.restrictions)]

    def lacking_labels(self, old: "_Service") -> list[str]:
        each = zip((labels.GROUPS[0], labels.DOMAINS[0]), old.labels, self.labels, strict=True)
        return [f"{label}={','.join(sorted(had))}" for label, had, has in each if had - has]

    def succeeds(self, old: "_Service") -> bool:
        return not self.lacking(old) and not self.lacking_labels(old)

    def is_unrelated(self, leaving: Collection["_Service"]) -> bool:
        """Rule 1. A rename keeps labels, so only further ones show that the user has decided."""
        former = [had for old in leaving for had in old.restrictions]
        if any(has.text == had.text or has.covers(had) for has, had in product(self.restrictions, former)):
            return False
        groups = self.labels.groups.difference(*(old.labels.groups for old in leaving))
        domains = self.labels.domains.difference(*(old.labels.domains for old in leaving))
        return bool(self.is_restricted_by_command or groups or domains)

    def __str__(self) -> str:
        texts = [one.text for one in self.restrictions]
        texts += (f"label {word}" for words in self.labels for word in sorted(words))
        return f"{self.name!r} ({', '.join(dict.fromkeys(texts))})"


_Pair = tuple[_Service, _Service]


def check_options(project: Project, networks: Collection[str], here: Collection[str]) -> None:
    """Refuse groups in `driver_opts` that this host's Compose would drop. `networks`: those on Plait."""
    config, version = project.config, project.compose_version
    if not version or version >= PASSES_DRIVER_OPTIONS:
        return
    for name in sorted(here):
        service = config.services[name]
        on_plait = (key for key in service.networks if config.networks[key].name in networks)
        for options in (_driver_options(service, key) for key in on_plait):
            if dropped := set(labels.read_groups(options)).difference(labels.read_groups(service.labels)):
                raise Invalid(
                    f"service {name!r} would start without security group {min(dropped)!r}, "
                    f"because Compose {'.'.join(map(str, version))} drops its driver_opts",
                    f"name the group in the service's label {labels.GROUPS[0]}",
                )


def check_renames(project: Project, cluster: ClusterFacts, placed: Application) -> None:
    """Refuse new services that may be restricted ones under other names, by rule 2."""
    stored = cluster.stored
    gone, come = _leaving(project, stored), sorted(_arriving(project, cluster, placed))
    names = {name: _names(project, stored, name) for name in (*gone, *come)}

    def service(name: str, given: _Labels, beside: list[str]) -> _Service:
        peers = {other: names[other] for other in beside}
        return _Service(name, given, list(_restrictions(cluster, names[name], peers)))

    leaving = [service(name, _former_labels(project, stored, name), gone + come) for name in gone]
    # A pair policy with a leaving service is no substitute for that with its successor.
    arriving = [service(name, _future_labels(project, name), come) for name in come]
    restricted = [old for old in leaving if old.is_restricted_by_command or any(old.labels)]
    related = [new for new in arriving if not new.is_unrelated(restricted)]
    lost = [old for old in restricted if not any(new.succeeds(old) for new in arriving)]
    bare = [new for new in related if not any(map(new.succeeds, restricted))]
    if not (restricted and related and (lost or bare)):
        return
    if len(restricted) == len(related) == 1:
        old, new = restricted[0], related[0]
        steps = _steps(project, cluster, [(old, new)])
        raise Invalid(
            f"service {old.name!r} leaves the files, and the new service {new.name!r} lacks its restrictions",
            f"after a rename, {steps}; {_leaving_open(project, cluster, new)}",
        )
    guessed = [pair for pair in _guesses(project, leaving, related) if pair[0] in restricted]
    due = [(old, new) for old, new in guessed if old in lost or new in bare]
    remedies: list[str] = []
    if due:
        renames = ", ".join(f"{old.name!r} is now {new.name!r}" for old, new in due)
        remedies += [f"if the guess is right that {renames}, {_steps(project, cluster, due, guessed)}"]
    if unmatched := [old for old in lost if old not in (pair[0] for pair in due)]:
        remedies += [
            f"give the restrictions of {', '.join(map(str, unmatched))} to their successors, "
            "or remove a service that has none in a move of its own"
        ]
    if not remedies:
        remedies += ["give each successor its restrictions", _leaving_open(project, cluster, bare[0])]
    change = f"{_listed(gone, 'leave')} the files while {_listed(come, 'arrive')}"
    raise Invalid(f"restrictions may be lost, because {change}", "; ".join(remedies))


def _listed(names: Collection[str], verb: str) -> str:
    return f"{', '.join(map(repr, names))} {verb}{'s' if len(names) == 1 else ''}"


def _guesses(project: Project, leaving: list[_Service], arriving: list[_Service]) -> Iterator[_Pair]:
    """Yield the pairs that are more alike than either is to any other: by image, and then by name."""

    def likeness(old: str, new: str) -> tuple[bool, float]:
        ratio = SequenceMatcher(None, old, new).ratio()
        return _has_same_image(project, old, new), ratio if ratio >= _SIMILAR else 0

    scores = {(old.name, new.name): likeness(old.name, new.name) for old, new in product(leaving, arriving)}
    for old, new in product(leaving, arriving):
        rivals = (score for (one, other), score in scores.items() if (one == old.name) != (other == new.name))
        if scores[old.name, new.name] > max(rivals, default=(False, 0)):
            yield old, new


def _steps(project: Project, cluster: ClusterFacts, due: list[_Pair], guessed: Collection[_Pair] = ()) -> str:
    """Return what carries the restrictions over. The former names keep theirs, because they may still run."""
    workloads = {old.name: f"{project.config.name}/{new.name}" for old, new in (*due, *guessed)}
    lists: dict[Group, list[str]] = {}
    openings, lasting, steps = list[str](), list[str](), list[str]()
    for old, new in due:
        workload, lacking = workloads[old.name], new.lacking(old)
        for one in lacking:
            target = f"{CONTAINER}{one.place._replace(name=workload)}"
            if one.listed_in is not None:
                lists.setdefault(one.listed_in, list(one.listed_in.containers)).append(workload)
            elif one.peer is None:
                lasting.append(one.command.format(target))
            else:
                peers = filter(None, (f"{project.config.name}/{one.peer.name}", workloads.get(one.peer.name)))
                ends = [f"{CONTAINER}{one.peer._replace(name=peer)}" for peer in peers]
                lasting += [one.command.format(target, end) for end in ends]
        is_known = any(workload in names_in(group) for group in cluster.groups)
        if lacking and not is_known and not any(one.listed_in for one in lacking):
            # The lasting commands refuse a name that Plait does not know yet.
            openings.append(_opening(project, cluster, new))
        whom = repr(new.name) if guessed else "it"
        steps += (f"give {whom} the label {label}" for label in new.lacking_labels(old))
    joinings = (f"group set {group.name} --container {' --container '.join(lists[group])}" for group in lists)
    if commands := dict.fromkeys((*joinings, *openings, *lasting)):
        line = " && ".join(f"plait {words}{cluster.stored.project_option}" for words in commands)
        steps.insert(0, f"run '{line}'")
    return " and ".join(steps)


def _opening(project: Project, cluster: ClusterFacts, new: _Service) -> str:
    workload = f"{project.config.name}/{new.name}"
    free = free_group_name(workload, {group.name for group in cluster.groups})
    return f"group create {free} --isolated --ingress allow --container {workload}"


def _leaving_open(project: Project, cluster: ClusterFacts, new: _Service) -> str:
    if new.is_restricted_by_command:
        return "or end the restrictions that no service needs"
    command = f"plait {_opening(project, cluster, new)}{cluster.stored.project_option}"
    return f"to leave {new.name!r} open, run '{command}'"


def _leaving(project: Project, stored: Application) -> list[str]:
    """Return the services that the files have lost. A record that only guards former data does not count."""
    mounting = {name for volume in stored.volumes for name in volume.services or ()}
    only_data = {copy.service for copy in stored.data_copies} - mounting
    recorded = {service.name for service in stored.services if service.hosts or service.name not in only_data}
    return sorted(recorded.union(services_of(project.orphans)) - project.config.services.keys())


def _arriving(project: Project, cluster: ClusterFacts, placed: Application) -> Iterator[str]:
    """Yield the services with a port that the files have gained. A first move knows only the containers."""
    stored = cluster.stored
    known = [service.name for service in stored.services] or services_of(project.own)
    for service in placed.services:
        if service.name in project.config.services and service.name not in known and service.networks:
            yield service.name


def _has_same_image(project: Project, old: str, new: str) -> bool:
    return any(orphan.config.image == project.config.image_of(new) for orphan in project.containers_of([old]))


def _former_labels(project: Project, stored: Application, name: str) -> _Labels:
    given: list[Mapping[str, str]] = []
    for orphan in project.containers_of([name]):
        given += (orphan.labels, *(end.driver_opts or {} for end in orphan.networks.values()))
    if (recorded := stored.service_named(name)) is not None:
        given += ({labels.GROUPS[0]: group} for group in recorded.groups)
        given += ({labels.DOMAINS[0]: text} for text in (recorded.grant.domains if recorded.grant else ()))
    return _Labels.of(given)


def _future_labels(project: Project, name: str) -> _Labels:
    service, image = project.config.services[name], project.images.get(name)
    in_force = {**(image.labels if image else {}), **service.labels}
    return _Labels.of([in_force, *(_driver_options(service, key) for key in service.networks)])


def _driver_options(service: Service, network: str) -> dict[str, str]:
    given = (service.networks[network] or {}).get("driver_opts") or {}
    return {name: str(value) for name, value in given.items() if name in labels.GROUPS}


def _names(project: Project, stored: Application, service: str) -> set[str]:
    """Return the names by which a restriction may mean a service. A grant has its `container_name`."""
    names = {f"{project.config.name}/{service}", *(own.name for own in project.containers_of([service]))}
    if (settings := project.config.services.get(service)) is not None:
        names.update(filter(None, [settings.container_name]))
    elif (recorded := stored.service_named(service)) is not None and recorded.grant is not None:
        names.update(recorded.grant.names)
    return names


def _is_meant(selector: Selector, names: Collection[str]) -> bool:
    """Whether a selector means one of these containers or services, or a service's container."""
    return any(Selector(name).covers(selector) for name in names)


def _restrictions(
    cluster: ClusterFacts, names: Collection[str], peers: Mapping[str, Collection[str]]
) -> Iterator[_Restriction]:
    """Yield what commands have given to these names. `peers`: the names of services that change with it."""
    groups = {group.id: group for group in cluster.groups}
    for group in cluster.groups:
        for text in (group.selector,) if group.selector else (*group.containers, *group.added):
            if not _is_meant(selector := Selector.parse(text), names):
                continue
            place = selector._replace(name="")
            if not group.selector:
                command = f"group member add {group.name} {{}}"
                listed_in = group if text in group.containers else None
                yield _Restriction(f"in group {group.name}", command, place, listed_in=listed_in)
                continue
            if group.disables:
                yield _Restriction("disabled", "port set {} --disabled", place)
            if group.qos is not None:
                limits = " ".join(_limit_options(group.qos))
                yield _Restriction(limits, f"qos set port {{}} {limits}", place)
            for pair in (pair for pair in cluster.pairs if group.id in (pair.one, pair.other)):
                if other := groups.get(pair.other if pair.one == group.id else pair.one):
                    end, shown = Selector.parse(other.selector), end_name(other)
                    peer = next(
                        (end._replace(name=name) for name in peers if _is_meant(end, peers[name])), None
                    )
                    command = f"{pair.policy} {{}} {'{}' if peer else shown}"
                    is_opening = pair.policy is PairPolicy.CONNECT
                    yield _Restriction(f"{pair.policy} {shown}", command, place, peer, is_opening=is_opening)


def _limit_options(qos: Qos) -> Iterator[str]:
    for direction, kbit_s, burst_kbit in (
        ("ingress", qos.ingress_kbit_s, qos.ingress_burst_kbit),
        ("egress", qos.egress_kbit_s, qos.egress_burst_kbit),
    ):
        if kbit_s:
            yield f"--{direction} {'/'.join(map(rate_text, filter(None, (kbit_s, burst_kbit))))}"
    if qos.dscp is not None:
        yield f"--dscp {qos.dscp}"
