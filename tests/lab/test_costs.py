"""What ports and rules cost, counted at real agents, switches and etcd. Times follow from these counts.

A count that rises makes Plait slower: measure with `bench/run port-up acl bulk` before raising a limit here.
Each is the least of several rounds, because agents also do periodic work.
"""

import re
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name

from plait.intent import PortSpec
from plait.lab.errors import require
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol
from plait.net.devices import links
from plait.net.devices.namespaces import inside

ROUNDS = 3
PORT = {
    "store requests": 4,  # The port, its announcement, and a read and a commit for its status.
    "OVSDB transactions": 1,
    "flushes of zones": 1,
    "bundles": 1,
    "flow-mods": 19,
    "netlink requests": 9,
    "new devices": 2,  # The fast path's link.
}
_SENT = {
    "OVSDB transactions": re.compile(r'<UNIX.*\\"method\\":\\"transact'),
    # OpenFlow 1.4: the opening of a bundle, and the experimenter's message that flushes a zone.
    "bundles": re.compile(r'<UNIX[^"]*"\\5!'),
    "flushes of zones": re.compile(r'<UNIX[^"]*"\\5\\4'),
    "netlink requests": re.compile(r"<NETLINK|nlmsg_len"),
}
_numbers = count(10)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Two hosts on etcd, each with a filtered port in the network `near`, and with the fast path."""
    require("strace")
    with Lab.up(lab_name(), hosts=2, store="etcd", userspace=True) as lab:
        lab.start_agents()
        lab.frontend.run(lambda intent: intent.groups.create("all"))
        for network in ("near", "new"):
            lab.network(network, "10.0.0.0/24")
        for network, host in (("near", "h1"), ("near", "h2"), ("new", "h2")):
            plug_in(lab, specs(lab, 1, network=network, host=host))
        yield lab


def specs(lab: Lab, ports: int, *, network: str = "near", host: str = "h1") -> list[PortSpec]:
    """Make containers, and return requests for their ports."""
    made = []
    for number in (next(_numbers) for _ in range(ports)):
        mac, address = f"0a:00:00:00:00:{number:02x}", f"10.0.0.{number}"
        end = lab.plain_endpoint(f"c{number}", host, mac=mac, addresses=(f"{address}/24",))
        place = {"network": network, "host": host, "device": end.device}
        made.append(PortSpec(name=end.name, mac=mac, addresses=(address,), groups=("all",), **place))
    return made


def plug_in(lab: Lab, ports: list[PortSpec]) -> None:
    """Create ports, and wait without asking the store."""
    host = lab.host(ports[0].host)
    up = host.ask("status")["ports"]["up"] + len(ports)
    lab.frontend.run(lambda intent: intent.ports.create_many(ports))
    wait_until(lambda: host.ask("status")["ports"]["up"] == up, "the ports are up")


def changing_flows(lab: Lab, change: Callable) -> None:
    before = lab.host("h1").ask("status")["sent"]
    lab.frontend.run(change)
    wait_until(lambda: lab.host("h1").ask("status")["sent"] > before, "the switch has the change")


@contextmanager
def counting(lab: Lab) -> Iterator[Counter]:
    """Count the requests of all to the store, and those of the agent of h1 to its switch and kernel."""
    host, counts = lab.host("h1"), Counter()
    _wait_in_step(lab)
    transactions, devices, flows = _transactions(lab), _devices(host), host.ask("status")["sent"]
    with traced(host) as trace:
        yield counts
        _wait_in_step(lab)
    calls = trace.read_text().splitlines()
    counts.update({what: sum(bool(sent.search(call)) for call in calls) for what, sent in _SENT.items()})
    counts["store requests"] = _transactions(lab) - transactions
    counts["new devices"] = _devices(host) - devices
    counts["flow-mods"] = host.ask("status")["sent"] - flows


@contextmanager
def traced(host: LabHost, calls: str = "sendto,sendmsg") -> Iterator[Path]:
    trace = host.directory / f"sent-{next(_numbers)}"
    command = [
        "strace",
        "-f",
        "-yy",
        "-s64",
        f"-etrace={calls}",
        f"-o{trace}",
        f"-p{host.agent.id.pid}",
    ]
    log = trace.with_suffix(".log")
    tracer = spawn(command, name=f"{host.name}/strace", journal=host.journal.path, log=log)
    wait_until(lambda: "attached" in log.read_text(), "strace follows the agent")
    try:
        yield trace
    finally:
        # After SIGINT, strace waits for each thread to stop, which one in vfork never does.
        tracer.kill()


def _wait_in_step(lab: Lab) -> None:
    wait_until(lambda: not any(host.ask("status")["pending"] for host in lab.hosts.values()), "in step")


def _transactions(lab: Lab) -> int:
    """Return how many reads and commits etcd has begun."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(lab.storage.members[0].socket))
        connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        metrics = connection.makefile().read()
    return int(re.search(r'^grpc_server_started_total\{grpc_method="Txn".* (\d+)$', metrics, re.MULTILINE)[1])


def _devices(host: LabHost) -> int:
    return len(inside(host.namespace, links.states))


def assert_within(rounds: list[Counter], limits: dict[str, int]) -> None:
    """What has no limit may not happen at all. What has one has to be seen, or its meter is broken."""
    least = {what: min(each[what] for each in rounds) for what in rounds[0]}
    assert {what for what, times in least.items() if times} == limits.keys(), rounds
    assert {what: times for what, times in least.items() if times > limits.get(what, 0)} == {}, rounds


def cost_of_ports(lab: Lab, ports: int, network: str) -> list[Counter]:
    rounds = []
    for _ in range(ROUNDS):
        new = specs(lab, ports, network=network)
        with counting(lab) as counts:
            plug_in(lab, new)
        rounds.append(counts)
        _remove(lab, new)
    return rounds


def _remove(lab: Lab, ports: list[PortSpec]) -> None:
    host = lab.host("h1")
    devices = _devices(host)
    for port in ports:
        lab.frontend.run(lambda intent, name=port.name: intent.ports.delete(name))
    up = lambda: host.ask("status")["ports"]["up"]  # noqa: E731
    wait_until(lambda: up() == 1 and _devices(host) == devices - 2 * len(ports), "ports and links are gone")


def test_a_port(lab: Lab) -> None:
    assert_within(cost_of_ports(lab, 1, "near"), PORT)


def test_the_first_port_of_a_network_on_its_host(lab: Lab) -> None:
    assert_within(cost_of_ports(lab, 1, "new"), PORT | {"store requests": 7, "bundles": 3, "flow-mods": 28})


def test_several_ports_share_their_round_trips(lab: Lab) -> None:
    assert_within(
        cost_of_ports(lab, 6, "near"),
        PORT | {"flow-mods": 6 * 19, "new devices": 6 * 2, "netlink requests": 4 + 6 * 5},
    )


def test_a_rule_and_its_removal(lab: Lab) -> None:
    additions, removals = [], []
    for _ in range(ROUNDS):
        with counting(lab) as counts:
            changing_flows(
                lab,
                lambda intent: intent.rules.add(
                    "all", Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80)
                ),
            )
        additions.append(counts)
        (rule,) = (each for each in lab.frontend.run(lambda intent: intent.rules.list("all")) if each.ports)
        with counting(lab) as counts:
            changing_flows(lab, lambda intent, id=rule.id: intent.rules.remove("all", id))
        removals.append(counts)
    assert_within(additions, {"store requests": 1, "bundles": 1, "flow-mods": 4})
    # The frontend reads the rule, and both agents check the store's identity before they remove anything.
    assert_within(removals, {"store requests": 4, "bundles": 1, "flow-mods": 4})
