"""The cost of services on a client's host, and the time until a new backend gets packets.

    bench/run services [--services 1000] [--backends 10] [--runs 20]

With --runs 10 a machine that does nothing else needs less than a minute for it.

compile   one host's view of everything, without a switch: all of it, and one backend more (n = runs)
lab       two hosts, etcd; services of one network with both families, whose backends are spread over ports
          of hosts that exist in the store alone. One backend on h2 has all of one more service, ten others
          drain. The clock runs from the frontend's call that adds one more, a container on h2, to the first
          packet that arrives there, by the kernel's stamp: as soon as the call returns, a container on h1
          sends UDP packets to the service, from a new port each and about 2,000 a second. Both moments are
          taken in the frontend's own thread. Then the backend is removed, and the next run begins when all is
          at rest.
"""

import argparse
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from frame import plan
from frame.meters import wait_calm
from frame.plait import STUB_LEASE_S, Plait, plait
from frame.probe import received, stamp
from frame.record import Record
from plait.compile import Compiler, compile_all
from plait.flows.pipeline import table_name
from plait.intent import Intent, PortSpec
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint as Container
from plait.model import codec
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port, Subnet
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change
from plait.model.view.view import View
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import records_of

STUBS = 50
PORTS = 500
"""The ports that all backends share."""
NETWORK = "shops"
PREFIXES = ("10.0.0.0/16", "fd00::/64")
ASKED, TARGET = 9, 9000
PAUSE_S = 0.0003
SERVICE_TABLES = ("service", "backend", "slot", "other_backend", "hairpin", "restore")


# -- compile


def compiled(record: Record, services: int, backends: int, runs: int) -> None:
    """Everything at once, and one backend more."""
    at = f"{services:,} services, {backends} backends each"
    view = view_of(services, backends)
    full, one = [], []
    for run in range(runs + 1):
        began = time.process_time()
        compiler = compile_all(view)
        full_ms = 1000 * (time.process_time() - began)
        one_ms = one_more(view, compiler, backends)
        if run:
            full.append(full_ms)
            one.append(one_ms)
    record.add("everything compiled", full, at=at)
    record.add("one backend more compiled", one, at=at)


def one_more(view: View, compiler: Compiler, slot: int) -> float:
    change = backend_of(0, slot, slot)
    began = time.process_time()
    compiler.update(view.apply([change]))
    took_ms = 1000 * (time.process_time() - began)
    view.apply([Change(Backend, change.id, None)])
    return took_ms


def view_of(services: int, backends: int) -> View:
    """Both families; one port is here, those of all backends are not."""
    view = View("h1")
    changes = [Change(Network, NETWORK, Network(id=NETWORK, name=NETWORK, vni=1))]
    changes += [
        Change(Subnet, p, Subnet(id=f"s{p[0]}", name="s", network=NETWORK, prefix=p)) for p in PREFIXES
    ]
    for number in range(STUBS):
        name = f"stub{number}"
        changes.append(Change(LiveHost, name, LiveHost(name=name, vtep=plan.stub_address(number))))
    own = (FixedAddress("s", "10.0.255.1"), FixedAddress("s", "fd00::ffff:1"))
    here = Port(id="here", name="here", network=NETWORK, mac=mac(0xFFFF), addresses=own, host="h1")
    changes += [Change(Port, "here", here), Change(Attachment, "here", Attachment("here", 1))]
    changes += [endpoint(number) for number in range(PORTS)]
    for number in range(services):
        service = Service(
            id=f"s{number}",
            name=f"s{number}",
            network=NETWORK,
            mac=f"0a:03:00:00:{number >> 8:02x}:{number & 255:02x}",
            addresses=tuple(FixedAddress("s", each) for each in addresses(1, number)),
            ports=(ServicePort(Protocol.TCP, 80, 8080),),
        )
        changes.append(Change(Service, service.id, service))
        changes += [backend_of(number, number * backends + slot, slot) for slot in range(backends)]
    view.apply(renumber(view, view.apply(changes)))
    return view


def addresses(kind: int, number: int) -> tuple[str, str]:
    return f"10.0.{kind * 64 + (number >> 8)}.{number & 255}", f"fd00::{kind}:{number:x}"


def mac(number: int) -> str:
    return f"0a:00:00:00:{number >> 8:02x}:{number & 255:02x}"


def endpoint(number: int) -> Change:
    id = f"p{number}"
    host = f"stub{number % STUBS}"
    record = Endpoint(network=NETWORK, port=id, mac=mac(number), host=host, ips=addresses(0, number))
    return Change(Endpoint, id, record)


def backend_of(service: int, number: int, slot: int) -> Change:
    port = number % PORTS
    record = Backend(
        service=f"s{service}", port=f"p{port}", network=NETWORK, ips=addresses(0, port), slots=(slot,)
    )
    return Change(Backend, record.id, record)


# -- lab


class Shops:
    """All services of the lab, and one more that is measured."""

    def __init__(self, contender: Plait, services: int, backends: int) -> None:
        self.lab = contender.lab
        run = self.lab.frontend.run
        ports = run(self._begin, timeout_s=600)
        contender.announce(ports)
        self.client = self._container("client", "h1", 1)
        self.sink = self._container("sink", "h2", 2)
        self.taking = self._container("taking", "h2", 3)
        self.before = self._flows()
        # Agents that come later take all of it in at once, which is a minute less.
        for host in self.lab.hosts.values():
            host.kill_agent()
        run(lambda intent: self._fill(intent, ports, services, backends), timeout_s=1800)
        self.lab.start_agents(timeout_s=120)
        wait_calm([self.lab])
        self.cost = {table: count - self.before.get(table, 0) for table, count in self._flows().items()}
        self.measured = run(lambda intent: self._measured(intent, [port.id for port in ports], backends))
        address = self.measured.ips[0]
        self.client.exec("ip", "neigh", "replace", address, "lladdr", self.measured.mac, "dev", "eth0")

    async def _begin(self, intent: Intent) -> list[Port]:
        lease = await intent.store.grant(STUB_LEASE_S)
        hosts = [LiveHost(name=f"stub{number}", vtep=plan.stub_address(number)) for number in range(STUBS)]
        await intent.store.commit(
            [], [Put(keys.host(each.name), codec.encode(each), lease) for each in hosts]
        )
        await intent.networks.create(NETWORK, subnets=PREFIXES)
        specs = [
            PortSpec(name=f"bg{number}", network=NETWORK, host=f"stub{number % STUBS}")
            for number in range(PORTS)
        ]
        return await intent.ports.create_many(specs)

    async def _fill(self, intent: Intent, ports: list[Port], services: int, backends: int) -> None:
        """Backends are written as a frontend would, but all of a service at once."""
        for number in range(services):
            spec = ServiceSpec(
                name=f"s{number}", network=NETWORK, ports=(ServicePort(Protocol.TCP, 80, 8080),)
            )
            made = await intent.services.create(spec)
            writes: dict[str, bytes] = {}
            for slot in range(backends):
                port = ports[(number * backends + slot) % PORTS]
                backend = Backend(
                    service=made.id, port=port.id, network=port.network, ips=port.ips, slots=(slot,)
                )
                writes |= records_of(backend)
            await intent.store.commit([], [Put(key, value) for key, value in writes.items()])

    async def _measured(self, intent: Intent, ports: list[str], backends: int) -> Service:
        spec = ServiceSpec(
            name="measured", network=NETWORK, ports=(ServicePort(Protocol.UDP, ASKED, TARGET),)
        )
        made = await intent.services.create(spec)
        for port in ports[:backends]:
            await intent.backends.add(made.id, port)
            await intent.backends.drain(made.id, port)
        await intent.backends.add(made.id, self.taking.name)
        return made

    def _container(self, name: str, host: str, number: int) -> Container:
        addresses = (f"10.0.250.{number}/16", f"fd00::250:{number}/64")
        made = self.lab.plain_endpoint(
            name, host, mac=f"0a:02:00:00:00:{number:02x}", addresses=addresses, mtu_bytes=plan.MTU_BYTES
        )
        spec = PortSpec(
            name=name,
            network=NETWORK,
            host=host,
            device=made.device,
            mac=made.mac,
            addresses=made.addresses,
        )

        async def plugged(intent: Intent) -> None:
            await intent.ports.wait_up(await intent.ports.create(spec), timeout_s=60)

        self.lab.frontend.run(plugged, timeout_s=70)
        return made

    def _flows(self) -> dict[str, int]:
        """How many h1 has, by table, and groups."""
        counted: dict[str, int] = {}
        switch = self.lab.host("h1").switch
        for line in switch.ofctl("dump-flows", "br-int", "--no-stats").splitlines():
            table = line.partition("table=")[2].partition(",")[0] or "0"
            name = table_name(int(table))
            counted[name] = counted.get(name, 0) + 1
        counted["groups"] = switch.ofctl("dump-groups", "br-int").count("group_id=")
        return counted

    def add_ms(self) -> tuple[float, float]:
        """How long the sink, one more backend, waits for its first packet; and the frontend for its call."""
        with (
            netns.inside(self.taking.namespace, lambda: bound(self.taking)),
            listening(self.sink) as arrived,
            asking(self.client, self.measured.ips[0]) as ask,
        ):
            wait_calm([self.lab])

            async def add(intent: Intent) -> tuple[float, float]:
                began = time.time()
                await intent.backends.add(self.measured.id, "sink")
                called = time.time()
                ask()
                return began, called

            began, called = self.lab.frontend.run(add)
            if not arrived.wait(60):
                raise SystemExit("the new backend is not asked after 60 s")
        self.lab.frontend.run(lambda intent: intent.backends.remove(self.measured.id, "sink"))
        return 1000 * (arrived.at - began), 1000 * (called - began)


class Arrival(threading.Event):
    """`at`: when the first packet arrived (seconds since the epoch)."""

    at = 0.0


def bound(container: Container) -> socket.socket:
    """Where its clients ask it; call it inside of its namespace."""
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    stamp(made)
    made.bind((container.v4, TARGET))
    return made


@contextmanager
def listening(sink: Container) -> Iterator[Arrival]:
    arrived = Arrival()
    with netns.inside(sink.namespace, lambda: bound(sink)) as listener:

        def wait() -> None:
            _, arrived.at = received(listener)
            arrived.set()

        thread = threading.Thread(target=wait, daemon=True)
        thread.start()
        yield arrived
        thread.join(60)


ASK = f"""
import socket, sys, time
print(flush=True)
sys.stdin.readline()
while True:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as made:
        made.sendto(b"?", (ADDRESS, {ASKED}))
    time.sleep({PAUSE_S})
"""


@contextmanager
def asking(client: Container, address: str) -> Iterator[Callable[[], object]]:
    """Packets to the service, from a port of their own each, as soon as that is called."""
    inside = ["ip", "netns", "exec", client.namespace, sys.executable, "-c"]
    command = [*inside, ASK.replace("ADDRESS", repr(address))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdout.readline()
        try:
            yield partial(process.stdin.write, b"\n")
        finally:
            process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--backends", type=int, default=10)
    parser.add_argument("--runs", type=int, default=20)
    options = parser.parse_args()
    record = Record("services")
    at = f"{options.services:,} services, {options.backends} backends each"
    compiled(record, options.services, options.backends, min(options.runs, 5))
    with ExitStack() as stack:
        shops = Shops(
            stack.enter_context(plait(f"b{os.getpid()}-etcd", "etcd")), options.services, options.backends
        )
        cost = shops.cost
        total = sum(count for table, count in cost.items() if table != "groups")
        record.add("flows on a client's host", [total], at=at, unit="")
        record.add("groups on a client's host", [cost["groups"]], at=at, unit="")
        for table in SERVICE_TABLES:
            record.add(f"flows, {table}", [cost.get(table, 0)], at=at, unit="")
        took = [shops.add_ms() for _ in range(options.runs + 1)][1:]
        record.add("backend added, until it is asked", [each for each, _ in took], at=at)
        record.add("of that the frontend's call", [call for _, call in took], at=at)


if __name__ == "__main__":
    main()
