"""The switch's ports into tunnels, at the UDP ports by which this host and the others reach each other.

    configuration, living hosts --model/tunnels.py--> the tunnels that are needed --ovsdb--> those there are
    --> Tunnels, for the flows

Rule 1: a UDP port that another program uses is left to it. The agent reports the hosts that can't be reached
without the port, with a remedy, and tries the port again: soon at first, because the kernel frees the port of
a tunnel only a moment after the tunnel was removed.
Rule 2: until the view is complete no tunnel is removed: a host that is not known yet may send there.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping

import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.intent import HOSTS
from plait.agent.part import DevicePart
from plait.agent.switch.collectors import Collectors, existing_collectors
from plait.model.entities import LiveHost, Transport
from plait.model.messages import Message
from plait.model.underlay.tunnels import Tunnel, needed, own_ports
from plait.model.view.records import Change, Key, Tunnels
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import TunnelPort
from plait.net.transport.sockets import UdpPorts, in_use
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most

log = structlog.get_logger("plait.tunnels")

SOURCE = "tunnels of the switch"

AGAIN_S = 30.0
"""The longest pause until a taken UDP port is tried again: each time ovs-vswitchd visits all its ports."""

_OPTIONS = {Transport.VXLAN: "vxlan_port", Transport.GENEVE: "geneve_port"}
_GRE = Tunnel(Transport.GRE, 0)
_SHOWN = 3
_TAKEN = "another program on this host uses the port"
_RECEIVES_NOTHING = "another program on this host also uses the port, and receives nothing on it"


class TunnelPorts(DevicePart):
    """The reconciler of the switch's tunnel ports.

    `configured`: UDP ports by transport; the others are chosen here. `on_arrival` gets
    the UDP ports at which this host receives tunnels from now on. `at_any_address`: tunnels may
    use the host's other addresses, too. `is_local`: the host's UDP ports are this process's.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        address: str,
        at_any_address: bool = False,
        is_local: bool = True,
        transports: tuple[Transport, ...],
        configured: Mapping[Transport, int] | None = None,
        on_arrival: Callable[[Mapping[Transport, int]], None] = lambda ports: None,
    ) -> None:
        self._engine = engine
        self._address = address
        self._local_ip = "" if at_any_address else address
        self._transports = transports
        self._configured = configured or {}
        self._on_arrival = on_arrival
        self._udp = UdpPorts(address) if is_local else None
        self._own: dict[Transport, int] = {}
        self._arrival: dict[Transport, int] = {}
        self._refused: dict[Tunnel, str] = {}
        self._collectors = Collectors(engine.view)
        self._retry = Retry(last_s=AGAIN_S)
        self._wake = asyncio.Event()
        engine.gate.wait_for(SOURCE)
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed tunnels, as long as the database is connected."""
        if not self._own:
            await self._choose_udp_ports()
        await self._create_tunnels(vswitch, is_userspace=is_userspace)
        self._engine.gate.mark_complete(SOURCE)
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            before = self._failures
            await self._create_tunnels(vswitch, is_userspace=is_userspace)
            if self._failures != before:
                self._retry.succeeded()
            await wait_at_most(self._wake, self._retry.next_delay_s() if self._failures else None)

    def update(self, ofports: Mapping[Tunnel, int]) -> list[Change]:
        """Return the changes of the view that follow from the switch's present tunnels."""
        self._wake.set()  # Recreate a tunnel that another program removed.
        return self._changes(ofports)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if any(key.kind == "host" for key in dirty) or self._collectors.may_differ(dirty):
            self._wake.set()

    @property
    def _failures(self) -> set[object]:
        return {*self._refused, *self._collectors.refused}

    @property
    def _own_record(self) -> LiveHost | None:
        """Return this host's published record, which may be from before a restart."""
        return self._engine.view.get(LiveHost, self._engine.view.host)

    @property
    def _other_hosts(self) -> list[LiveHost]:
        return [host for host in self._engine.view.all(LiveHost) if host.name != self._engine.view.host]

    async def _choose_udp_ports(self) -> None:
        has_port = {transport for transport in self._transports if transport.standard_port}
        if self._own_record is None and not has_port <= self._configured.keys():
            await self._engine.gate.completed(HOSTS)
        self._own = own_ports(self._transports, self._configured, self._own_record, self._other_hosts)

    async def _create_tunnels(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        existing = vswitch.tunnel_ofports()
        others = list(self._engine.view.host_variants.examples(without=self._engine.view.host))
        wanted = needed(self._own, self._own_record, others, existing)
        if not self._engine.gate.is_open:
            wanted += existing.keys() - set(wanted)
        self._collectors.choose(
            vswitch, is_userspace=is_userspace, is_view_complete=self._engine.gate.is_open
        )
        if is_userspace and self._collectors.displace_gre:
            wanted = [tunnel for tunnel in wanted if tunnel != _GRE]
        elif is_userspace and _GRE in wanted and _GRE not in existing:
            await self._collectors.clear_gre(vswitch)
        refused = self._refusals(vswitch, wanted, existing, is_userspace=is_userspace)
        # Keep existing tunnels, because other hosts send to them.
        made = [tunnel for tunnel in wanted if tunnel in existing or tunnel not in refused]
        await vswitch.make_tunnels([TunnelPort(tunnel, self._local_ip) for tunnel in made])
        ofports = vswitch.tunnel_ofports()
        if problems := vswitch.tunnel_problems():
            # ovs-vswitchd would try them without a pause: an attempt makes a device, and devices wake it.
            kept = [tunnel for tunnel in made if tunnel not in problems]
            await vswitch.make_tunnels([TunnelPort(tunnel, self._local_ip) for tunnel in kept])
        missing = dict.fromkeys(set(made) - ofports.keys(), "the switch does not create them")
        self._refused = missing | problems | refused
        self._engine.change([*self._changes(ofports), await self._collectors.make(vswitch)])
        self._report_state()

    def _refusals(
        self,
        vswitch: Vswitch,
        wanted: Collection[Tunnel],
        existing: Collection[Tunnel],
        *,
        is_userspace: bool,
    ) -> dict[Tunnel, str]:
        """Return the tunnels that another bridge or program of this host uses, and which one."""
        rivals = vswitch.rival_tunnels(self._address)
        refused = {
            tunnel: f"bridge {rivals[tunnel]!r} has such tunnels, too"
            for tunnel in wanted
            if tunnel in rivals
        }
        if self._udp is None:
            return refused
        ports = {tunnel.port for tunnel in wanted if tunnel.port} | self._collectors.udp_ports
        if is_userspace:
            taken = self._udp.hold(ports)
        else:
            self._udp.hold(())
            own_ports = {tunnel.port for tunnel in existing} | {
                collector.port for collector in existing_collectors(vswitch)
            }
            if vswitch.has_border:
                own_ports.add(Transport.VXLAN.standard_port)
            taken = in_use(ports - own_ports)
        self._collectors.leave_to_others(taken)
        for tunnel in wanted:
            if tunnel.port in taken:
                refused[tunnel] = _RECEIVES_NOTHING if tunnel in existing else _TAKEN
        return refused

    def _changes(self, ofports: Mapping[Tunnel, int]) -> list[Change]:
        if not self._own:
            return []
        arrival = self._receiving_ports(ofports)
        if arrival != self._arrival:
            self._arrival = arrival
            log.info(
                "UDP ports for incoming tunnels are set",
                **{f"{transport}_port": port for transport, port in arrival.items() if port},
            )
            self._on_arrival(arrival)
        own_tunnels = {Tunnel(transport, port) for transport, port in arrival.items()}
        others = {**dict.fromkeys(self._refused, 0), **ofports}
        tunnels = Tunnels(
            tuple(
                sorted(
                    (tunnel.transport, ofport) for tunnel, ofport in ofports.items() if tunnel in own_tunnels
                )
            ),
            tuple(
                sorted((*tunnel, ofport) for tunnel, ofport in others.items() if tunnel not in own_tunnels)
            ),
        )
        return [Change(Tunnels, "", tunnels)]

    def _receiving_ports(self, ofports: Mapping[Tunnel, int]) -> dict[Transport, int]:
        """Return the UDP port of each transport: its own, or while that is taken, the announced one."""
        arrival = dict(self._own)
        for transport, port in self._own.items():
            known = port if self._own_record is None else self._own_record.port(transport)
            if (transport, port) not in ofports and (transport, known) in ofports:
                arrival[transport] = known
        return arrival

    def _report_state(self) -> None:
        others = self._other_hosts if self._refused else ()
        problems = problem(self._refused, self._own, others), *self._collectors.problems
        state = Message.joined(filter(None, problems)) or "ok"
        if state not in ("ok", self._engine.faults.state("tunnels")):
            log.warning("tunnel ports can't be configured", reason=state)
        self._engine.faults.set_state("tunnels", state)


def problem(refused: Mapping[Tunnel, str], own: Mapping[Transport, int], others: Collection[LiveHost]) -> str:
    """Return the problem with the tunnels, and its remedy; "" if there is none."""
    lines = []
    for tunnel, reason in sorted(refused.items()):
        transport, port = tunnel
        option = _OPTIONS.get(transport)
        hosts = sorted(host.name for host in others if Tunnel(transport, host.port(transport)) == tunnel)
        if option is None:
            remedy = f"remove {transport} from option transports"
        elif own.get(transport) == port:
            remedy = f"choose another port (option {option})"
        elif hosts:
            named = ", ".join(hosts[:_SHOWN]) + (f" and {len(hosts) - _SHOWN} more" * (len(hosts) > _SHOWN))
            remedy = f"to reach {named} choose another port there (their option {option})"
        else:
            continue
        lines.append(Message(f"{tunnel}: {reason}", remedy))
    return Message.joined(lines)
