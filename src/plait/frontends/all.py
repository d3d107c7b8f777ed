"""All frontends of an agent."""

from plait.agent.frontend import Frontends, Runs, Site
from plait.frontends.attachments import Attachments
from plait.frontends.cni.calls import Cni
from plait.frontends.connectivity.participant import Participant
from plait.frontends.engines.settling import Settling
from plait.frontends.host_networks import HostNetworks
from plait.frontends.netavark.calls import Netavark
from plait.frontends.plugging import Plugging
from plait.model.connectivity import TESTS_CONNECTIVITY


def frontends(site: Site) -> Frontends:
    """Return the frontends of one host; they share its attachments."""
    site.intent().load()
    attachments = Attachments(site)
    parts: list[Runs] = [attachments, HostNetworks(site, attachments), Participant(site, attachments)]
    parts.append(Settling(site))
    if site.config.docker:
        # Imported here, because most hosts don't use Docker.
        from plait.frontends.docker.frontend import Docker

        parts.append(Docker(site, attachments))
    answering = (Plugging(attachments), Cni(attachments, site), Netavark(attachments, site))
    calls = {name: handler for each in answering for name, handler in each.handlers().items()}
    return Frontends(parts=tuple(parts), handlers=calls, abilities=(TESTS_CONNECTIVITY,))
