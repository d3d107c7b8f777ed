"""The identity of a container, and the labels that its operator has set. Pure.

Docker and podman add the labels of a container's image to those of its operator, and show only the sum.

Rule 1: a label is the image's if the image has it with the same value, unless the Compose file sets it, too.
Rule 2: an image gives no container a Compose service or a swarm's service. `docker commit` keeps all labels
of both, but each real container has one that is new, like the id of its image or of its task.
Rule 3: a hook (`pre_start`) is a one-off of the service whose volumes it has, with only the labels that
filter. Compose gives it just the labels that an image built by Compose has, too, so its alias also counts.
Rule 4: under `image_labels = "refuse"`, an image's label for Plait refuses its container. Its label for
Traefik costs the container all routes, because dropping only that label could drop an `auth`.
Rule 5: only a label that was seen in an image, or in its stand-in, counts as the image's. If the image is
gone, the others stay in force as uncertain, because an operator's rebuild must not close a container.

Source: moby, daemon/commit.go (`merge`); docker/compose, pkg/compose/pre_start.go and build.go.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from plait.agent.options.services import ImageLabels
from plait.frontends.engines import labels
from plait.frontends.engines.labels import ImageLabel
from plait.intent.errors import some
from plait.model import fault_kinds, traefik
from plait.model.faults import Fault
from plait.model.messages import Message

Labels = Mapping[str, str]

_COMPOSE, _SWARM = "com.docker.compose.", "com.docker.swarm."
_OF_COMPOSE = (_COMPOSE, "io.podman.compose.")
_SERVICE = (f"{_COMPOSE}project", f"{_COMPOSE}service")
_OF_BUILDS = (*_SERVICE, f"{_COMPOSE}version")
"""Compose writes these into the images that it builds. Alone they name no workload."""
_OF_CONTAINERS = (f"{_COMPOSE}config-hash", f"{_COMPOSE}container-number", f"{_COMPOSE}oneoff")
_MOST_REPORTED = 2 * len(labels.ALL)
"""An image with more labels has unknown ones, which close its container."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shown:
    """A container as its engine shows it. `image`: a name. `of_image` None: its labels are unknown.

    `is_image_gone`: Plait could not read the image, and `of_image` are the labels of a stand-in, if any.
    """

    name: str
    labels: Labels
    image: str = ""
    of_image: Labels | None = None
    is_image_gone: bool = False
    aliases: Collection[str] = ()

    def is_operators(self, label: str) -> bool:
        return label in self.labels and (self.of_image or {}).get(label) != self.labels[label]

    @property
    def is_composed(self) -> bool:
        """Whether Compose has created it for a service, by `up` or by `run`."""
        return not self.labels.keys().isdisjoint(_OF_CONTAINERS) and any(
            name.startswith(_OF_COMPOSE) and name not in _OF_BUILDS and self.is_operators(name)
            for name in self.labels
            if not name.startswith(f"{_COMPOSE}hook")
        )

    @property
    def may_be_hook(self) -> bool:
        """Whether its identity depends on its aliases, and on the container whose volumes it has."""
        return all(name in self.labels for name in _SERVICE) and not self.is_composed


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """`labels`: those in force. `of_image`: those for Plait that an image has given it, or may have.

    With `is_refused`, the container must get no network, and none of its labels for Plait is in force.
    `of_routes`: a label for Traefik that the option refuses. `is_provisional`: its image is yet to be read.
    """

    workload: str | None
    labels: Labels
    of_image: tuple[ImageLabel, ...] = ()
    of_routes: ImageLabel | None = None
    is_hook: bool = False
    is_refused: bool = False
    is_provisional: bool = False


def relevant(given: Labels) -> dict[str, str]:
    """Return the labels whose author matters. The image of a container without any need not be read."""
    return {
        name: value
        for name, value in given.items()
        if name.startswith((*_OF_COMPOSE, _SWARM)) or labels.gives_rights(name)
    }


def identify(
    shown: Shown,
    policy: ImageLabels,
    *,
    volumes_of: Identity | None = None,
    in_files: Callable[[str], Labels] = lambda workload: {},
    is_spared: bool = False,
) -> Identity:
    """Return a container's identity.

    `volumes_of`: the last container of its `--volumes-from`. `in_files` returns the labels that the Compose
    files give a workload. `is_spared`: the labels that the option refuses stay in force.
    """
    in_force = _without_false_origin(shown)
    service = volumes_of if volumes_of is not None and _is_hook_of(shown, volumes_of) else None
    inherited = _inherited(shown, service) if service else {}
    if service:
        in_force = _without(in_force, lambda name: not labels.may_filter({name: ""})) | inherited
    workload = labels.workload_of(in_force, shown.name)
    of_compose = workload if workload and (service or shown.is_composed) else ""
    own = _without(in_force, lambda name: name in inherited or not labels.gives_rights(name))
    doubted = _doubted(shown, own, of_compose, in_files)
    of_image = [given for given in doubted if labels.is_for_agent(given.label)]
    if shown.is_image_gone and shown.of_image is None:
        naming = (_SERVICE[1], labels.SWARM_SERVICE) if of_compose else (labels.SWARM_SERVICE,)
        of_image += (ImageLabel(shown.image, name, False, of_compose) for name in naming if name in in_force)
    of_image += service.of_image if service else ()
    of_routes = None
    if policy is ImageLabels.REFUSE and traefik.is_enabled(in_force):
        of_routes = next((given for given in doubted if traefik.is_traefiks(given.label)), None)
    if of_routes is not None and not of_routes.is_certain:
        of_image, of_routes = [*of_image, of_routes], None
    is_refused = policy is ImageLabels.REFUSE and not is_spared and bool(certain(of_image))
    if is_refused:
        in_force = _without(in_force, labels.is_ours)
    if of_routes is not None and not is_spared:
        in_force = _without(in_force, traefik.is_traefiks)
    of_image.sort(key=lambda given: not given.is_certain)
    return Identity(
        workload=workload,
        labels=in_force,
        of_image=tuple(dict.fromkeys(of_image))[:_MOST_REPORTED],
        of_routes=of_routes,
        is_hook=service is not None,
        is_refused=is_refused,
    )


def _without(given: Labels, is_dropped: Callable[[str], bool]) -> dict[str, str]:
    return {name: value for name, value in given.items() if not is_dropped(name)}


def _without_false_origin(shown: Shown) -> dict[str, str]:
    """Return a container's labels by rule 2."""
    is_task = any(name.startswith(_SWARM) and shown.is_operators(name) for name in shown.labels)
    dropped = (*(() if shown.is_composed else _OF_COMPOSE), *(() if is_task else (_SWARM,)))
    return _without(shown.labels, lambda name: name.startswith(dropped) and name not in _OF_BUILDS)


def _inherited(hook: Shown, service: Identity) -> dict[str, str]:
    """Return the labels that a hook has from its service, by rule 3."""
    return {
        name: value
        for name, value in service.labels.items()
        if name in (*_SERVICE, *_OF_CONTAINERS)
        or (labels.may_filter({name: value}) and not hook.is_operators(name))
    } | {f"{_COMPOSE}oneoff": "True"}


def _doubted(
    shown: Shown, given: Labels, service: str, in_files: Callable[[str], Labels]
) -> list[ImageLabel]:
    """Return those of these labels that are the image's, and then those that may be, by rules 1 and 5."""
    names = [name for name in given if shown.is_image_gone or not shown.is_operators(name)]
    declared = in_files(service) if names and service else {}
    names.sort(key=lambda name: (shown.is_operators(name), name not in labels.ALL, name))
    return [
        ImageLabel(shown.image, name, False, service)
        if shown.is_operators(name)
        else ImageLabel(shown.image, name)
        for name in names
        if declared.get(name) != given[name]
    ]


def _is_hook_of(shown: Shown, service: Identity) -> bool:
    if not shown.may_be_hook or service.labels.keys().isdisjoint(_OF_CONTAINERS):
        return False
    if any(shown.labels[name] != service.labels.get(name) for name in _SERVICE):
        return False
    return any(map(shown.is_operators, _SERVICE)) or shown.labels[_SERVICE[1]] in shown.aliases


def certain(of_image: Iterable[ImageLabel]) -> list[ImageLabel]:
    return [given for given in of_image if given.is_certain]


def refusal(of_image: Iterable[ImageLabel]) -> Message:
    """Return why `image_labels = "refuse"` refuses these labels. One of them is certain."""
    first, *others = certain(of_image)
    further = [repr(other.label) for other in others if other.image == first.image]
    return Message(
        f"image {first.image!r} sets the label {first.label!r}, which the option image_labels refuses"
        + (f", and {some('further label', further, shown=5)}" if further else ""),
        fault_kinds.IMAGE_ROUTES.remedy,
    )


def notices(of_image: Iterable[ImageLabel], policy: ImageLabels) -> Iterator[Fault]:
    """Yield a notice for each label that is in force, and that may be an image's without being refused."""
    for given in () if policy is ImageLabels.TRUST else of_image:
        if not given.is_certain:
            yield _unread(given)
        elif policy is ImageLabels.NOTICE:
            yield fault_kinds.IMAGE_LABEL(image=given.image, label=given.label)


def _unread(given: ImageLabel) -> Fault:
    fault = fault_kinds.IMAGE_UNREAD(image=given.image, label=given.label)
    project, _, service = given.service.partition("/")
    command = f"docker compose up -d --no-deps --force-recreate {service}"
    return fault.with_remedy(f"in the folder of project {project!r}, run '{command}'") if service else fault
