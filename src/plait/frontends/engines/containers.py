"""A container with all its endpoints, and what its names and labels mean for its ports. Pure.

Docker, podman and CNI describe their containers by this record, and `reconciler.py` puts the plan in force.

Rule 1: a label that is refused does not hinder the others, and every refusal is a problem in the status.
Rule 2: a container is closed while its filter can't be built, because it would be open without one.
Rule 3: the labels of a guest, which runs in the container's network namespace, apply to the same ports,
until the guest is removed.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from plait.frontends.engines import labels
from plait.frontends.engines.identity import Identity, certain, refusal
from plait.frontends.engines.labels import ContainerSettings, ImageLabel
from plait.intent import IntentError
from plait.intent.domain_groups import group_name
from plait.intent.errors import some
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.names import not_found
from plait.intent.ports.port_spec import MAX_ALIASES
from plait.intent.services.service_spec import MAX_PORTS
from plait.model.checks import Invalid
from plait.model.engines.traefik import Labels, TraefikLabels, Version
from plait.model.entities import FormerNames, OtherNames
from plait.model.health.fault_kinds import CONTAINER_LIMIT
from plait.model.health.faults import Fault
from plait.model.messages import Message, remedy_of
from plait.model.security.policy import Group
from plait.model.security.restrictions import Restrictions, Subject
from plait.model.services import Readiness

REFUSED = "can't have what it asks for"


class Member(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container or one of its guests, with the settings in its labels.

    `readiness` None: it does not run. `unknown_filter`: why its security groups are not known.
    `swarm_service`: the name and the ports of the swarm's service that it is a task of.
    `unlisted_ports`: how many more ports it exposes than that service can list.
    `other_labels`: those besides `traefik`, which constraints may test. `traefik_version`: its own.
    `of_routes`: as in `Identity`.
    """

    id: str = ""
    name: str
    settings: ContainerSettings = ContainerSettings()
    readiness: Readiness | None = Readiness.READY
    unknown_filter: str = ""
    remedy: str = ""
    problems: tuple[str, ...] = ()
    swarm_service: ContainerSettings | None = None
    traefik: TraefikLabels | None = None
    other_labels: Labels | None = None
    traefik_version: Version | None = None
    of_routes: ImageLabel | None = None
    is_one_off: bool = False
    unlisted_ports: int = 0

    @property
    def backend_readiness(self) -> Readiness:
        """A one-off of Compose has its service's labels, but seldom its server, so it is the last resort."""
        if self.is_one_off and self.readiness is Readiness.READY:
            return Readiness.STOPPING
        return self.readiness or Readiness.UNREADY


class ContainerEndpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container's place in one network. The engine knows that by `engine_network` and `engine_name`.

    `names` None: the port keeps those that it was created with. `options` apply to this endpoint alone.
    `external`: see `publishing.outside_of`.
    """

    port: str
    project: str
    network: str
    engine_network: str = ""
    engine_name: str = ""
    names: tuple[str, ...] | None = None
    options: ContainerSettings = ContainerSettings()
    external: str | None = None
    unknown_filter: str = ""
    remedy: str = ""


class Container(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`members`: the container itself, and then its guests. The first endpoint publishes its labels' ports.

    `workload`, `foreign_networks` and `has_foreign_egress`: see `Port`. `namespace`: the container is gone
    when this file is; "" if its engine says so.
    `gateways`: Docker's ids of its endpoints that have a gateway, the preferred one first.
    `other_names`: see `Port`; None: its ports keep theirs.
    """

    id: str
    members: tuple[Member, ...]
    endpoints: tuple[ContainerEndpoint, ...] = ()
    workload: str | None = None
    namespace: str = ""
    foreign_networks: tuple[str, ...] = ()
    has_foreign_egress: bool = False
    gateways: tuple[str, ...] = ()
    other_names: OtherNames | None = None

    @property
    def podman_id(self) -> str:
        return max((endpoint.options.podman_id for endpoint in self.endpoints), default="")

    @property
    def lasting_id(self) -> str:
        """An id that outlasts a restart. The `id` of podman's containers does not."""
        return self.podman_id or self.id


class NetworkFacts(msgspec.Struct, frozen=True):
    """The security groups of a network's project, and the DNS names of the network's services.

    `name` is the network's, and `host` this host's. `most_aliases`: how many a port can have.
    """

    project: str
    groups: Sequence[Group]
    services: Collection[str] = ()
    name: str = ""
    host: str = ""
    most_aliases: int = MAX_ALIASES

    def group_id(self, ref: str) -> str:
        """Return the id of the group with this id, name or title. Raises NotFound."""
        for field in ("id", "name", "title"):
            if len(ids := [group.id for group in self.groups if getattr(group, field) == ref]) == 1:
                return ids[0]
        raise not_found(Group, self.project, ref)

    def groups_asked(self, settings: ContainerSettings) -> set[str]:
        """Return the ids of the groups that settings ask for. Raises NotFound."""
        of_domains = [group_name(settings.domains)] if settings.domains else []
        return {self.group_id(ref) for ref in (*settings.groups, *of_domains)}

    def restrictions(self, name: str, workload: str | None, former_names: FormerNames = ()) -> Restrictions:
        """Return the restrictions of a container's port in this network."""
        subject = Subject(
            workload=workload, name=name, host=self.host, network=self.name, former_names=former_names
        )
        return Restrictions.of(subject, self.groups)


class FirstFilter(msgspec.Struct, frozen=True):
    """The filter with which a port starts: the groups (ids) of its `labels`, and its `restrictions`."""

    labels: frozenset[str] = frozenset()
    restrictions: Restrictions = Restrictions()

    @property
    def groups(self) -> frozenset[str]:
        return self.labels | self.restrictions.groups


class PortPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The desired state of one port. It is in `groups` (ids) besides those that an operator has added.

    `labelled`: the groups that its settings ask for. `of_guests`: those of them that guests ask for.
    `lost_aliases`: the names for which the port has no room.
    """

    endpoint: ContainerEndpoint
    aliases: tuple[str, ...] | None
    groups: frozenset[str]
    labelled: frozenset[str]
    of_guests: frozenset[str]
    is_closed: bool
    restrictions: Restrictions = Restrictions()
    published: tuple[PortNumber, ...] = ()
    routes: frozenset[str] = frozenset()
    lost_aliases: tuple[str, ...] = ()


class BackendPlan(msgspec.Struct, frozen=True):
    """The services of `settings`, which `member` is to serve at these endpoints."""

    member: Member
    settings: ContainerSettings
    endpoints: tuple[ContainerEndpoint, ...]


class ContainerPlan(msgspec.Struct, frozen=True):
    ports: tuple[PortPlan, ...]
    backends: tuple[BackendPlan, ...]
    problems: tuple[str, ...]

    def ended_groups(self, wanted: PortPlan) -> frozenset[str]:
        """Return the groups that a port has in this plan only for guests that are gone in the next."""
        former = (port.of_guests for port in self.ports if port.endpoint.port == wanted.endpoint.port)
        return next(former, frozenset[str]()) - wanted.groups - wanted.of_guests


def read_member(name: str, own: Mapping[str, str], of_service: Mapping[str, str]) -> Member:
    """Read the labels of a container and of its swarm's service.

    The groups of both filter it. Of other labels its own count first.
    """
    merged = {**of_service, **own}
    problems = [f"{REFUSED}: {problem}" for problem in labels.without_effect(merged)]
    try:
        groups = (*labels.read_groups(own), *labels.read_groups(of_service))
        settings = ContainerSettings(groups=groups, domains=labels.read_domains(own, of_service))
    except Invalid as error:
        return Member(name=name, unknown_filter=str(error), remedy=remedy_of(error), problems=tuple(problems))
    try:
        settings = replace(labels.read(merged), groups=groups, domains=settings.domains)
    except Invalid as error:
        problems.append(f"{REFUSED}: {error}")
        return Member(name=name, settings=settings, remedy=remedy_of(error), problems=tuple(problems))
    return Member(name=name, settings=settings, problems=tuple(problems))


def identified_member(name: str, identity: Identity, of_service: Mapping[str, str]) -> Member:
    """As `read_member`, for the labels of an identity. A container that is refused asks for nothing."""
    if identity.is_refused:
        reason = refusal(identity.of_image)
        member = Member(name=name, unknown_filter=str(reason), remedy=reason.remedy)
    else:
        member = read_member(name, identity.labels, of_service)
    settings = replace(member.settings, of_image=identity.of_image)
    return replace(member, settings=settings, of_routes=identity.of_routes)


def without_image_labels(endpoint: ContainerEndpoint) -> ContainerEndpoint:
    """Close an endpoint that podman has started before its image's labels were refused."""
    if not certain(endpoint.options.of_image):
        return endpoint
    reason = refusal(endpoint.options.of_image)
    return replace(endpoint, options=ContainerSettings(), unknown_filter=str(reason), remedy=reason.remedy)


def problem_of(member: Member, text: str) -> str:
    return Message.ending_in(f"container {member.name!r} {text}", remedy_of(text) or member.remedy)


def plan(
    container: Container, networks: Mapping[str, NetworkFacts], former_names: FormerNames = ()
) -> ContainerPlan:
    """Return the names, groups, backends, published ports and problems of a container."""
    owner, endpoints = container.members[0], container.endpoints
    problems = [problem_of(member, text) for member in container.members for text in member.problems]
    ports = [_plan_port(container, at, networks[at.network], former_names, problems) for at in endpoints]
    asked = [BackendPlan(member, member.settings, endpoints) for member in container.members]
    asked += (BackendPlan(owner, endpoint.options, (endpoint,)) for endpoint in endpoints)
    is_open = bool(ports) and not any(port.is_closed for port in ports)
    asked = [backend for backend in asked if is_open and backend.member.readiness is not None]
    for index, port in enumerate(ports):
        here = (backend.settings for backend in asked if backend.endpoints[0] == port.endpoint)
        numbers = (number for settings in here if settings.service is None for number in settings.published)
        ports[index] = replace(port, published=tuple(numbers))
    backends = (backend for backend in asked if backend.settings.service or backend.settings.of_features)
    return ContainerPlan(tuple(ports), tuple(backends), tuple(dict.fromkeys(problems)))


def common_filter(
    candidates: Iterable[tuple[Member, Restrictions]], network: NetworkFacts
) -> FirstFilter | None:
    """Return the filter of a container that is one of these members; None if that is unclear."""
    asked = set[FirstFilter]()
    with suppress(IntentError):
        for member, restrictions in candidates:
            if member.unknown_filter:
                return None
            asked.add(FirstFilter(frozenset(network.groups_asked(member.settings)), restrictions))
        return asked.pop() if len(asked) == 1 else None
    return None


def is_filtered_as_asked(member: Member, groups: Collection[str], network: NetworkFacts) -> bool:
    """Whether a port with these groups (ids) has all that a container's labels ask for."""
    with suppress(IntentError):
        return not member.unknown_filter and network.groups_asked(member.settings).issubset(groups)
    return False


def free_names(names: Iterable[str], network: NetworkFacts, *asked: ContainerSettings) -> tuple[str, ...]:
    """Return a container's names without those of services, which keep theirs."""
    taken = {*network.services, *((settings.service or "").lower() for settings in asked)}
    return tuple(name for name in names if name.lower() not in taken)


def limits(container: Container, wanted: ContainerPlan) -> Iterator[Fault]:
    """Yield a notice for all that a container lacks because of a limit."""
    owner = container.members[0]
    if lost := sorted({name for port in wanted.ports for name in port.lost_aliases}):
        most = max(len(port.aliases or ()) for port in wanted.ports)
        yield CONTAINER_LIMIT(
            container=owner.name,
            lacks=f"{some('name', lost)} on other hosts, because a port has at most {most}",
            remedy="give it fewer aliases" if most == MAX_ALIASES else "upgrade all hosts",
        )
    if owner.unlisted_ports:
        yield CONTAINER_LIMIT(
            container=owner.name,
            lacks=f"SRV records and 'plait publish' for {owner.unlisted_ports} of its exposed ports",
            remedy=f"expose at most {MAX_PORTS}, because the others are reachable anyway",
        )


def _aliases(
    container: Container, names: Iterable[str], network: NetworkFacts
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return a port's aliases, and the names for which it has no room.

    After its free names come those by which other hosts find its members for Traefik.
    """
    ready = [member for member in container.members if member.readiness is Readiness.READY]
    of_routes = {member.traefik.alias for member in ready if member.traefik}
    free = free_names(names, network, *(member.settings for member in container.members))
    # Constraints find a member by its short id, which Docker gives only to a namespace's owner.
    ids = {member.id[:12] for member in ready if member.other_labels is not None}
    wanted = tuple(dict.fromkeys((*free, *sorted(of_routes), *sorted(ids))))
    ranked = (*wanted[:1], *sorted(wanted[1:], key=lambda name: name not in of_routes and name not in ids))
    lost = ranked[network.most_aliases :]
    return tuple(name for name in wanted if name not in lost), lost


def _plan_port(
    container: Container,
    endpoint: ContainerEndpoint,
    network: NetworkFacts,
    former_names: FormerNames,
    problems: list[str],
) -> PortPlan:
    """Return a port's names and groups. If it is closed, `problems` gets the reason."""
    options = replace(container.members[0], settings=endpoint.options, unknown_filter=endpoint.unknown_filter)
    labelled, reason = set[str](), ""
    for member in (options, *container.members):
        try:
            labelled |= network.groups_asked(member.settings)
            reason = member.unknown_filter
        except IntentError as error:
            reason = Message.quoting(error)
        if reason:
            problems.append(problem_of(member, Message.quoting(reason, after="is closed: ")))
            break
    of_guests = set[str]()
    for guest in container.members[1:]:
        with suppress(IntentError):
            of_guests |= network.groups_asked(guest.settings)
    restrictions = network.restrictions(container.members[0].name, container.workload, former_names)
    aliases, lost = (None, ()) if endpoint.names is None else _aliases(container, endpoint.names, network)
    return PortPlan(
        endpoint=endpoint,
        aliases=aliases,
        lost_aliases=lost,
        groups=restrictions.groups | labelled,
        labelled=frozenset(labelled),
        of_guests=frozenset(of_guests),
        is_closed=bool(reason),
        restrictions=restrictions,
        routes=frozenset(
            prefix for member in (options, *container.members) for prefix in member.settings.routes
        ),
    )
