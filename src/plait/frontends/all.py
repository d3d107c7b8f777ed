"""All frontends of an agent."""

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachments import Attachments
from plait.frontends.cni.calls import Cni
from plait.frontends.connectivity.participant import ConnectivityTester
from plait.frontends.engines.foreign_interfaces import ForeignInterfaces
from plait.frontends.engines.serving import ServiceReconciler
from plait.frontends.host_networks import HostNetworks
from plait.frontends.netavark import Netavark
from plait.frontends.plugging import PlugCalls


def frontends(site: Site) -> list[Part]:
    """Return the frontends of one host; they share its attachments."""
    site.intent().load()
    attachments = Attachments(site)
    parts = [
        attachments,
        attachments.containers,
        ForeignInterfaces(site, attachments.containers),
        HostNetworks(site, attachments),
        ConnectivityTester(site, attachments),
        ServiceReconciler(site),
    ]
    if site.config.docker:
        # Imported here, because most hosts don't use Docker.
        from plait.frontends.docker.plugin import DockerPlugin

        parts.append(DockerPlugin(site, attachments))
    return [*parts, PlugCalls(attachments), Cni(attachments, site), Netavark(attachments, site)]
