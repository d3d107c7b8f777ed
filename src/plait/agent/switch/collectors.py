"""The switch's tunnels to collectors, the machines on the underlay that receive copies of packets."""

from collections.abc import Collection, Iterable

from plait.model.entities import LiveHost, Network, Transport
from plait.model.underlay.collectors import Collector, Encapsulation, collector_of
from plait.model.view.needs import collectors
from plait.model.view.records import Change, CollectorPorts, Key
from plait.model.view.view import View
from plait.net.ovs.vswitch.connection import Vswitch

_ENCRYPTS = "this host encrypts its tunnels, and copies would be sent unencrypted: mirror to a port"
_NEEDS_GRE = "the userspace datapath can't use ERSPAN together with GRE networks: use gre:// or vxlan://"
_COLLECTOR_TAKEN = "another program on this host uses the UDP port: choose another one for the collector"


class Collectors:
    """The switch's ports into tunnels to collectors, which `TunnelPorts` creates together with its own.

    `wanted`: the collectors that are to have a port. `refused`: the others, each with the reason.

        the features in the view --> collectors --ovsdb--> their ports --> CollectorPorts, for the flows

    Rule 1: a host that encrypts its tunnels has none, because copies would be sent unencrypted.
    Rule 2: the userspace datapath hands all GRE that arrives to one kind of port, the one that it had first.
    So it has ports for ERSPAN or the one for networks in GRE, never both; a network that needs GRE wins.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._needed: set[Collector] = set()
        self.wanted: set[Collector] = set()
        self.refused: dict[Collector, str] = {}

    def may_differ(self, dirty: Iterable[Key]) -> bool:
        """Whether other ports may be needed after a change of these keys."""
        needed = collectors(self._view)
        return needed != self._needed or (bool(needed) and any(key.kind == "network" for key in dirty))

    def choose(self, vswitch: Vswitch, *, is_userspace: bool, is_view_complete: bool) -> None:
        """Choose by the view; until it is complete, keep those that the switch has."""
        self._needed = collectors(self._view)
        self.wanted, self.refused = self._needed if is_view_complete else existing_collectors(vswitch), {}
        here = self._view.get(LiveHost, self._view.host)
        if here is not None and here.encryption:
            self._refuse(self.wanted, _ENCRYPTS)
        if (
            is_userspace
            and self._by_erspan
            and any(network.transport is Transport.GRE for network in self._view.all(Network))
        ):
            self._refuse(self._by_erspan, _NEEDS_GRE)

    @property
    def displace_gre(self) -> bool:
        """Whether the userspace datapath has to do without its port for networks in GRE."""
        return bool(self._by_erspan)

    @property
    def udp_ports(self) -> set[int]:
        """The switch listens at each UDP port that it sends to."""
        return {collector.port for collector in self.wanted if collector.port}

    def leave_to_others(self, taken: Collection[int]) -> None:
        """Refuse the collectors whose UDP port is another program's."""
        self._refuse([collector for collector in self.wanted if collector.port in taken], _COLLECTOR_TAKEN)

    async def clear_gre(self, vswitch: Vswitch) -> None:
        """Remove all ports that take GRE, so that the one for networks will be the first."""
        await vswitch.make_collectors(
            {collector for collector in existing_collectors(vswitch) if collector.port}
        )

    async def make(self, vswitch: Vswitch) -> Change:
        """Create the ports, and return the change of the view."""
        await vswitch.make_collectors(self.wanted)
        ports = vswitch.collector_ports()
        for collector in list(self.wanted):
            if (port := ports.get(collector.id)) is None or not port.is_attached:
                self._refuse([collector], (port and port.error) or "the switch does not create its tunnel")
        # ovs-vswitchd would try the others again without a pause.
        await vswitch.make_collectors(self.wanted)
        numbers = sorted((collector, ports[collector.id].ofport or 0) for collector in self.wanted)
        return Change(CollectorPorts, "", CollectorPorts(tuple(numbers)) if numbers else None)

    @property
    def problems(self) -> list[str]:
        """A line for each collector that gets no copies from this host."""
        return [
            f"no copies for collector {collector.url}: {why}"
            for collector, why in sorted(self.refused.items())
        ]

    @property
    def _by_erspan(self) -> list[Collector]:
        return [collector for collector in self.wanted if collector.encapsulation is Encapsulation.ERSPAN]

    def _refuse(self, some: Iterable[Collector], reason: str) -> None:
        self.refused |= dict.fromkeys(some, reason)
        self.wanted = self.wanted - self.refused.keys()


def existing_collectors(vswitch: Vswitch) -> set[Collector]:
    """Return the collectors that the switch has a port for."""
    return {collector for id in vswitch.collector_ports() if (collector := collector_of(id)) is not None}
