"""All operations on intent, as one object over a store. Frontends call it and nothing below it.

Each part is imported at its first use: a command needs one or two of the twenty, and all of them take longer
to import than the command takes to answer.
"""

from functools import cached_property
from typing import TYPE_CHECKING

from plait.features import FeatureIntents
from plait.model import checks, numbers
from plait.model.entities import DEFAULT_PROJECT
from plait.model.numbers import Space
from plait.store.api import Store

if TYPE_CHECKING:
    from plait.intent.cluster.hosts import Hosts
    from plait.intent.external.floating import FloatingAddresses
    from plait.intent.external.publishing import PublishedPorts
    from plait.intent.networks.networks import Networks
    from plait.intent.networks.qos import Limits
    from plait.intent.networks.subnets import Subnets
    from plait.intent.policy.address_groups import AddressGroups
    from plait.intent.policy.connections import Connections
    from plait.intent.policy.groups import Groups
    from plait.intent.policy.members import Members
    from plait.intent.policy.rules import Rules
    from plait.intent.ports.more_addresses import SecondaryAddresses
    from plait.intent.ports.ports import Ports
    from plait.intent.routing.gateways import Gateways
    from plait.intent.routing.interfaces import Interfaces
    from plait.intent.routing.peerings import Peerings
    from plait.intent.routing.routers import Routers
    from plait.intent.routing.routes import Routes
    from plait.intent.services.backends import Backends
    from plait.intent.services.declarations import Declarations
    from plait.intent.services.services import Services


class Intent(FeatureIntents):
    """The networks, ports, routers, groups, services and so on of one project; the hosts of the cluster.

    Every method raises `IntentError` (refused in the current state), `Invalid` (a value that can't be) or
    `StoreError`; then nothing was written. After `StoreUnavailable` alone it is unknown whether it was: look
    before trying again.
    """

    def __init__(self, store: Store, *, project: str = DEFAULT_PROJECT, vnis: Space | None = None) -> None:
        """`vnis`: those that networks and routers get without asking for one (default 4096 to 16777215)."""
        checks.name(project, "project")
        self.store = store
        self.project = project
        self._vnis = vnis or numbers.vnis()

    def on(self, store: Store) -> "Intent":
        """Return the same project in another store."""
        return Intent(store, project=self.project, vnis=self._vnis)

    def within(self, project: str) -> "Intent":
        """Return another project in the same store."""
        return Intent(self.store, project=project, vnis=self._vnis)

    def load(self) -> None:
        """Import all parts now, for a process that lives longer than a command.

        An upgrade replaces the files under a running agent, which must not import some of the new ones.
        """
        for name, part in (vars(Intent) | vars(FeatureIntents)).items():
            if isinstance(part, cached_property):
                getattr(self, name)

    @cached_property
    def networks(self) -> "Networks":
        from plait.intent.networks.networks import Networks

        return Networks(self.store, self.project, self._vnis, self.subnets, self.ports)

    @cached_property
    def subnets(self) -> "Subnets":
        from plait.intent.networks.subnets import Subnets

        return Subnets(self.store, self.project)

    @cached_property
    def ports(self) -> "Ports":
        from plait.intent.ports.ports import Ports

        return Ports(self.store, self.project)

    @cached_property
    def secondary_addresses(self) -> "SecondaryAddresses":
        from plait.intent.ports.more_addresses import SecondaryAddresses

        return SecondaryAddresses(self.store, self.project)

    @cached_property
    def routers(self) -> "Routers":
        from plait.intent.routing.routers import Routers

        return Routers(self.store, self.project, self._vnis, self.interfaces, self.peerings)

    @cached_property
    def interfaces(self) -> "Interfaces":
        from plait.intent.routing.interfaces import Interfaces

        return Interfaces(self.store, self.project)

    @cached_property
    def routes(self) -> "Routes":
        from plait.intent.routing.routes import Routes

        return Routes(self.store, self.project)

    @cached_property
    def peerings(self) -> "Peerings":
        from plait.intent.routing.peerings import Peerings

        return Peerings(self.store, self.project, self.routes)

    @cached_property
    def gateways(self) -> "Gateways":
        from plait.intent.routing.gateways import Gateways

        return Gateways(self.store, self.project)

    @cached_property
    def floating(self) -> "FloatingAddresses":
        from plait.intent.external.floating import FloatingAddresses

        return FloatingAddresses(self.store, self.project)

    @cached_property
    def published(self) -> "PublishedPorts":
        from plait.intent.external.publishing import PublishedPorts

        return PublishedPorts(self.store, self.project)

    @cached_property
    def limits(self) -> "Limits":
        from plait.intent.networks.qos import Limits

        return Limits(self.store, self.project)

    @cached_property
    def groups(self) -> "Groups":
        from plait.intent.policy.groups import Groups

        return Groups(self.store, self.project)

    @cached_property
    def members(self) -> "Members":
        from plait.intent.policy.members import Members

        return Members(self.store, self.project)

    @cached_property
    def rules(self) -> "Rules":
        from plait.intent.policy.rules import Rules

        return Rules(self.store, self.project)

    @cached_property
    def address_groups(self) -> "AddressGroups":
        from plait.intent.policy.address_groups import AddressGroups

        return AddressGroups(self.store, self.project)

    @cached_property
    def connections(self) -> "Connections":
        from plait.intent.policy.connections import Connections

        return Connections(self.store, self.project)

    @cached_property
    def services(self) -> "Services":
        from plait.intent.services.services import Services

        return Services(self.store, self.project)

    @cached_property
    def declarations(self) -> "Declarations":
        from plait.intent.services.declarations import Declarations

        return Declarations(self.store, self.project, self.backends, self.published)

    @cached_property
    def backends(self) -> "Backends":
        from plait.intent.services.backends import Backends

        return Backends(self.store, self.project)

    @cached_property
    def hosts(self) -> "Hosts":
        from plait.intent.cluster.hosts import Hosts

        return Hosts(self.store)
