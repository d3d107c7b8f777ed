"""Shared parts of tests of translated traffic: overlapping tenants, floating addresses, published ports."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

from tests.support.traffic import crafted
from tests.support.traffic.datagrams import UdpEcho, udp_ask

from plait.intent import Intent
from plait.intent.errors import NotFound
from plait.intent.external.publishing import parse_number
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.streams import TcpStream
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.routing.external import FloatingAddress, Publication, V6Egress
from plait.wire.icmp import too_big

FAR = {4: FAR_V4, 6: FAR_V6}
VERSIONS = (4, 6)
V4_PREFIX, V6_PREFIX = "10.77.0.0/24", "fd00:77::/64"
_PMTUDISC_DO = 2
_IPV4, _IPV6 = (socket.IPPROTO_IP, 10, 14), (socket.IPPROTO_IPV6, 23, 24)
"""IP_PMTUDISC_DO and IPV6_PMTUDISC_DO; IP_MTU_DISCOVER and IP_MTU (linux/in.h, linux/in6.h)."""
_HEADERS_BYTES = {socket.AF_INET: 28, socket.AF_INET6: 48}
_numbers = count(1)


class Tenant:
    """A network whose addresses other tenants have as well; IPv6 is translated."""

    def __init__(
        self, lab: Lab, to: Network, *, mtu_bytes: int | None = None, hosts: tuple[str, ...] = ()
    ) -> None:
        self.lab = lab
        number = next(_numbers)
        self._endpoints: list[Endpoint] = []

        async def make(intent: Intent) -> tuple[str, str]:
            network = await intent.networks.create(
                f"tenant-{number}", subnets=(V4_PREFIX, V6_PREFIX), mtu_bytes=mtu_bytes
            )
            router = await intent.routers.create(f"tenant-way-{number}")
            for subnet in await intent.subnets.list(network.id):
                await intent.interfaces.add(router.id, subnet.id)
            await intent.gateways.set(router.id, to.id, v6=V6Egress.NAT66, hosts=hosts)
            return network.id, router.id

        self.network, self.router = lab.frontend.run(make)

    def endpoint(self, host: str, *, groups: tuple[str, ...] = (), last: int = 10) -> Endpoint:
        """One whose addresses end in `last`."""
        addresses = f"10.77.0.{last}", f"fd00:77::{last}"
        name = f"t{next(_numbers)}"
        end = self.lab.endpoint(name, network=self.network, host=host, addresses=addresses, groups=groups)
        self._endpoints.append(end)
        lead_out(end)
        return end

    def remove(self) -> None:
        for end in self._endpoints:
            end.delete()

        async def work(intent: Intent) -> None:
            await intent.gateways.unset(self.router)
            await intent.routers.delete(self.router, cascade=True)
            await intent.networks.delete(self.network, cascade=True)

        self.lab.frontend.run(work)


def lead_out(end: Endpoint) -> None:
    """Its default routes; to be given again after a move."""
    ip_batch(
        [f"route replace default via {each}" for each in ("10.77.0.1", "fd00:77::1")],
        namespace=end.namespace,
    )


@contextmanager
def floating(lab: Lab, network: Network, end: Endpoint) -> Iterator[dict[int, str]]:
    """Floating addresses of both families for an endpoint, by version; gone afterwards."""
    made: list[FloatingAddress] = []
    for version in VERSIONS:
        create = partial(_floating, network.id, end.record.port, version)
        made.append(lab.frontend.run(create))
    try:
        for each in made:
            wait_until(partial(_answers, lab, each.address), f"{each.address} answers")
        yield {version: each.address for version, each in zip(VERSIONS, made, strict=True)}
    finally:
        for each in made:
            lab.frontend.run(partial(_deleted, each.id))


async def _floating(network: str, port: str, version: int, intent: Intent) -> FloatingAddress:
    return await intent.floating.create(network, port=port, version=version)


async def _deleted(id: str, intent: Intent) -> None:
    await intent.floating.delete(id)


def _answers(lab: Lab, address: str) -> bool:
    return lab.outside.ping(address, count=1, wait_s=0.3).lost == 0


@contextmanager
def published(
    lab: Lab, network: Network, end: Endpoint, number: str, *, host: str | None = None
) -> Iterator[Publication]:
    """A port of hosts' addresses outside that leads to an endpoint, like `8080:80/tcp`."""

    async def publish(intent: Intent) -> Publication:
        return await intent.published.publish(
            parse_number(number), network=network.id, port=end.record.port, host=host
        )

    async def unpublish(intent: Intent) -> None:
        # It goes with its endpoint's port.
        with suppress(NotFound):
            await intent.published.unpublish(made.id)

    made = lab.frontend.run(publish)
    try:
        yield made
    finally:
        lab.frontend.run(unpublish)


def tracked(host: LabHost, *zone: str) -> list[str]:
    """The connections that the host's switch knows; those of ICMPv6 expire, and can't be flushed."""
    known = host.switch.appctl("dpctl/dump-conntrack", *zone).splitlines()
    return [each for each in known if not each.startswith("icmpv6")]


def ofport(end: Endpoint) -> int:
    return int(end.host.switch.vsctl("get", "interface", end.at_switch, "ofport"))


def stream(source: str, sink: str, address: str, *, port: int = 5001, behind: tuple[str, int]) -> TcpStream:
    """From a namespace to a sink that hears `address` as `behind`.

    Slow, because many go at once: what waits for a switch without a turn has to fit into a socket.
    """
    opened = TcpStream(source, sink, address, port=port, chunk_bytes=4096, interval_s=0.03, behind=behind)
    return opened.start()


def is_refused(source: str, sink: str, address: str, *, port: int, behind: tuple[str, int]) -> bool:
    """Whether no connection comes there: not in a second, when others take milliseconds."""
    try:
        TcpStream(source, sink, address, port=port, behind=behind, connect_timeout_s=1).start().stop()
    except LabError:
        return True
    return False


def wait_open(lab: Lab, end: Endpoint, address: str, number: int, behind: tuple[str, int]) -> None:
    """Wait until a port leads there. Single bytes also fit a link whose MTU a test has lowered at one end."""

    def opens() -> bool:
        try:
            opened = TcpStream(
                lab.outside.far, end.namespace, address, port=number, chunk_bytes=1, behind=behind
            )
            return opened.start().stop().whole
        except LabError:
            return False

    wait_until(opens, f"{address} port {number} leads to {end.name}")


def path_mtu_bytes(source: str, address: str, port: int) -> int:
    """Return the path MTU that a sender of large, unfragmented datagrams learns, if it is smaller."""
    forget_sizes(source)
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with netns.inside(source, lambda: socket.socket(family, socket.SOCK_DGRAM)) as sender:
        sender.connect((address, port))
        return reported_mtu_bytes(sender)


def forget_sizes(namespace: str) -> None:
    """Remove all path MTUs that the namespace has learned."""
    for version in VERSIONS:
        run(("ip", "-n", namespace, f"-{version}", "route", "flush", "cache"))


def reported_mtu_bytes(sender: socket.socket) -> int:
    """The same of a socket that knows where it sends to."""
    family = sender.family
    level, discover, mtu = _IPV6 if family == socket.AF_INET6 else _IPV4
    sender.setsockopt(level, discover, _PMTUDISC_DO)
    before = sender.getsockopt(level, mtu)

    def knows() -> bool:
        with suppress(OSError):
            sender.send(bytes(sender.getsockopt(level, mtu) - _HEADERS_BYTES[family]))
        return sender.getsockopt(level, mtu) < before

    wait_until(knows, f"{sender.getsockname()} knows the path MTU", every_s=0.1)
    return sender.getsockopt(level, mtu)


@contextmanager
def asked(
    source: str, sink: str, address: str, *, port: int, behind: tuple[str, int]
) -> Iterator[socket.socket]:
    """The socket of whoever answers there, after a datagram came to it, connected to who sent that."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with (
        netns.inside(sink, lambda: socket.socket(family, socket.SOCK_DGRAM)) as answering,
        netns.inside(source, lambda: socket.socket(family, socket.SOCK_DGRAM)) as asking,
    ):
        answering.bind(behind)
        answering.settimeout(0.2)
        asking.connect((address, port))

        def came() -> bool:
            asking.send(b"?")
            with suppress(TimeoutError):
                answering.connect(answering.recvfrom(16)[1][:2])
                return True
            return False

        wait_until(came, f"a datagram to {address} port {port} comes to {behind[0]}")
        yield answering


def tell_too_big(namespace: str, source: tuple[str, int], target: tuple[str, int], *, mtu_bytes: int) -> None:
    """Send the error of a forwarding endpoint about a datagram that came from `source`."""
    is_v6 = ":" in source[0]
    family, protocol = (
        (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_v6 else (socket.AF_INET, socket.IPPROTO_ICMP)
    )
    ends = [("02:00:00:00:00:01", address) for address, _ in (source, target)]
    error = too_big(crafted.udp(*ends, bytes(1400), sport=source[1], dport=target[1]), mtu_bytes)
    assert error is not None
    with netns.inside(namespace, lambda: socket.socket(family, socket.SOCK_RAW, protocol)) as telling:
        telling.sendto(error[54 if is_v6 else 34 :], (source[0], 0))


def wait_path_mtu(namespace: str, address: str, mtu_bytes: int) -> None:
    """Until who is there believes that so much fits on the way to the address."""
    ask = ("ip", "netns", "exec", namespace, "ip", "route", "get", address)
    wait_until(lambda: f"mtu {mtu_bytes}" in run(ask), f"the path MTU to {address} is known")


def downloads(source: str, sink: str, address: str, *, port: int, behind: tuple[str, int], size: int) -> bool:
    """Whether `size` bytes come back from whoever answers there."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with netns.inside(sink, lambda: socket.create_server(behind, family=family)) as listener:
        listener.settimeout(5)
        with netns.inside(source, lambda: socket.socket(family, socket.SOCK_STREAM)) as asking:
            asking.settimeout(5)
            asking.connect((address, port))
            answering, _ = listener.accept()
            with answering, ThreadPoolExecutor(1) as pool:
                answering.settimeout(5)
                sending = pool.submit(answering.sendall, bytes(size))
                got = 0
                with suppress(TimeoutError):
                    while got < size and (data := asking.recv(1 << 16)):
                        got += len(data)
                asking.close()
                with suppress(OSError):
                    sending.result()
    return got == size


def udp_passes(source: str, sink: str, address: str, *, port: int = 5002, behind: tuple[str, int]) -> bool:
    """Whether a datagram comes there, and its echo back."""
    with UdpEcho(sink, behind[0], port=behind[1]):
        return udp_ask(source, address, b"outside", port=port)
