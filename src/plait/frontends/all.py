"""All frontends of an agent."""

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachments import Attachments
from plait.frontends.cni.calls import Cni
from plait.frontends.connectivity.participant import ConnectivityTester
from plait.frontends.host_networks import HostNetworks
from plait.frontends.netavark import Netavark
from plait.frontends.plugging import PlugCalls
from plait.model.entities import DEFAULT_PROJECT


def frontends(site: Site) -> list[Part]:
    """Return the frontends of one host; they share its attachments."""
    site.own.intent(DEFAULT_PROJECT).load()
    attachments = Attachments(site)
    parts = [
        attachments,
        attachments.containers,
        HostNetworks(site, attachments),
        ConnectivityTester(site, attachments),
    ]
    if site.config.docker:
        # Imported here, because most hosts don't use Docker.
        from plait.frontends.docker.plugin import DockerPlugin
        from plait.frontends.docker.traefik.provider import TraefikProvider

        parts += DockerPlugin(site, attachments), TraefikProvider(site, attachments.containers)
    return [*parts, PlugCalls(attachments), Cni(attachments, site), Netavark(attachments, site)]
