"""Constructs the parts of Docker's frontend. Each gets all that it needs here, and uses only earlier ones.

`driver/plugin.py` answers Docker's calls with them, and `containers/follower.py` follows its events.
"""

from plait.agent.frontend import Site
from plait.docker.adoption.keeper import AdoptedNetworks
from plait.docker.containers.describing import Describer
from plait.docker.containers.dns_servers import DnsServers
from plait.docker.containers.ending import EndedApplications
from plait.docker.containers.expected_starts import ExpectedStarts
from plait.docker.containers.guests import Guests
from plait.docker.containers.health import ApplicationHealth
from plait.docker.containers.identities import Identities
from plait.docker.containers.inventory import Doubts, Inventory
from plait.docker.containers.leftovers import Leftovers
from plait.docker.containers.listing import Listing
from plait.docker.containers.placement import PlacementGuard
from plait.docker.containers.refused import RefusedStarts
from plait.docker.containers.roster import Roster
from plait.docker.containers.without_uplink import ContainersWithoutUplink
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.published import PublishedPorts
from plait.docker.driver.starting import StartingContainers
from plait.docker.swarm.node import SwarmNode
from plait.frontends.attachments import Attachments


class DockerParts:
    """Only a host with an agent has `adopted`, and only one without an agent has `without_uplink`."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self.site, self.attachments = site, attachments
        engine = self.engine = site.docker_engine()
        reconciler, queue = attachments.containers, attachments.containers.queue

        # The records of networks and containers.
        inventory = self.inventory = Inventory()
        doubts = self.doubts = Doubts()
        networks = self.networks = DockerNetworks(site)
        roster = self.roster = Roster(site, reconciler)
        self.identities = Identities(site, engine, inventory, roster.saved)
        self.swarm = SwarmNode(site, engine, queue, networks)

        # A start: who starts, its endpoints, whether it may start, and its published ports.
        files = (roster.owner_of, roster.saved) if site.has_agent else ()  # Otherwise a relay reads them.
        starting = self.starting = StartingContainers(engine, inventory, roster.former_names, *files)
        endpoints = self.endpoints = DockerEndpoints(site, attachments, networks, starting, roster)
        self.guard = PlacementGuard(site, engine, queue, endpoints, self.identities, doubts)
        self.without_uplink = ContainersWithoutUplink(site, site.relay, networks) if site.relay else None
        self.published = PublishedPorts(site, attachments, networks, endpoints, inventory, doubts)
        self.refused = RefusedStarts(site, engine, queue, doubts)
        self.leftovers = Leftovers(
            site, attachments, networks, endpoints, starting, self.refused.doubt_conflicts
        )

        # Events and inspections.
        self.expected = ExpectedStarts(site.own, networks, queue, roster.saved)
        self.guests = Guests(engine, reconciler.containers)
        self.describer = Describer(
            site, networks, endpoints, engine, reconciler, self.swarm.catalogs, self.without_uplink
        )
        self.dns_servers = DnsServers(site, networks, engine)
        self.health = ApplicationHealth(site.own.records, site.engine.faults)
        self.listing = Listing(site, networks, self.health)

        self.adopted = AdoptedNetworks(site, networks) if site.has_agent else None
        if self.adopted is not None:
            EndedApplications(site, networks, self.guard, queue, self.adopted.handlers()["delete-adopted"])
