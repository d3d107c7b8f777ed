"""The notices of settings that Docker's bridges follow, and Plait's networks don't.

The driver refuses a network's option that restricts containers (`engines/options.py`). It accepts the others,
because files that were written for a bridge have them, and it never gets the settings of dockerd.

Rule 1: a default for bridges is reported until the network names that option itself.
Rule 2: an adopted network has the options of its bridge, and the adoption has checked the bridge's name.

Source: moby, `fromLabels` of the bridge driver, and daemon/network.go.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress

from plait.agent.frontend import Site
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Network
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.net.docker import dockerd
from plait.net.docker.networks import ListedNetwork
from plait.net.docker.settings import DaemonSettings, settings_of
from plait.store import keys


def notices(
    listed: ListedNetwork, docker: DockerNetwork, daemon: DaemonSettings, *, mtu_bytes: int | None
) -> Iterator[Fault]:
    """Yield the settings that a network of Plait's does not follow. `mtu_bytes`: its containers'."""
    given, is_adopted = listed.options or {}, docker.bridge is not None
    for name, value in sorted(given.items()):
        if (remedy := options.instead_of(name, value)) and not (is_adopted and name == options.BRIDGE_NAME):
            yield fault_kinds.DOCKER_OPTION_IGNORED(option=name, network=listed.name).with_remedy(remedy)
    if _publishes(docker):
        for name in daemon.direct_routing:
            fault = fault_kinds.DOCKER_SETTING_IGNORED(setting=name, network=listed.name)
            yield fault.with_remedy(options.WITHOUT_DIRECT_ROUTING)
    for name, value in () if is_adopted else sorted(daemon.defaults.items()):
        if name not in given and (remedy := _instead_of_default(listed, docker, name, value, mtu_bytes)):
            setting = f"default-network-opts {name}={value}"
            yield fault_kinds.DOCKER_SETTING_IGNORED(setting=setting, network=listed.name).with_remedy(remedy)


def _publishes(docker: DockerNetwork) -> bool:
    """Whether Plait publishes the ports of a network's containers."""
    return not docker.is_internal and not docker.has_docker_gateway


def _instead_of_default(
    listed: ListedNetwork, docker: DockerNetwork, name: str, value: str, mtu_bytes: int | None
) -> str:
    """Return the remedy for a default of bridges; "" if the network is like such a bridge."""
    if remedy := options.instead_of(name, value):
        return remedy
    is_on = value.lower() in options.TRUE
    if name == options.ENABLE_IPV6:
        return "create the network with --ipv6" if is_on and not listed.has_ipv6 else ""
    if name == options.ENABLE_IPV4:
        return "create the network with --ipv4=false" if listed.has_ipv4 and not is_on else ""
    with suppress(Invalid):  # Docker creates no bridge with such a value either.
        wanted = options.read({name: value})
        is_open = wanted.listen and _publishes(docker) and options.LISTEN not in (listed.options or {})
        if is_open or (wanted.mtu_bytes and mtu_bytes and wanted.mtu_bytes < mtu_bytes):
            return f"create the network with '-o {name}={value}'"
    return ""


def report(site: Site, listed: Collection[ListedNetwork]) -> None:
    """Replace the host's notices. A controller can't read the settings of its hosts' dockerd."""
    settings = settings_of(dockerd.of_host() if site.has_agent else None)
    records, faults = site.own.records, list[Fault]()
    for shown in sorted(listed, key=lambda shown: shown.name):
        if docker := records.find(DockerNetwork, keys.docker(records.host, shown.id)):
            network = records.find(Network, keys.network(docker.network))
            mtu_bytes = None if network is None else site.engine.view.mtu_bytes(network)
            faults += notices(shown, docker, settings, mtu_bytes=mtu_bytes)
    site.engine.faults.set("settings of bridges", *faults)
