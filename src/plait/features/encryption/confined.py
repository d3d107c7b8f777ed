"""The ports of this host that confined hosts may use inside the mesh, as rules of nftables.

Firewalls accept all packets of the mesh's device, so these rules come first, before any DNAT. They need no
connection tracker: without its first packet, no TCP connection begins.
"""

from collections.abc import Mapping
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.punts.screened import REPORTED_S
from plait.features.encryption.kernel.mesh_path import MeshPath
from plait.model.entities import LiveHost
from plait.model.health.fault_kinds import UNGRANTED_PACKETS
from plait.model.underlay.mesh import CALLBACK_PORTS, QUESTIONS_PORT
from plait.model.underlay.tunnels import DEFAULT_PORTS
from plait.model.view.records import Tunnels
from plait.wire.internet import PROTO_GRE


class ConfinedFilter:
    """Makes the rules, and reports the hosts whose packets they drop."""

    def __init__(self, engine: Engine, config: Config) -> None:
        self._engine = engine
        self._config = config
        self._hosts: dict[str, str] = {}
        """By their addresses."""
        self._udp_ports: set[int] = set()
        self._dropped: Mapping[str, int] = {}
        self._tried_at: dict[str, float] = {}

    def follow(self, confined: Mapping[str, str]) -> bool:
        """Take the addresses of confined hosts, and the view's tunnels. Return whether the rules change."""
        view, config, before = self._engine.view, self._config, (self._hosts, self._udp_ports)
        here, tunnels = view.get(LiveHost, view.host), view.get(Tunnels, "") or Tunnels()
        self._hosts = {address: host for host, address in sorted(confined.items()) if address}
        self._udp_ports = {
            *(config.gossip_port, QUESTIONS_PORT, *{**DEFAULT_PORTS, **config.tunnel_ports}.values()),
            *(here.ports.values() if here else ()),
            *(port for _, port, ofport in tunnels.others if ofport),
        } - {0}
        return before != (self._hosts, self._udp_ports)

    def rules(self, path: MeshPath) -> list[str]:
        """Return the last rules of the chain for incoming packets."""
        if not self._hosts:
            return []
        inside = f'iifname {{ "{path.entry}", "{path.detour}" }}'
        admitted = (
            f"udp dport {{ {', '.join(map(str, sorted(self._udp_ports)))} }}",
            f"ip protocol {PROTO_GRE}",
            "ip frag-off & 0x1fff != 0",
            f"tcp dport {self._config.gossip_port}",
            f"tcp dport {CALLBACK_PORTS[0]}-{CALLBACK_PORTS[-1]}",
            "tcp flags & (ack | rst) != 0",
            "icmp type { echo-request, echo-reply, destination-unreachable }",
        )
        return [
            f"ip saddr != {{ {', '.join(self._hosts)} }} accept",
            *(f"ip daddr {path.address} {packets} accept" for packets in admitted),
            *(f"{inside} ip saddr {address} counter drop" for address in self._hosts),
        ]

    def report(self, dropped: Mapping[str, int]) -> None:
        """Take the rules' counters, by address."""
        now, before, self._dropped = monotonic(), self._dropped, dropped
        self._tried_at |= {at: now for at, packets in dropped.items() if packets not in (0, before.get(at))}
        faults = (
            UNGRANTED_PACKETS(host=host, packets="packets to this host's own ports in the mesh")
            for address, host in self._hosts.items()
            if address in self._tried_at and now - self._tried_at[address] < REPORTED_S
        )
        self._engine.faults.set("confined hosts in the mesh", *faults)
