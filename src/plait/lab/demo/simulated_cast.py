"""The first demo's hosts and containers without a lab, which needs only Python.

Plait's commands write to a real store. For each packet, the real compiler builds each host's flows from that
store, and the simulator of `plait trace` carries the packet through them. No agent runs, so this module
writes the two records by which an agent reports its host and its ports.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cache, partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from plait.diagnose.path import Conditions, SimulatedHost, address_of, trace_path
from plait.diagnose.path import Path as PacketPath
from plait.diagnose.tracing import answered_mac
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.intent.lookup.reading import read_of_host
from plait.lab.demo.cast import HOSTS, Cast, Container
from plait.lab.demo.demo_stage import Check
from plait.lab.frontend import Frontend
from plait.model.codec import encode
from plait.model.entities import LiveHost, Port, PortState, PortStatus
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store

_Probe = Callable[[int, int, str, str], Packet]
"""Makes a packet from its source and target MAC, and its source and target address."""
_SWITCH = "a switch"


@contextmanager
def simulated() -> Iterator["SimulatedCast"]:
    """Yield three hosts in a new store, which is removed afterwards."""
    with TemporaryDirectory(prefix="plait-demo-") as folder, closing(SimulatedCast(Path(folder))) as cast:
        yield cast


class SimulatedCast(Cast):
    """Each container is a port, and resolves its next hop before each packet, as a real one does at first."""

    def __init__(self, folder: Path) -> None:
        url = f"sqlite://{folder / 'store.db'}"
        super().__init__(url)
        self._folder = folder
        self._frontend = Frontend(partial(open_store, url))
        self._subnets: list[str] = []
        self._ports: dict[str, Port] = {}
        self._gateways: dict[str, Sequence[str]] = {}
        for number, name in enumerate(HOSTS, 1):
            self._put(keys.host(name), encode(LiveHost(name=name, vtep=f"172.16.0.{number}")))

    def close(self) -> None:
        self._frontend.close()

    def _agent_socket(self) -> Path:
        return self._folder / "no-agent.sock"  # The default may be that of a real agent on this machine.

    def network(self, name: str, *subnets: str) -> None:
        self.prepare("network", "create", name, *(f"--subnet={prefix}" for prefix in subnets))
        self._subnets += subnets

    def container(
        self,
        name: str,
        *,
        network: str,
        host: str,
        addresses: tuple[str, ...] = (),
        gateways: Sequence[str] = (),
    ) -> Container:
        place = (f"--network={network}", f"--host={host}", f"--device=v-{name}")
        self.prepare("port", "create", name, *place, *(f"--address={address}" for address in addresses))
        port = self._ports[name] = self._frontend.run(lambda intent: intent.ports.get(name))
        self._gateways[name] = gateways
        status = PortStatus(port=port.id, host=host, state=PortState.UP, sequence=port.sequence)
        self._put(keys.status(host, port.id), encode(status))
        return Container(name, port.mac, port.ips)

    def remove(self, container: Container) -> None:
        self.prepare("port", "delete", container.name)
        del self._ports[container.name]

    def pings(self, source: Container, address: str, *, whom: str) -> Check:
        answerer = self._exchange(source, address, packets.echo_request).answerer
        return f"{source.name} pings {whom} at {address}: {answerer or 'nobody'} answers", answerer == whom

    def reaches(self, source: Container, address: str) -> bool:
        return bool(self._exchange(source, address, packets.echo_request).answerer)

    def neighbour(self, source: Container, address: str) -> str:
        mac = self._wire().resolve(self._ports[source.name], source.v4, address)
        return "" if mac is None else mac.to_bytes(6).hex(":")

    def connects(self, source: Container, target: Container, address: str, port: int) -> bool:
        return self._exchange(source, address, _syn(port)).answerer == target.name

    def backends(self, client: Container, address: str) -> set[str]:
        """A hash chooses the backend, so this tries each of its results."""
        links = self._exchange(client, address, _syn(80)).links
        return {self._exchange(client, address, _syn(80), link=link).answerer for link in range(links)}

    def soon(self, condition: Callable[[], bool]) -> bool:
        return condition()

    def _put(self, key: str, value: bytes) -> None:
        self._frontend.run(lambda intent: intent.store.commit((), [Put(key, value)]))

    def _compile(self, host: str) -> SimulatedHost:
        return SimulatedHost(self._frontend.run(lambda intent: read_of_host(intent.store, host)).view(host))

    def _wire(self, link: int = 0) -> "_Wire":
        return _Wire(cache(self._compile), Conditions(link=link, is_tracked=True))

    def _exchange(self, source: Container, address: str, probe: _Probe, *, link: int = 0) -> "_Exchange":
        """Send a packet, and let its receiver reply."""
        wire, sender = self._wire(link), self._ports[source.name]
        own = source.v6 if ":" in address else source.v4
        if (mac := wire.resolve(sender, own, self._next_hop(sender, own, address))) is None:
            return _Exchange()
        there = wire.send(sender, probe(mac_number(sender.mac), mac, own, address))
        links = max((count for leg in there.legs for count in leg.links), default=1)
        if there.answer is not None:
            # A router's ICMP error has another source than the echo reply of its own address.
            return _Exchange(_SWITCH if address_of(there.answer, "src") == address else "", links)
        if len(there.arrivals) != 1:
            return _Exchange("", links)
        (receiver,) = (port for port in self._ports.values() if port.id == there.arrivals[0].port)
        (request,) = there.received
        asked, asker = address_of(request, "dst"), address_of(request, "src")
        is_accepted = asked in receiver.ips and request.fields["eth_dst"] == mac_number(receiver.mac)
        mac = wire.resolve(receiver, asked, self._next_hop(receiver, asked, asker)) if is_accepted else None
        if mac is None:
            return _Exchange("", links)
        back = wire.send(receiver, packets.answer(request, mac_number(receiver.mac), mac))
        replies = [
            (arrival.port, address_of(reply, "src"), address_of(reply, "dst"))
            for arrival, reply in zip(back.arrivals, back.received, strict=True)
        ]
        return _Exchange(receiver.name if replies == [(sender.id, address, own)] else "", links)

    def _next_hop(self, port: Port, own: str, address: str) -> str:
        """Return the address itself if it is on the container's link, or else the container's gateway."""
        prefixes = map(ip_network, self._subnets)
        if any(ip_address(own) in prefix and ip_address(address) in prefix for prefix in prefixes):
            return address
        return next((each for each in self._gateways[port.name] if (":" in each) == (":" in own)), address)


class _Exchange(NamedTuple):
    """The container whose reply came back, or ""; and the number of links that a hash chose from."""

    answerer: str = ""
    links: int = 1


class _Wire(NamedTuple):
    """The switches of one exchange, which track its connection."""

    simulate: Callable[[str], SimulatedHost]
    conditions: Conditions

    def send(self, port: Port, packet: Packet) -> PacketPath:
        return trace_path(self.simulate, port.host or "", port.id, packet, self.conditions)

    def resolve(self, port: Port, own: str, address: str) -> int | None:
        """Return the MAC in the reply to an ARP request or neighbour solicitation, if there is one."""
        return answered_mac(self.send(port, packets.request(port.mac, own, address)))


def _syn(port: int) -> _Probe:
    return lambda source_mac, target_mac, source, target: packets.tcp(
        source_mac, target_mac, source, target, port
    )
