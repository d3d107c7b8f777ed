"""The checks that run before a move stops anything. Each raises Invalid with the remedy. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from plait.agent.options.services import ImageLabels
from plait.docker.compose.client import LAST_PRUNING, Config
from plait.docker.compose.facts import Project
from plait.docker.driver.protocol import NAME_REMEDY, may_lose_name
from plait.frontends.engines import identity, labels
from plait.model.checks import Invalid
from plait.model.engines import traefik
from plait.model.messages import Message
from plait.net.docker.containers import Container
from plait.net.docker.objects import Image


def check_names(config: Config, named: Iterable[str]) -> None:
    """Refuse unknown services."""
    for name in named:
        if name not in config.services:
            raise Invalid(
                f"project {config.name!r} has no service {name!r}",
                f"choose from {', '.join(config.services)}",
            )


def check_model(config: Config) -> None:
    """Refuse the parts of a later Compose whose containers or data a move would miss."""
    if config.unknown:
        raise Invalid(
            f"Plait does not know {', '.join(config.unknown)}, which may start a container or mount data",
            "upgrade Plait, or take that out of the project's files",
        )


def check_split(config: Config, here: Collection[str], active: Collection[str] = ()) -> None:
    """Refuse a split between services that work only on one host."""
    for name, service in ((name, config.services[name]) for name in config.services if name in here):
        for key, other in service.ties:
            if other in config.services and other not in here:
                raise Invalid(f"service {name!r} needs {other!r} on its own host, by its {key}", "name both")
        for other in config.needed_providers(name, active):
            if other not in here:
                raise Invalid(
                    f"service {name!r} gets its variables from the provider {other!r} only on its own host",
                    "name both, if that provider may run here; otherwise write the values into the files",
                )


def check_pruning(project: Project, here: Collection[str], started: Collection[str]) -> None:
    """Refuse a job or a hook that this host's Compose would give an empty volume, or no network or secret."""
    config, version = project.config, project.compose_version
    if not version or version > LAST_PRUNING:
        return
    for name in sorted(name for name in here if not config.is_portable(name)):
        service = config.services[name]
        of_hooks = {one for hook in service.pre_start for one in hook.resources} if name in started else set()
        beside = project.active.intersection(here) if service.is_job else {*started}
        for kind, key in sorted(service.resources if service.is_job else of_hooks):
            if (users := config.users_of((kind, key))) and beside.isdisjoint(users):
                user = f"job {name!r}" if service.is_job else f"a hook of {name!r}"
                raise Invalid(
                    f"Compose {'.'.join(map(str, version))} gives {user} the {kind} {key!r} only beside "
                    "a service that has it, too",
                    f"also name one of {', '.join(users)}, or install a later Compose",
                )


def split_addresses(config: Config, here: Collection[str]) -> Iterator[str]:
    """Yield a warning for each service in the host's network that loses the fixed addresses of others."""
    fixed = [
        name
        for name, service in config.services.items()
        if any({"ipv4_address", "ipv6_address"} & {*(end or ())} for end in service.networks.values())
    ]
    for name in (name for name, service in config.services.items() if service.network_mode == "host"):
        if apart := ", ".join(other for other in fixed if (other in here) != (name in here)):
            yield f"{name!r} has network_mode host, so it can't reach {apart} on another host"


def changed_variables(config: Config, container: Container) -> Iterator[str]:
    """Yield the variables to which the files give another value than a container has."""
    environment = container.environment
    for name, value in config.services[container.origin.service].environment.items():
        has = environment.get(name, "").replace("$", "$$")
        if value is not None and value != has and not name.startswith("COMPOSE_"):
            yield name


def check_variables(config: Config, own: Iterable[Container]) -> None:
    """Refuse to recreate containers with other variables: sudo drops those of the user's shell."""
    for container in (each for each in own if each.state.running):
        for name in changed_variables(config, container):
            raise Invalid(
                f"container {container.name} would get another value of {name}",
                "set the variables that it was started with, or run 'docker compose up -d' first",
            )


def check_strangers(networks: Collection[str], others: Iterable[Container]) -> None:
    """Refuse to replace a network under a container that the move would not create again."""
    for container in others:
        for network in sorted(container.networks.keys() & networks):
            raise Invalid(
                f"container {container.name} is in network {network}, but is no service of the project",
                f"remove it, or run 'docker network disconnect {network} {container.name}'",
            )


def check_labels(
    config: Config,
    networks: Collection[str],
    *,
    images: Mapping[str, Image],
    missing_groups: Mapping[str, str],
    docker_version: tuple[int, ...] = (),
) -> list[str]:
    """Refuse labels that the agent would refuse in these networks of Docker's, and return its warnings."""
    warnings: list[str] = []
    for name, service in config.services.items():
        ends = [end or {} for key, end in service.networks.items() if config.networks[key].name in networks]
        if not ends and not service.network_mode.startswith("service:"):
            continue
        given = {key: value.replace("$$", "$") for key, value in service.labels.items()}
        try:
            settings = labels.read(given)
            for group in settings.groups:
                if group in missing_groups:
                    raise Invalid(missing_groups[group])
            _check_features(config, name, settings, images.get(name))
        except Invalid as error:
            raise Invalid(f"service {name!r}: {error}") from None
        findings = [*labels.without_effect(given), *labels.warnings(settings)]
        findings += (
            f"Docker may number interface {interface!r} anew: {NAME_REMEDY}"
            for interface in filter(None, (end.get("interface_name") for end in ends))
            if may_lose_name(interface, docker_version)
        )
        warnings += (f"service {name!r}: {finding}" for finding in findings)
    return warnings


def check_images(project: Project, networks: Collection[str], started: Collection[str]) -> None:
    """Refuse an image's labels before Compose replaces a working container by one that Plait refuses."""
    if project.agent is None or project.agent.image_labels != ImageLabels.REFUSE:
        return
    config = project.config
    for name in sorted(project.images.keys() & started):
        service = owner = config.services[name]
        if service.network_mode.startswith("service:"):
            owner = config.services.get(service.network_mode.removeprefix("service:"), service)
        if not any(config.networks[key].name in networks for key in owner.networks):
            continue
        of_its_image = project.images[name].labels
        has_routes = traefik.is_enabled({**of_its_image, **service.labels})
        is_refused = labels.gives_rights if has_routes else labels.is_for_agent
        unset = sorted(filter(is_refused, of_its_image.keys() - service.labels.keys()))
        if of_image := [labels.ImageLabel(config.image_of(name), label) for label in unset]:
            raise Invalid(Message.quoting(identity.refusal(of_image), after=f"service {name!r}: "))


def _check_features(
    config: Config, name: str, settings: labels.ContainerSettings, image: Image | None
) -> None:
    service = config.services[name]
    for label, text in settings.of_features:
        ports = [*(image.exposed_ports if image else ()), *service.expose]
        ports += (f"{port.get('target')}/{port.get('protocol', 'tcp')}" for port in service.ports)
        numbers = (str(port).removesuffix("/tcp") for port in ports)
        exposed = tuple(sorted({int(number) for number in numbers if number.isdecimal()}))
        labels.feature_label(label).check(text, replace(settings, exposed=exposed))
