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
from dataclasses import dataclass, replace

from plait.agent.options.services import ImageLabels
from plait.frontends.engines import labels
from plait.frontends.engines.labels import ImageLabel
from plait.intent.errors import some
from plait.model.engines import traefik
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message

Labels = Mapping[str, str]

_COMPOSE, _SWARM = "com.docker.compose.", "com.docker.swarm."
_OF_COMPOSE = (_COMPOSE, "io.podman.compose.")
_SERVICE_NAME = f"{_COMPOSE}service"
_SERVICE = (f"{_COMPOSE}project", _SERVICE_NAME)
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

    Say that `docker run --name web --label plait.service=shop IMAGE` gets `plait.groups=admin` from its
    image. Then the workload is `web`, and `of_image` has `plait.groups`. Under the policy "refuse" the
    container is refused, and under the others both labels are in force.

    `volumes_of`: the last container of its `--volumes-from`. `in_files` returns the labels that the Compose
    files give a workload. `is_spared`: the labels that the option refuses stay in force.
    """
    in_force = _without_false_origin(shown)
    hooked = volumes_of if volumes_of is not None and _is_hook_of(shown, volumes_of) else None
    inherited: Labels = {}
    if hooked:
        inherited = _inherited(shown, hooked)
        in_force = _without(in_force, lambda name: not labels.may_filter({name: ""})) | inherited
    workload = labels.workload_of(in_force, shown.name)
    compose_service = workload if workload and (hooked or shown.is_composed) else ""

    # A hook's inherited labels were judged with its service, whose result it takes over.
    to_judge = _without(in_force, lambda name: name in inherited or not labels.gives_rights(name))
    doubted = _doubted(shown, to_judge, compose_service, in_files)
    of_image = [given for given in doubted if labels.is_for_agent(given.label)]
    of_image += _doubted_names(shown, in_force, compose_service)
    if hooked:
        of_image += hooked.of_image

    identity = Identity(
        workload=workload, labels=in_force, of_image=_reported(of_image), is_hook=hooked is not None
    )
    if policy is not ImageLabels.REFUSE:
        return identity
    identity = _with_doubted_routes(identity, doubted)
    return identity if is_spared else _enforced(identity)


def _doubted_names(shown: Shown, in_force: Labels, compose_service: str) -> list[ImageLabel]:
    """Return the labels that name the workload, if no image is left to check them against by rule 2."""
    if not shown.is_image_gone or shown.of_image is not None:
        return []
    names = (_SERVICE_NAME, labels.SWARM_SERVICE) if compose_service else (labels.SWARM_SERVICE,)
    return [
        ImageLabel(shown.image, name, is_certain=False, service=compose_service)
        for name in names
        if name in in_force
    ]


def _reported(of_image: Iterable[ImageLabel]) -> tuple[ImageLabel, ...]:
    """Return each label once, and not too many. The certain ones come first, because only they refuse."""
    certain_first = sorted(dict.fromkeys(of_image), key=lambda given: not given.is_certain)
    return tuple(certain_first[:_MOST_REPORTED])


def _with_doubted_routes(identity: Identity, doubted: Iterable[ImageLabel]) -> Identity:
    """Add the first of the `doubted` labels that is for Traefik. Only a certain one costs the routes."""
    if not traefik.is_enabled(identity.labels):
        return identity
    first = next((given for given in doubted if traefik.is_traefiks(given.label)), None)
    if first is None:
        return identity
    if first.is_certain:
        return replace(identity, of_routes=first)
    return replace(identity, of_image=_reported((*identity.of_image, first)))


def _enforced(identity: Identity) -> Identity:
    """Take the labels out of force that rule 4 refuses."""
    if certain(identity.of_image):
        identity = replace(identity, labels=_without(identity.labels, labels.is_ours), is_refused=True)
    if identity.of_routes is not None:
        identity = replace(identity, labels=_without(identity.labels, traefik.is_traefiks))
    return identity


def _without(given: Labels, is_dropped: Callable[[str], bool]) -> dict[str, str]:
    return {name: value for name, value in given.items() if not is_dropped(name)}


def _without_false_origin(shown: Shown) -> dict[str, str]:
    """Return a container's labels by rule 2."""
    is_task = any(name.startswith(_SWARM) and shown.is_operators(name) for name in shown.labels)
    false_prefixes: tuple[str, ...] = ()
    if not shown.is_composed:
        false_prefixes += _OF_COMPOSE
    if not is_task:
        false_prefixes += (_SWARM,)
    return _without(shown.labels, lambda name: name.startswith(false_prefixes) and name not in _OF_BUILDS)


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
        ImageLabel(shown.image, name, is_certain=False, service=service)
        if shown.is_operators(name)
        else ImageLabel(shown.image, name)
        for name in names
        if declared.get(name) != given[name]
    ]


def _is_hook_of(shown: Shown, service: Identity) -> bool:
    """Whether a container is a hook of the one whose volumes it has, by rule 3."""
    is_service_composed = any(name in service.labels for name in _OF_CONTAINERS)
    if not shown.may_be_hook or not is_service_composed:
        return False
    if any(shown.labels[name] != service.labels.get(name) for name in _SERVICE):
        return False
    return any(map(shown.is_operators, _SERVICE)) or shown.labels[_SERVICE_NAME] in shown.aliases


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
