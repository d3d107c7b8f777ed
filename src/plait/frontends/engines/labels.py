"""Labels of a container.

plait.service=web:80:8080        it is a backend of service web: port 80 there is 8080 here
plait.health=http:/healthz       the health check of its service
plait.groups=servers,monitored   its security groups; plait.group is the same
plait.domains=*.example.com:443  its only egress; plait.domain is the same
plait.publish=8080:80            external port 8080 is forwarded to its service, or to it alone
plait.publish=127.0.0.1:8080:80  the same, at this address of the host alone
plait.routes=10.8.0.0/24         it forwards packets from these addresses, as a VPN does
plait.traefik=8099               it runs Traefik, which reads all hosts' routes at 127.0.0.1:8099
plait.no-data=/logs              that path is no data; only `plait docker move` reads it, in the Compose files
plait.rolling=false              `plait docker deploy` replaces it by stop and start
plait.migration=true             `plait docker deploy` runs it first

A feature may add a label of its own, whose text only that feature reads.
"""

import hashlib
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple, Protocol, cast

import msgspec

from plait import features
from plait.intent import Intent
from plait.intent.domain_groups import Destination, destination
from plait.intent.external.publishing import PortNumber, merged, parse_number
from plait.intent.services.service_spec import HealthCheckChange, parse_health, parse_port
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.compose.volumes import NO_DATA
from plait.model.engines.traefik import VERSION, is_traefiks
from plait.model.entities import Port
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import listen_addresses
from plait.model.services import HealthCheck, Service, ServicePort
from plait.model.typos import misspelt

_LONGEST_NAME = 63
SERVICE, HEALTH, PUBLISH = "plait.service", "plait.health", "plait.publish"
ROUTES, TRAEFIK = "plait.routes", "plait.traefik"
ROLLING, MIGRATION = "plait.rolling", "plait.migration"
OF_COMMANDS = (NO_DATA, ROLLING, MIGRATION)
GROUPS = ("plait.groups", "plait.group")
DOMAINS = ("plait.domains", "plait.domain")
OF_FEATURES = {feature.label: feature.name for feature in features.FEATURES if feature.label}
OPTIONS = {
    f"{feature.label}.{option}": feature.label
    for feature in features.FEATURES
    for option in feature.label_options
}
ALL = (SERVICE, HEALTH, *GROUPS, *DOMAINS, PUBLISH, ROUTES, TRAEFIK, *OF_COMMANDS, *OF_FEATURES, *OPTIONS)
SWARM_SERVICE = "com.docker.swarm.service.name"
_COMPOSE = "com.docker.compose."
_WITH_ADDRESS = re.compile(r"(\[[^]]*\]|[^:.]*\.[^:]*):(.*)")


class ImageLabel(msgspec.Struct, frozen=True):
    """A label that a container has from its image (a name). It is uncertain if the image is gone.

    `service`: that of Compose, like `shop/api`, if an uncertain label's container has one.
    """

    image: str
    label: str
    is_certain: bool = True
    service: str = ""


class ContainerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings in a container's labels. `service` None: it is no backend.

    `addresses`: those of the service; empty: Plait chooses them. `is_auxiliary`: as in `Service`.
    `of_features`: the features' labels with their texts, and `options` their further labels.
    `exposed`: the TCP ports that its image names. `podman_id`, `image`, `image_id`: only podman's have them.
    `of_image`: the labels that its operator has not set. `dns_servers`: see `ContainerDns.servers`.
    """

    service: str | None = None
    ports: tuple[ServicePort, ...] = ()
    addresses: tuple[str, ...] = ()
    health: HealthCheck | None = None
    groups: tuple[str, ...] = ()
    domains: frozenset[Destination] = frozenset()
    published: tuple[PortNumber, ...] = ()
    is_auxiliary: bool = False
    of_features: tuple[tuple[str, str], ...] = ()
    options: tuple[tuple[str, str], ...] = ()
    exposed: tuple[int, ...] = ()
    workload: str | None = None
    routes: tuple[str, ...] = ()
    traefik_port: int | None = None
    podman_id: str = ""
    image: str = ""
    image_id: str = ""
    of_image: tuple[ImageLabel, ...] = ()
    dns_servers: tuple[str, ...] = ()


Join = Callable[[Port, ContainerSettings], Awaitable[Service]]
"""Makes a container's port a backend of the service of some settings, if it is none yet, and returns that."""


class ServiceUse(NamedTuple):
    """An object that a feature's label asks for, with its service's name: see `LabelNeed`."""

    service: str
    name: str
    digest: str


class Site(NamedTuple):
    """A name that a container serves, with the `port` and the `path` at which its requests arrive."""

    name: str
    port: int
    path: str = "/"
    protocol: str = "http"


class FeatureLabel(Protocol):
    """A feature's label, which gives the services of a container a further use."""

    def warnings(self, text: str, settings: ContainerSettings) -> Iterator[Fault]:
        """Yield a warning for each part of the label that is accepted, but not followed."""

    def check(self, text: str, settings: ContainerSettings) -> None:
        """Raise Invalid if `apply` would refuse a part of the label, whatever the store has."""

    def services(self, text: str, settings: ContainerSettings) -> Sequence[ContainerSettings]:
        """Return the further services that `apply` makes a container join. Raises Invalid."""

    def sites(self, text: str, settings: ContainerSettings) -> Iterator[Site]:
        """Yield the sites that a container serves. Raises Invalid."""

    def uses(self, text: str, settings: ContainerSettings) -> Iterator[ServiceUse]:
        """Yield the objects that the container keeps until it is removed."""

    async def apply(
        self, intent: Intent, text: str, settings: ContainerSettings, ports: Sequence[Port], join: Join
    ) -> None:
        """Put the label in force at one of a container's ports. Raises IntentError, Invalid."""

    async def withdraw(self, intent: Intent, port: Port, kept: Collection[str]) -> None:
        """Undo the label at a port that stays, except for the services `kept` (ids)."""


def feature_label(name: str) -> FeatureLabel:
    """Return one of `OF_FEATURES`."""
    return cast(FeatureLabel, features.load(f"{OF_FEATURES[name]}.label:LABEL"))


def shortened(name: str) -> str:
    """Return a name that is short enough for a service: one that is too long ends in a digest."""
    if len(name) <= _LONGEST_NAME:
        return name
    digest = hashlib.blake2b(name.encode(), digest_size=4).hexdigest()
    return name[: _LONGEST_NAME - len(digest)] + digest


def service_names(settings: ContainerSettings) -> set[str]:
    """Return the names of the services that a container's labels declare."""
    return set(filter(None, (own.service for own in (settings, *services_of_features(settings)))))


def services_of_features(settings: ContainerSettings) -> Iterator[ContainerSettings]:
    """Yield the settings of each service that the labels of features declare."""
    for name, text in settings.of_features:
        try:
            yield from feature_label(name).services(text, settings)
        except Invalid:
            yield ContainerSettings()  # The store's turn reports the label.


def workload_of(labels: Mapping[str, str], name: str = "") -> str | None:
    """Return the `Port.workload` of a container with this name, and the labels of its `Identity`.

    An image that Compose has built passes its project and service on to any container, so these two labels
    count only beside one that Compose sets on its own containers.
    """
    is_composed = any(_COMPOSE + suffix in labels for suffix in ("config-hash", "container-number"))
    of_compose = "/".join(
        labels.get(_COMPOSE + suffix, "") for suffix in ("project", "service") if is_composed
    )
    return next(filter(checks.is_workload, (of_compose, labels.get(SWARM_SERVICE, ""), name)), None)


@lru_cache(maxsize=1024)
def is_ours(name: str) -> bool:
    """Whether a label may be meant for Plait, however it is spelt: also `Plait-Group`."""
    return name.lower().startswith("plait.") or _normalised(name) in (*GROUPS, *DOMAINS)


def is_for_agent(name: str) -> bool:
    """Whether a label may be meant to change a container's network."""
    return is_ours(name) and name not in OF_COMMANDS


def gives_rights(name: str) -> bool:
    """Whether a label counts only if its container's operator has set it, under `image_labels = "refuse"`."""
    return is_for_agent(name) or is_traefiks(name)


def refuse_unknown(names: Iterable[str], *, given_as: str = "label") -> None:
    """Raises Invalid for an unknown name: it may have been meant to filter a container."""
    for name in names:
        if name not in ALL:
            raise Invalid(f"unknown {given_as} {name!r}", remedy_for_key(name, ALL))


def may_filter(labels: Mapping[str, str]) -> bool:
    """Whether a container may be meant to be filtered: by groups, or by a label that is unknown."""
    return any(
        is_ours(name)
        and name not in (SERVICE, HEALTH, PUBLISH, ROUTES, TRAEFIK, *OF_COMMANDS, *OF_FEATURES, *OPTIONS)
        for name in labels
    )


def warnings(settings: ContainerSettings) -> Iterator[Fault]:
    for name, text in settings.of_features:
        yield from feature_label(name).warnings(text, settings)


def without_effect(labels: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each label that is meant for Plait, filters nothing, and is not followed."""
    if HEALTH in labels and labels.keys().isdisjoint((SERVICE, *OF_FEATURES)):
        yield f"{HEALTH} has no effect without a service: add {SERVICE}"
    for name in labels:
        if name in OPTIONS and OPTIONS[name] not in labels:
            yield f"{name} has no effect alone: add {OPTIONS[name]}"
        if not is_ours(name) and (meant := _normalised(name)) in ALL:
            yield f"label {name!r} has no effect: write {meant}"


@lru_cache(maxsize=256)
def _normalised(name: str) -> str:
    return re.sub(r"[^a-z]", ".", name.lower())


def read_groups(labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the groups whose rules filter a container.

    Raises Invalid, also for a label that is unknown, or names no group: a variable may have been empty.
    """
    refuse_unknown(filter(is_ours, labels))
    named = {label: _split_list(labels[label]) for label in GROUPS if label in labels}
    for label, groups in named.items():
        if not groups:
            raise Invalid(f"label {label} is empty", "name a security group, or leave it out")
    return tuple(checks.name(group, "group") for groups in named.values() for group in groups)


def read_domains(*labels: Mapping[str, str]) -> frozenset[Destination]:
    """Return the destinations that a container may reach. Raises Invalid, also for an empty label."""
    named = [(label, _split_list(given[label])) for given in labels for label in DOMAINS if label in given]
    for label, texts in named:
        if not texts:
            raise Invalid(f"label {label} is empty", "name a domain like example.com:443, or leave it out")
    return frozenset(destination(text) for _, texts in named for text in texts)


def read(labels: Mapping[str, str]) -> ContainerSettings:
    """Raises Invalid with the label that can't be read. Labels of others are passed over."""
    groups = read_groups(labels)
    service, _, ports = labels.get(SERVICE, "").partition(":")
    try:
        if SERVICE in labels and not (service and ports):
            raise Invalid(
                f"service {labels[SERVICE]!r} can't be read", "write it like web:80 or web:80:8080/tcp"
            )
        health: HealthCheckChange | None = parse_health(labels[HEALTH]) if HEALTH in labels else None
        return ContainerSettings(
            service=checks.domain(service) if service else None,
            ports=tuple(parse_port(item) for item in _split_list(ports)),
            health=None if health is None else health.of(None),
            groups=groups,
            domains=read_domains(labels),
            published=_read_published(labels.get(PUBLISH, "")),
            routes=_read_routes(labels[ROUTES]) if ROUTES in labels else (),
            traefik_port=_read_traefik(labels[TRAEFIK]) if TRAEFIK in labels else None,
            of_features=tuple((name, labels[name]) for name in OF_FEATURES if name in labels),
            options=tuple((name, labels[name]) for name in OPTIONS if name in labels),
        )
    except Invalid as error:
        raise Invalid(f"labels can't be followed: {error}") from None


def read_without_docker(labels: Mapping[str, str]) -> ContainerSettings:
    """As `read`, for engines that refuse a container whose label would have no effect."""
    settings = read(labels)
    for problem in without_effect(labels):
        raise Invalid(problem)
    if TRAEFIK in labels:
        raise Invalid(f"label {TRAEFIK} works only with Docker", "leave it out")
    return settings


def _read_published(text: str) -> tuple[PortNumber, ...]:
    """Read a list of `[ADDRESS:]NUMBER[:TARGET][/PROTOCOL]`. An IPv6 address is in brackets, as for `-p`."""
    numbers = []
    for item in _split_list(text):
        address, rest = match.groups() if (match := _WITH_ADDRESS.fullmatch(item)) else ("", item)
        try:
            numbers.append(replace(parse_number(rest), listen=listen_addresses([address])))
        except Invalid:
            if not address and item.count(":") < 2:
                raise
            remedy = "write it like 127.0.0.1:8080:80/tcp or [::1]:8080:80"
            raise Invalid(f"port {item!r} can't be read", remedy) from None
    if not any(number.listen for number in numbers):
        return tuple(numbers)
    numbers = merged(replace(number, target=number.inside) for number in numbers)
    first: dict[tuple[int, object], PortNumber] = {}
    for other in numbers:
        if (one := first.setdefault((other.number, other.protocol), other)) is not other:
            raise Invalid(f"port {one.number} has the targets {one.target} and {other.target}", "choose one")
    return tuple(numbers)


def _read_routes(text: str) -> tuple[str, ...]:
    if not _split_list(text):
        raise Invalid(f"label {ROUTES} is empty", "name prefixes like 10.8.0.0/24, or 0.0.0.0/0 for all")
    return tuple(str(checks.prefix(item)) for item in _split_list(text))


def _read_traefik(text: str) -> int:
    """Return the port of `PORT[:VERSION]`."""
    found = re.fullmatch(rf"\s*([0-9]{{1,5}})(?::(?=v|[0-9]+\.){VERSION})?\s*", text)
    if not found or not 0 < int(found[1]) < 1 << 16:
        remedy = "name a port that is free in the container, like 8099, or with Traefik's version 8099:v3.7"
        raise Invalid(f"label {TRAEFIK} is {text!r}", remedy)
    return int(found[1])


def _split_list(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def remedy_for_key(key: str, known: Collection[str]) -> str:
    """Return the key that a user probably meant, or else all keys. An unknown one may be meant to filter."""
    near = [label for label in known if label.partition(".")[2] == key] or misspelt(key, known)
    return f"did you mean {near[0]}?" if near else f"there are {', '.join(known)}"
