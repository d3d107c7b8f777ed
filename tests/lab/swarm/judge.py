"""All that the tasks of a stack, and clients outside, can observe of its networks.

Addresses and ids are replaced by what they stand for, so two deployments can be compared.
"""

import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from select import select

import dns.message
import dns.reversename
import yaml
from tests.support.peers import reference

from plait.docker.swarm.setup import PLUGIN
from plait.lab import netns
from plait.lab.outside import FAR_V4
from plait.lab.swarm import HAS_IPVS, Swarm, Task, answering_host, of_service
from plait.lab.waiting import WaitedInVain, wait_until

STACK = Path(__file__).with_name("stack.yaml").read_text()
OVERLAY = {"driver": "overlay"}
PLAIT = {"driver": PLUGIN, "ipam": {"driver": PLUGIN}}
WITH_DOCKERS_ADDRESSES = {"driver": PLUGIN}
_AT_ONCE = 64
_TRIES = 60
"""A hash misses one of three tasks so often in one of ten billion runs."""

Facts = dict[str, list[str]]


def with_drivers(text: str, usual: dict, **by_network: dict) -> str:
    stack = yaml.safe_load(text)
    for name, network in stack["networks"].items():
        drivers = by_network.get(name, usual)
        network |= drivers | {"ipam": network.get("ipam", {}) | drivers.get("ipam", {})}
    return yaml.safe_dump(stack)


def resolve(namespace: str, name: str) -> list[str]:
    return resolve_all(namespace, [name])[0]


def resolve_all(namespace: str, names: list[str]) -> list[list[str]]:
    """Return the records of each name. Docker 20.10 does not answer an unknown one, so many wait at once."""
    answers: dict[int, list[str]] = {}
    with netns.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as client:
        for first in range(0, len(names), _AT_ONCE):
            ids = range(len(names))[first : first + _AT_ONCE]
            for id in ids:
                query = dns.message.make_query(
                    names[id], "PTR" if names[id].endswith(".arpa.") else "A", id=id
                )
                client.sendto(query.to_wire(), ("127.0.0.11", 53))
            while not answers.keys() >= set(ids) and select([client], [], [], 2)[0]:
                answer = dns.message.from_wire(client.recv(4096))
                answers[answer.id] = sorted(
                    {str(record).lower() for records in answer.answer for record in records}
                )
    return [answers.get(id, []) for id in range(len(names))]


def answering_hosts(namespace: str, address: str, port: int, expected: int) -> set[str]:
    """Return the host names behind an address, with "" if a request was lost."""
    seen = set[str]()
    for _ in range(_TRIES):
        seen.add(answering_host(namespace, address, port))
        if "" in seen or len(seen) >= expected:
            break
    return seen


def stable_reference(
    observe: Callable[[], Facts], wait: Callable[[Callable[[], bool], str], object]
) -> Facts:
    """Return the overlay's facts once they have no lost request, and stay the same. Raises PeerFailed."""
    former: Facts = {}

    def losses(facts: Facts) -> Iterator[str]:
        for fact, values in facts.items():
            if "" in values or (": UDP to " in fact and values == ["False"]):
                yield fact
            elif former.get(fact) != values:
                yield f"{fact} changes"
        former.update(facts)

    return reference("Docker's overlay", observe, losses, wait)


class Observer:
    """`has_balancer`: whether virtual addresses work, which an overlay's do only with IPVS."""

    def __init__(self, swarm: Swarm, *guests: Task, has_balancer: bool = HAS_IPVS) -> None:
        self._swarm = swarm
        self._has_balancer = has_balancer
        self._tasks = [*swarm.tasks(), *guests]
        self._services = {each["Spec"]["Name"]: each for each in swarm.manager.ask("GET", "/services")}
        self._virtual = {name: swarm.virtual_addresses(name) for name in self._services}
        self._meanings: dict[str, str] = {}
        for service, addresses in self._virtual.items():
            self._meanings |= {address: f"{service} in {network}" for network, address in addresses.items()}
        for task in self._tasks:
            self._meanings[task.hostname] = _title(task)
            for network, address in task.addresses.items():
                self._meanings[address] = f"{_title(task)} in {network}"
                self._meanings[f"{task.container}.{network}.".lower()] = f"{_title(task)}.{network}"

    def facts(self) -> Facts:
        found = dict(self._published())
        with ThreadPoolExecutor(len(self._tasks)) as pool:
            resolved = list(pool.map(self._names, self._tasks))
        for client, names in zip(self._tasks, resolved, strict=True):
            for subject, values in (*names, *self._connections(client)):
                found[f"{_title(client)}: {subject}"] = values
        meanings = self._meanings
        return {fact: sorted({meanings.get(value, value) for value in found[fact]}) for fact in found}

    def reference(self) -> Facts:
        """Return the overlay's facts, once its gossip has brought all tasks' names. Raises PeerFailed."""
        pairs = [
            (one, other) for one in self._tasks for other in self._tasks if _shared(one, other.addresses)
        ]
        self._swarm.wait(
            lambda: all(resolve(a.namespace, b.container) for a, b in pairs), "all names are known"
        )
        return stable_reference(self.facts, self._swarm.wait)

    def differences(self, expected: Facts) -> list[str]:
        """Return the lasting ones."""
        lines: list[str] = []

        def is_alike() -> bool:
            facts = self.facts()
            differing = (fact for fact in {*facts, *expected} if facts.get(fact) != expected.get(fact))
            lines[:] = sorted(f"{fact}: {facts.get(fact)}, not {expected.get(fact)}" for fact in differing)
            return not lines

        with suppress(WaitedInVain):
            wait_until(is_alike, "all is as on the overlay", timeout_s=30, every_s=1, state=lambda: (*lines,))
        return lines

    def _names(self, client: Task) -> Iterator[tuple[str, list[str]]]:
        names = {f"container of {_title(task)}": task.container for task in self._tasks}
        names |= {f"host name of {_title(task)}": task.hostname for task in self._tasks}
        for service, shown in self._services.items():
            aliases = (alias for end in shown["Spec"]["TaskTemplate"]["Networks"] for alias in end["Aliases"])
            for name in (service, *aliases):
                names |= {form: form for form in (name, f"tasks.{name}")}
        networks = _shared(client, client.addresses)
        names |= {
            f"{title}.{network}": f"{name}.{network}" for title, name in names.items() for network in networks
        }
        for task in self._tasks:
            for network in _shared(client, task.addresses):
                reverse = dns.reversename.from_address(task.addresses[network])
                names[f"name of {_title(task)} in {network}"] = str(reverse)
        return zip(names, resolve_all(client.namespace, list(names.values())), strict=True)

    def _connections(self, client: Task) -> Iterator[tuple[str, list[str]]]:
        yield "egress", [str(_echoes(client.namespace, FAR_V4, [self._swarm.lab.provider.far]))]
        for task in self._tasks:
            for network in _shared(client, task.addresses):
                answer = answering_host(client.namespace, task.addresses[network], 9100)
                yield f"to {_title(task)} in {network}", [answer]
        for service, addresses in self._virtual.items() if self._has_balancer else ():
            tasks = of_service(self._tasks, service)
            count = len({task.hostname for task in tasks})
            for network in _shared(client, addresses):
                for port in (80, 9100):
                    hosts = answering_hosts(client.namespace, addresses[network], port, count)
                    yield f"to {service}:{port} in {network}", list(hosts)
                echoes = _echoes(client.namespace, addresses[network], [task.namespace for task in tasks])
                yield f"UDP to {service} in {network}", [str(echoes)]

    def _published(self) -> Iterator[tuple[str, list[str]]]:
        lab = self._swarm.lab
        for service, shown in self._services.items():
            tasks = of_service(self._tasks, service)
            for port in shown["Endpoint"].get("Ports", ()):
                number, subject = (
                    port.get("PublishedPort"),
                    f"{port['PublishMode']} port {port['TargetPort']}",
                )
                if port["Protocol"] != "tcp" or not number:
                    continue
                if port["PublishMode"] == "host":
                    for task in tasks:
                        answer = answering_host(lab.provider.far, lab.host(task.host).address, number)
                        yield f"{subject} of {_title(task)}", [answer]
                elif HAS_IPVS:
                    for name, host in lab.hosts.items():
                        for client, namespace in (("outside", lab.provider.far), ("itself", host.namespace)):
                            hosts = answering_hosts(namespace, host.address, number, len(tasks))
                            yield f"{subject} of {service} at {name} from {client}", list(hosts)


def _title(task: Task) -> str:
    return f"{task.service}.{task.slot or task.host}"


def _shared(client: Task, networks: dict[str, str]) -> list[str]:
    return sorted(client.addresses.keys() & networks.keys() - {"ingress"})


def _echoes(client: str, address: str, servers: list[str]) -> bool:
    """Whether a datagram reaches one of these namespaces, and the answer comes from the same address."""
    with ExitStack() as stack, suppress(OSError):
        sender, *receivers = (
            stack.enter_context(netns.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)))
            for namespace in (client, *servers)
        )
        for receiver in receivers:
            receiver.bind(("", 8125))
        sender.settimeout(2)
        sender.connect((address, 8125))
        sender.send(b"hello")
        for receiver in select(receivers, [], [], 2)[0]:
            receiver.sendto(*receiver.recvfrom(16))
            return sender.recv(16) == b"hello"
    return False
