"""All frontends of an agent."""

from plait.agent.first_use import OnFirstCall
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachments import Attachments
from plait.frontends.connectivity.participant import ConnectivityTester
from plait.frontends.host_networks import HostNetworks
from plait.frontends.plugging import PlugCalls
from plait.model.engines.container_records import DOCKER
from plait.model.entities import DEFAULT_PROJECT

_OF_CONTAINERS = (
    *("networks", "routers", "gateways", "groups", "limits"),
    *("services", "declarations", "applications", "hosts"),
)
"""The parts of `Intent` that are imported at the start, so that no container's start waits for them."""


def frontends(site: Site) -> list[Part]:
    """Return the frontends of one host; they share its attachments."""
    site.own.intent(DEFAULT_PROJECT).load(*_OF_CONTAINERS)
    attachments = Attachments(site)
    parts = [
        attachments,
        attachments.containers,
        HostNetworks(site, attachments),
        ConnectivityTester(site, attachments),
    ]
    if site.config.docker:
        # Imported here, because most hosts don't use Docker.
        from plait.docker.driver.plugin import DockerPlugin
        from plait.docker.traefik.provider import TraefikProvider

        parts += DockerPlugin(site, attachments), TraefikProvider(site, attachments.containers)
    else:
        site.own.containers.note_list(DOCKER, ())

    def cni() -> Part:
        from plait.frontends.cni.calls import Cni

        return Cni(attachments, site)

    def netavark() -> Part:
        from plait.frontends.podman.netavark import Netavark

        return Netavark(attachments, site)

    return [*parts, PlugCalls(attachments), OnFirstCall("cni", cni), OnFirstCall("netavark", netavark)]
