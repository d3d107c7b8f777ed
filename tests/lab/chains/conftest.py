"""Chains in the shared lab: clients and a server on three hosts, and appliances with two ports.

web        10.1.0.0/24, fd00:1::/64: the clients, on h1 and h2
db         10.2.0.0/24, fd00:2::/64: the server, on h3
networks 3 and 4: the ingress and the egress ports of functions; one router joins all four
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from itertools import count
from typing import Any

import pytest
from tests.lab.routing.conftest import Routed, gateways, wait_reaches

from plait.features.chains.flows import PROBE_ADDRESSES
from plait.features.chains.model import Chain, Function, PortRange
from plait.features.chains.states import MemberState, read_states
from plait.flows.pipeline import Table
from plait.intent import PortSpec
from plait.intent.policy.barriers import wait_for_members
from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, connect
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Protocol

STREAM_PORT = 5001
PORTS = (
    PortRange(Protocol.TCP, TCP_PORT, TCP_PORT),
    PortRange(Protocol.UDP, UDP_PORT, UDP_PORT),
    PortRange(Protocol.TCP, STREAM_PORT, STREAM_PORT),
)
_ALL_PROTOCOLS = 3
_numbers = count(1)


def is_served(client: Endpoint, address: str) -> bool:
    """Whether a new connection to the server's port is answered at once."""
    try:
        return bool(connect(client, address, TCP_PORT, patience_s=0.5))
    except OSError:
        return False


class Appliance:
    """A namespace with the ingress port as `eth0` and the egress port as `eth1`. It forwards nothing yet."""

    def __init__(self, ingress: Endpoint, egress: Endpoint) -> None:
        self.ingress, self.namespace = ingress, ingress.namespace
        self.ports = ingress.record.port or "", egress.record.port or ""
        netns.ip_batch([f"link set eth0 netns {self.namespace} name eth1"], namespace=egress.namespace)
        addresses = (f"addr add {each} dev eth1{' nodad' * (':' in each)}" for each in egress.plug.addresses)
        self.ip("link set eth1 up", *addresses)
        self._tap = netns.inside(self.namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
        self._tap.bind(("eth0", _ALL_PROTOCOLS))
        self._tap.setblocking(False)

    def ip(self, *commands: str) -> None:
        netns.ip_batch(commands, namespace=self.namespace)

    def bridge(self) -> "Appliance":
        """Join both ports by a Linux bridge, which learns MACs."""
        members = (f"link set {each} master br0" for each in ("eth0", "eth1"))
        self.ip("link add br0 type bridge mcast_snooping 0", *members, "link set br0 up")
        return self

    def firewall(self) -> "Appliance":
        """Route from each port to the other, and pass only connections that enter by the ingress port."""
        settings = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1}
        loose = {f"ipv4/conf/{each}/rp_filter": 0 for each in ("all", "eth0", "eth1")}
        netns.configure(self.namespace, settings | loose)
        for table, into, out in ((4, "eth0", "eth1"), (3, "eth1", "eth0")):
            for family, gateway in zip(("-4", "-6"), gateways(table), strict=True):
                self.ingress.exec("ip", family, "rule", "add", "iif", into, "table", str(table))
                self.ingress.exec(
                    "ip", "route", "add", "default", "via", gateway, "dev", out, "table", str(table)
                )
        rules = "ct state established,related accept; iif eth0 ct state new accept;"
        hook = "type filter hook forward priority 0; policy drop;"
        self.ingress.exec("nft", f"table inet wall {{ chain through {{ {hook} {rules} }}; }}")
        return self

    def seen(self) -> set[tuple[str, str]]:
        """Return source and destination of unicast at the ingress port since the last call, but probes."""
        pairs = set()
        with suppress(BlockingIOError):
            while frame := self._tap.recv(64):
                ends = {b"\x08\x00": (frame[26:30], frame[30:34]), b"\x86\xdd": (frame[22:38], frame[38:54])}
                if frame[12:14] in ends and not frame[0] & 1:
                    pairs.add(tuple(str(ip_address(each)) for each in ends[frame[12:14]]))
        own = (*self.ingress.addresses, *(each for pair in PROBE_ADDRESSES.values() for each in pair))
        return {(source, target) for source, target in pairs if source not in own and target not in own}

    def close(self) -> None:
        self._tap.close()


class Place:
    """The networks, groups and endpoints of one module's tests. `stack` removes what a test has made."""

    def __init__(self, lab: Lab, whole: ExitStack) -> None:
        self.lab, self.run, self.stack = lab, lab.frontend.run, whole
        self.routed = Routed(lab)
        self.groups = [self._group() for _ in ("clients", "servers")]
        whole.callback(self.routed.remove)
        router = self.routed.router()
        self.web, self.db, *self.sides = (self.routed.network(number, router) for number in range(1, 5))
        self.clients = [self.client(host) for host in ("h1", "h2")]
        self.server = self.routed.endpoint(self.db, "h3")
        self.run(lambda intent: intent.members.add(self.groups[1], [self.server.record.port or ""]))
        whole.enter_context(Answering(self.server))
        for each in self.clients:
            wait_reaches(each, *self.server.addresses)

    def client(self, host: str) -> Endpoint:
        made = self.routed.endpoint(self.web, host)
        self.run(lambda intent: intent.members.add(self.groups[0], [made.record.port or ""]))
        return made

    def appliance(self, host: str) -> Appliance:
        ends = [self.lab.endpoint(f"fn{next(_numbers)}", network=side.id, host=host) for side in self.sides]
        for each in ends:
            self.stack.callback(each.delete)
        made = Appliance(*ends)
        self.stack.callback(made.close)
        return made

    def bare_ports(self, host: str) -> tuple[str, str]:
        """Return two ports without a device, for an application."""
        specs = [PortSpec(network=side.id, host=host) for side in self.sides]
        ports = [self.run(lambda intent, spec=spec: intent.ports.create(spec)) for spec in specs]
        for port, side in zip(ports, self.sides, strict=True):
            self.stack.callback(self.run, lambda intent, id=port.id: intent.ports.delete(id))
            self.lab.journal.plugged(vni=side.vni, mac=port.mac, at=self.lab.host(host).address)
        return ports[0].id, ports[1].id

    def function(self, *members: tuple[str, str], **settings: Any) -> Function:
        made = self.run(
            lambda intent: intent.functions.create(f"function-{next(_numbers)}", members, **settings)
        )
        self.stack.callback(self.run, lambda intent: intent.functions.delete(made.id))
        return made

    def chain(self, *functions: Function) -> Chain:
        """Return a chain from the clients to the server, once all hosts have its flows."""
        course = {"sources": self.groups[:1], "targets": self.groups[1:], "ports": PORTS}
        ids = [each.id for each in functions]
        made = self.run(
            lambda intent: intent.chains.create(f"chain-{next(_numbers)}", functions=ids, **course)
        )
        self.stack.callback(self._unchain, made)
        self._wait_flows(are_there=True)
        return made

    def members(self, function: Function) -> list[MemberState]:
        async def read(intent: Any) -> list[MemberState]:
            return (await read_states(intent.store, [await intent.functions.get(function.id)]))[function.id]

        return self.run(read)

    def wait_served(self, *, are_served: bool = True) -> None:
        """Wait until all clients are served at both addresses, or none is."""
        for client, address in self.pairs():
            wait_until(
                lambda client=client, address=address: is_served(client, address) == are_served,
                f"{client.name} is {'' if are_served else 'not '}served at {address}",
                timeout_s=30,
            )

    def wait_in_force(self, *clients: Endpoint) -> None:
        """Wait until the hosts of these clients and of the server obey all that was written so far."""

        async def wait(intent: Any) -> None:
            ports = [await intent.ports.get(each.name) for each in (*clients, self.server)]
            assert not await wait_for_members(
                intent.store, intent.project, groups=self.groups, ports=ports, timeout_s=20
            )

        self.run(wait)

    def pairs(self) -> list[tuple[Endpoint, str]]:
        return [(client, address) for client in self.clients for address in self.server.addresses]

    def _unchain(self, chain: Chain) -> None:
        self.run(lambda intent: intent.chains.delete(chain.id))
        self._wait_flows(are_there=False)

    def _wait_flows(self, *, are_there: bool) -> None:
        for host in self.lab.hosts.values():
            wait_until(
                lambda host=host: (
                    ("conj_id" in host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}")) == are_there
                ),
                f"{host.name} has {'the' if are_there else 'no'} chain",
            )

    def _group(self) -> str:
        name = f"chained-{next(_numbers)}"
        made = self.run(lambda intent: intent.groups.create(name, ingress=Action.ALLOW))
        self.stack.callback(self.run, lambda intent: intent.groups.delete(made.id))
        return made.id


@pytest.fixture(scope="module")
def _place(lab: Lab, underlay: None) -> Iterator[Place]:
    with ExitStack() as whole:
        yield Place(lab, whole)


@pytest.fixture
def place(_place: Place) -> Iterator[Place]:
    with ExitStack() as _place.stack:
        yield _place
