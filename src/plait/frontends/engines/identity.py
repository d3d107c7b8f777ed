"""The identity of a container, and the labels that its operator has set. Pure.

Docker and podman add the labels of a container's image to those of its operator, and show only the sum.

Rule 1: a label is the image's if the image has it with the same value, unless the Compose file sets it, too.
Rule 2: an image gives no container a Compose service or a swarm's service. `docker commit` keeps all labels
of both, but each real container has one that is new, like the id of its image or of its task.
Rule 3: a hook (`pre_start`) is a one-off of the service whose volumes it has, with only the labels that
filter. Compose gives it just the labels that an image built by Compose has, too, so its alias also counts.
Rule 4: the option `image_labels` decides on an image's labels for Plait. If the image can't be read, it also
decides on the label that names the container's service.

Source: moby, daemon/commit.go (`merge`); docker/compose, pkg/compose/pre_start.go and build.go.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from plait.agent.options.services import ImageLabels
from plait.frontends.engines import labels
from plait.frontends.engines.labels import ImageLabel
from plait.model import fault_kinds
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
    """A container as its engine shows it. `image`: a name. `of_image` None: the image can't be read."""

    name: str
    labels: Labels
    image: str = ""
    of_image: Labels | None = None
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
    """

    workload: str | None
    labels: Labels
    of_image: tuple[ImageLabel, ...] = ()
    is_hook: bool = False
    is_refused: bool = False


def relevant(given: Labels) -> dict[str, str]:
    """Return the labels whose author matters. The image of a container without any need not be read."""
    return {
        name: value
        for name, value in given.items()
        if name.startswith((*_OF_COMPOSE, _SWARM)) or labels.is_for_agent(name)
    }


def identify(
    shown: Shown,
    policy: ImageLabels,
    *,
    volumes_of: Identity | None = None,
    in_files: Callable[[str], Labels] = lambda workload: {},
) -> Identity:
    """Return a container's identity.

    `volumes_of`: the last container of its `--volumes-from`. `in_files` returns the labels that the Compose
    files give a workload.
    """
    in_force = dict(shown.labels)
    if not shown.is_composed:
        _drop(in_force, lambda name: name.startswith(_OF_COMPOSE) and name not in _OF_BUILDS)
    if not any(name.startswith(_SWARM) and shown.is_operators(name) for name in shown.labels):
        _drop(in_force, lambda name: name.startswith(_SWARM))
    service = volumes_of if volumes_of is not None and _is_hook_of(shown, volumes_of) else None
    inherited: Labels = {}
    if service is not None:
        own = {name: value for name, value in in_force.items() if labels.may_filter({name: value})}
        inherited = {
            name: value
            for name, value in service.labels.items()
            if name in (*_SERVICE, *_OF_CONTAINERS)
            or (labels.may_filter({name: value}) and not shown.is_operators(name))
        }
        in_force = {**own, **inherited, f"{_COMPOSE}oneoff": "True"}
    workload = labels.workload_of(in_force, shown.name)
    doubtful = [
        name
        for name in filter(labels.is_for_agent, in_force)
        if name not in inherited and (shown.of_image is None or not shown.is_operators(name))
    ]
    declared = in_files(workload) if doubtful and workload and (service or shown.is_composed) else {}
    doubtful.sort(key=lambda name: (name not in labels.ALL, name))
    of_image = [
        ImageLabel(shown.image, name, is_certain=shown.of_image is not None)
        for name in doubtful
        if declared.get(name) != in_force[name]
    ]
    if shown.of_image is None:
        naming = (
            (_SERVICE[1], labels.SWARM_SERVICE) if service or shown.is_composed else (labels.SWARM_SERVICE,)
        )
        of_image += (ImageLabel(shown.image, name, is_certain=False) for name in naming if name in in_force)
    of_image += service.of_image if service else ()
    if is_refused := bool(of_image) and policy is ImageLabels.REFUSE:
        _drop(in_force, labels.is_ours)
    return Identity(
        workload=workload,
        labels=in_force,
        of_image=tuple(dict.fromkeys(of_image))[:_MOST_REPORTED],
        is_hook=service is not None,
        is_refused=is_refused,
    )


def _drop(given: dict[str, str], is_dropped: Callable[[str], bool]) -> None:
    for name in list(filter(is_dropped, given)):
        del given[name]


def _is_hook_of(shown: Shown, service: Identity) -> bool:
    if not shown.may_be_hook or service.labels.keys().isdisjoint(_OF_CONTAINERS):
        return False
    if any(shown.labels[name] != service.labels.get(name) for name in _SERVICE):
        return False
    return any(map(shown.is_operators, _SERVICE)) or shown.labels[_SERVICE[1]] in shown.aliases


def refusal(of_image: Collection[ImageLabel]) -> Message:
    """Return why `image_labels = "refuse"` gives a container with these labels no network."""
    first = next(iter(of_image))
    if not first.is_certain:
        return Message(
            f"image {first.image!r} can't be read, and may have set the label {first.label!r}",
            fault_kinds.IMAGE_UNREAD.remedy,
        )
    return Message(
        f"image {first.image!r} sets the label {first.label!r}, which the option image_labels refuses",
        "build the image without it, give the container another value, or set it in a Compose file for "
        "'plait docker move'",
    )


def notices(of_image: Collection[ImageLabel], policy: ImageLabels) -> list[Fault]:
    """Return a notice for each label of an image that is in force without the operator's trust."""
    return [
        (fault_kinds.IMAGE_LABEL if given.is_certain else fault_kinds.IMAGE_UNREAD)(
            image=given.image, label=given.label
        )
        for given in (of_image if policy is ImageLabels.NOTICE else ())
    ]
