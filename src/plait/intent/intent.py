"""All operations on intent, as one object over a store.

It is the public interface, for programs outside of Plait. Plait's own layers also import the modules
below it, above all `lookup/` to read objects and `commit/` to plan transactions of their own.

Each part is imported at its first use: a command needs one or two of the twenty, and all of them take longer
to import than the command takes to answer.
"""

from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

from plait.model import checks
from plait.model.entities import DEFAULT_PROJECT
from plait.store.api import Store

if TYPE_CHECKING:
    from plait.features.chains.intent import Chains, Functions
    from plait.features.devices.intent import Devices
    from plait.features.https.intent import HttpRoutes
    from plait.features.metadata.intent import GuestMetadata
    from plait.features.mirrors.intent import Mirrors
    from plait.intent.cluster.applications import Applications
    from plait.intent.cluster.hosts import Hosts
    from plait.intent.external.floating import FloatingAddresses
    from plait.intent.external.publishing import PublishedPorts
    from plait.intent.lookup.containers import PortLookup
    from plait.intent.networks.networks import Networks
    from plait.intent.networks.qos import Limits
    from plait.intent.networks.subnets import Subnets
    from plait.intent.policy.address_groups import AddressGroups
    from plait.intent.policy.connections import Connections
    from plait.intent.policy.groups import Groups, Members
    from plait.intent.policy.rules import Rules
    from plait.intent.ports.ports import Ports, SecondaryAddresses
    from plait.intent.routing.gateways import Gateways
    from plait.intent.routing.interfaces import Interfaces
    from plait.intent.routing.peerings import Peerings
    from plait.intent.routing.routers import Routers
    from plait.intent.routing.routes import Routes
    from plait.intent.services.backends import Backends
    from plait.intent.services.declarations import Declarations
    from plait.intent.services.services import Services
    from plait.model.numbers import Space


def _part(path: str, *needs: str, package: str = "intent") -> Any:
    """Declare a part by its "module:class". It gets the store, the project, and these further attributes."""
    module, _, name = path.partition(":")

    def create(intent: "Intent") -> Any:
        part = getattr(import_module(f"plait.{package}.{module}"), name)
        return part(intent.store, intent.project, *(getattr(intent, each) for each in needs))

    return cached_property(create)


class Intent:
    """The networks, ports, routers, groups, services and so on of one project; the hosts of the cluster.

    Every method raises `IntentError` (refused in the current state), `Invalid` (a value that can't be) or
    `StoreError`; then nothing was written. After `StoreUnavailable` alone it is unknown whether it was: look
    before trying again.
    """

    networks: "Networks" = _part("networks.networks:Networks", "_vnis", "subnets", "ports", "routers")
    subnets: "Subnets" = _part("networks.subnets:Subnets")
    ports: "Ports" = _part("ports.ports:Ports")
    secondary_addresses: "SecondaryAddresses" = _part("ports.ports:SecondaryAddresses")
    routers: "Routers" = _part("routing.routers:Routers", "_vnis", "interfaces", "peerings")
    interfaces: "Interfaces" = _part("routing.interfaces:Interfaces")
    routes: "Routes" = _part("routing.routes:Routes")
    peerings: "Peerings" = _part("routing.peerings:Peerings", "routes")
    gateways: "Gateways" = _part("routing.gateways:Gateways")
    floating: "FloatingAddresses" = _part("external.floating:FloatingAddresses")
    published: "PublishedPorts" = _part("external.publishing:PublishedPorts")
    limits: "Limits" = _part("networks.qos:Limits")
    groups: "Groups" = _part("policy.groups:Groups")
    members: "Members" = _part("policy.groups:Members")
    rules: "Rules" = _part("policy.rules:Rules")
    address_groups: "AddressGroups" = _part("policy.address_groups:AddressGroups")
    connections: "Connections" = _part("policy.connections:Connections")
    services: "Services" = _part("services.services:Services")
    declarations: "Declarations" = _part("services.declarations:Declarations", "backends", "published")
    backends: "Backends" = _part("services.backends:Backends")
    applications: "Applications" = _part("cluster.applications:Applications")
    metadata: "GuestMetadata" = _part("metadata.intent:GuestMetadata", package="features")
    functions: "Functions" = _part("chains.intent:Functions", package="features")
    chains: "Chains" = _part("chains.intent:Chains", package="features")
    http_routes: "HttpRoutes" = _part("https.intent:HttpRoutes", package="features")
    mirrors: "Mirrors" = _part("mirrors.intent:Mirrors", "_vnis", package="features")
    devices: "Devices" = _part("devices.intent:Devices", package="features")

    def __init__(self, store: Store, *, project: str = DEFAULT_PROJECT, vnis: "Space | None" = None) -> None:
        """`vnis`: those that networks and routers get without asking for one (default 4096 to 16777215)."""
        checks.name(project, "project")
        self.store = store
        self.project = project
        self._given_vnis = vnis

    @cached_property
    def _vnis(self) -> "Space":
        from plait.model import numbers  # A listing allocates nothing.

        return self._given_vnis or numbers.vnis()

    def on(self, store: Store) -> "Intent":
        """Return the same project in another store."""
        return Intent(store, project=self.project, vnis=self._given_vnis)

    def within(self, project: str) -> "Intent":
        """Return another project in the same store."""
        return Intent(self.store, project=project, vnis=self._given_vnis)

    def load(self, *parts: str) -> None:
        """Import these parts now, or else all, for a process that lives longer than a command.

        An upgrade replaces the files under a running process, which must not import some of the new ones.
        """
        for name, part in vars(Intent).items():
            if isinstance(part, cached_property) and (name in parts or not parts):
                getattr(self, name)

    @property
    def lookup(self) -> "PortLookup":
        """A new resolver of the names of ports and containers."""
        from plait.intent.lookup.containers import PortLookup

        return PortLookup(self.store, self.project)

    @cached_property
    def hosts(self) -> "Hosts":
        from plait.intent.cluster.hosts import Hosts

        return Hosts(self.store)
