"""Read intent from the store: this host's ports, all live hosts, and the objects that its ports need.

Each object that another one names (`store/view_loader.py`) is followed in turn, until none names it any more
(`prefixes.py`).
"""

import asyncio
from collections.abc import Callable, Collection, Set
from contextlib import aclosing
from functools import partial

from plait.agent.engine import Engine
from plait.agent.feeds.prefixes import PrefixFollower
from plait.agent.feeds.sources import AGENT_SOURCES, ExternalSource, PortsSource, ReportingDecoder
from plait.agent.part import Part
from plait.agent.replica.replica import Replica
from plait.model.entities import LiveHost, Network
from plait.model.routing import host_uplink
from plait.model.view.needs import Needs
from plait.model.view.records import Change, Key, Uplinks
from plait.reach.api import Interest
from plait.reach.hosts import HostDown, HostsKnown, HostUp, Living, living_hosts
from plait.store.api import Store
from plait.store.follow import Available, ReadSnapshots, Unavailable
from plait.store.view_loader import (
    GatewaysSource,
    GroupSource,
    SnatAddressesSource,
    Source,
    SourceId,
    ViewLoader,
)

HOSTS = "hosts"


class IntentFeed(Part):
    """Passes the store's records to the engine; sets `interest` to the networks whose endpoints are needed.

    `on_store` gets "" when the store answers, or the reason of an outage. `living`: see `reach/hosts.py`;
    None: by leases. `reaches`: whether a host's encryption fits this one's. Other hosts count as
    dead, because packets to them would be lost, or leave unencrypted; `on_strangers` gets their names.
    `unwatched` returns the networks whose endpoints are looked up on demand instead of being watched.
    `physicals`: the physical networks of the configured uplinks, which count until the switch is read.
    `can_have_host_uplink`: the host uplink is followed, although the switch has no port to it yet.
    `read_additions`, `replica`: see `PrefixFollower`.
    """

    is_vital = True

    def __init__(
        self,
        store: Store,
        engine: Engine,
        interest: Interest,
        on_store: Callable[[str], None],
        *,
        living: Living | None = None,
        reaches: Callable[[LiveHost], bool] = lambda host: not host.encryption,
        physicals: Collection[str] = (),
        on_strangers: Callable[[Set[str]], None] = lambda names: None,
        can_have_host_uplink: bool = False,
        read_additions: ReadSnapshots | None = None,
        replica: Replica | None = None,
    ) -> None:
        self._living = living or partial(living_hosts, store, assumed_alive=tuple(engine.view.all(LiveHost)))
        self._engine = engine
        self._interest = interest
        self._on_store = on_store
        self._reaches = reaches
        self._incompatible: frozenset[str] = frozenset()
        self._on_strangers = on_strangers
        self._host_changes: list[Change] = []
        self._have_hosts_changed = asyncio.Event()
        self.unwatched: Callable[[], frozenset[str]] = frozenset
        self._unplugged = (host_uplink.PHYSICAL,) if can_have_host_uplink else ()
        self._physicals = physicals
        self._joined: frozenset[str] = frozenset()
        self._loader = ViewLoader(engine.view, AGENT_SOURCES, ReportingDecoder(engine.faults))
        self._follower = PrefixFollower(
            store,
            engine,
            self._loader,
            self._wanted_sources,
            on_complete=self._recheck_ports,
            on_store=on_store,
            read_additions=read_additions or store.snapshots,
            replica=replica,
        )
        here = engine.view.host
        self._of_uplinks: tuple[SourceId, ...] = (
            (SnatAddressesSource, here),
            (ExternalSource, ""),
            (GatewaysSource, here),
        )
        self._always_wanted = set(self._of_uplinks if physicals else ())
        if can_have_host_uplink:
            self._always_wanted.add((ExternalSource, ""))
        # Until these are read, they keep the state cache's external networks and routers in the view.
        self._loader.open(self._always_wanted)
        engine.on_dirty(self._follow_uplinks, "uplinks")
        engine.on_dirty(self._follow_arrivals, "arrivals")
        engine.on_dirty(self._follow_new_networks, "network")
        engine.gate.wait_for(PortsSource.named(engine.view.host), HOSTS)
        if can_have_host_uplink:
            engine.gate.wait_for(ExternalSource.named(""))

    def is_group_complete(self, group: str) -> bool:
        """Whether the security group is in the view with all its rules, or is known not to exist."""
        return self._loader.is_complete(GroupSource.named(group))

    async def run(self) -> None:
        """Run for ever, through restarts and outages of the store."""
        self._follow_endpoints(self._needs().joined)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follower.run(), name="intent")
            tasks.create_task(self._follow_hosts(), name="hosts")
            tasks.create_task(self._take_in_later_hosts(), name="hosts taken in")

    # -- the sources to follow

    def _wanted_sources(self) -> set[SourceId]:
        needed = self._needs()
        self._follow_endpoints(needed.joined)
        return self._loader.wanted(needed) | self._always_wanted

    def _follow_uplinks(self, dirty: set[Key]) -> None:
        """Keep the gate closed until the external networks are read, too."""
        if Key("uplinks", "") in dirty:
            self._engine.gate.wait_for(*(kind.named(id) for kind, id in self._of_uplinks))
            self._follower.recompute()

    def _follow_arrivals(self, dirty: set[Key]) -> None:
        if Key("arrivals", "") in dirty:
            self._follower.recompute()

    def _needs(self) -> Needs:
        external = self._loader.get(ExternalSource, "")
        unread = self._physicals if self._engine.view.get(Uplinks, "") is None else ()
        return self._loader.needs(() if external is None else external.networks((*self._unplugged, *unread)))

    def _follow_new_networks(self, dirty: set[Key]) -> None:
        if any(key.kind == "network" and key.id not in self._interest.networks for key in dirty):
            self._follow_endpoints(self._joined)

    def _follow_endpoints(self, joined: frozenset[str]) -> None:
        """Watch a network's endpoints only after its record is read, which may select on-demand lookup."""
        self._joined = joined
        networks = frozenset(id for id in joined - self.unwatched() if self._engine.view.get(Network, id))
        self._engine.gate.wait_for(*map(reach_of, networks))
        self._interest.set(networks)

    def _recheck_ports(self, complete: list[Source]) -> None:
        """Report the states of ports again that waited for these security groups, or for a missing one."""
        members = self._engine.view.members
        groups = [source.id for source in complete if isinstance(source, GroupSource)]
        self._engine.notify_watchers(
            {Key("port", id) for group in groups for id in members("ports of group", group)}
        )

    # -- hosts

    def _note_if_incompatible(self, name: str, *, is_stranger: bool) -> None:
        before = self._incompatible
        self._incompatible = before | {name} if is_stranger else before - {name}
        if self._incompatible != before:
            self._on_strangers(self._incompatible)

    async def _follow_hosts(self) -> None:
        are_known = False
        async with aclosing(self._living()) as events:
            async for event in events:
                match event:
                    case HostUp(record):
                        is_stranger = record.name != self._engine.view.host and not self._reaches(record)
                        self._note_if_incompatible(record.name, is_stranger=is_stranger)
                        change = Change(LiveHost, record.name, None if is_stranger else record)
                    case HostDown(name) if name == self._engine.view.host:
                        # This host is alive, whether the store has its record or not.
                        self._engine.notify_watchers({Key("host", name)})
                        continue
                    case HostDown(name):
                        self._note_if_incompatible(name, is_stranger=False)
                        change = Change(LiveHost, name, None)
                    case HostsKnown():
                        self._on_store("")
                        self._take_in_hosts()
                        self._engine.gate.mark_complete(HOSTS)
                        are_known = True
                        continue
                    case Unavailable() as outage:
                        self._take_in_hosts()
                        are_known = True
                        self._on_store(outage.message)
                        continue
                    case Available():
                        self._on_store("")
                        continue
                self._host_changes.append(change)
                if are_known:
                    self._have_hosts_changed.set()

    async def _take_in_later_hosts(self) -> None:
        """Batch host updates, because each update makes several parts rescan all hosts."""
        while await self._have_hosts_changed.wait():
            self._take_in_hosts()

    def _take_in_hosts(self) -> None:
        self._have_hosts_changed.clear()
        changes, self._host_changes = self._host_changes, []
        self._engine.change(changes)


def reach_of(network: str) -> str:
    """Return the gate's name for a network's reach, which it awaits besides the sources of intent."""
    return f"reach of network {network}"
