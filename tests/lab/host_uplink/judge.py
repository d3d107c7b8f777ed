"""Run a compose project, and observe what its containers and its clients can do.

The same project runs on Docker's bridge and on Plait, and the two observations have to be equal. Each service
has one container, whose web server listens at `EVERY` and at the targets of its TCP ports.
"""

import json
import select
import socket
import struct
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from tests.lab.docker.dns_server import dns_server
from tests.lab.host_uplink.servers import ask, serving
from tests.support.compose import WITH_COMPOSE
from tests.support.peers import neighbours

from plait.lab.answering import family_of
from plait.lab.engine import Engine
from plait.lab.host import plait_command
from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.net.devices.namespaces import inside

EVERY = 7777
HOST_GATEWAY = "172.17.0.1"
"""The address that `host-gateway` stands for: that of Docker's own bridge."""
_SERVED = 7000
_PATIENCE_S = 1.5

Observed = dict[str, object]


@dataclass(frozen=True)
class Container:
    engine: Engine
    namespace: Path
    shown: dict

    @property
    def networks(self) -> dict[str, dict]:
        return self.shown["NetworkSettings"]["Networks"]

    @property
    def addresses(self) -> set[str]:
        return {
            each[key] for each in self.networks.values() for key in ("IPAddress", "GlobalIPv6Address")
        } - {""}


def with_stanza(project: dict) -> dict:
    """Return the project with the stanza of docs/how-to/compose.md in each network that names no driver."""
    changed = deepcopy(project)
    for key, network in changed["networks"].items():
        if network.get("driver") == "bridge":
            continue
        network["driver"] = "plait"
        network["ipam"] = network.get("ipam", {}) | {"driver": "plait"}
        network["driver_opts"] = network.get("driver_opts", {}) | {
            "plait.network": f"{project['name']}-{key}"
        }
    return changed


@contextmanager
def running(
    project: dict, places: Mapping[str, Engine], folder: Path, *, is_overridden=False
) -> Iterator[None]:
    """Run each service at its place. `is_overridden`: with the file that `plait docker override` prints."""
    file = folder / "compose.json"
    file.write_text(json.dumps(project))
    files = ["--file", str(file)]
    engines = list(dict.fromkeys(places.values()))
    if is_overridden:
        override = folder / "override.yaml"
        override.write_text(
            engines[0].host.run(*WITH_COMPOSE, plait_command(), "docker", "override", "-f", str(file))
        )
        files += "--file", str(override)
    try:
        for engine in engines:
            # Services with fixed addresses come first, as Docker would give these to others.
            own = [name for name, at in places.items() if at is engine]
            for services in filter(None, (_fixed(project, own), own)):
                engine.compose(*files, "up", "--detach", "--no-deps", *services, timeout_s=300)
        yield
    finally:
        for engine in engines:
            engine.compose(*files, "down", "--timeout", "0", timeout_s=300)


def _fixed(project: dict, services: list[str]) -> list[str]:
    return [each for each in services if "ipv4_address" in json.dumps(project["services"][each])]


def containers_of(project: dict, places: Mapping[str, Engine]) -> dict[str, Container]:
    """Return the project's containers by their services."""
    found = {}
    for engine in set(places.values()):
        for name, namespace in engine.namespaces().items():
            shown = engine.ask("GET", f"/containers/{name}/json")
            found[shown["Config"]["Labels"]["com.docker.compose.service"]] = Container(
                engine, namespace, shown
            )
    assert found.keys() == project["services"].keys()
    return found


def observe(lab: Lab, project: dict, places: Mapping[str, Engine]) -> Observed:
    """Return all that can be observed, in terms that depend on no driver and no host."""
    containers = containers_of(project, places)
    with ExitStack() as stack:
        stack.enter_context(serving(lab.provider.far, "far", _SERVED))
        for host in lab.hosts.values():
            stack.enter_context(serving(host.namespace, "host", _SERVED))
        servers = {address for each in project["services"].values() for address in each.get("dns", ())}
        for each in containers.values():
            if each.addresses & servers:
                stack.enter_context(dns_server(each.namespace))
        return {
            **dict(_states(project, containers)),
            **dict(_names(project, containers)),
            **_connections(lab, project, containers),
            **dict(_egress(containers)),
            **dict(_datagrams(lab, project, containers)),
        }


def _states(project: dict, containers: Mapping[str, Container]) -> Iterator[tuple[str, object]]:
    for name, each in containers.items():
        yield f"health of {name}", each.shown["State"].get("Health", {}).get("Status")
        for settings in filter(None, project["services"][name]["networks"].values()):
            for key in {"ipv4_address", "ipv6_address"} & settings.keys():
                yield f"{name} has {settings[key]}", settings[key] in each.addresses


def _names(project: dict, containers: Mapping[str, Container]) -> Iterator[tuple[str, object]]:
    """Yield the services that each name stands for, in each container."""
    names = set(containers)
    for service, each in containers.items():
        settings = project["services"][service]
        names.add(each.shown["Name"].lstrip("/"))
        names.update(
            alias for at in filter(None, settings["networks"].values()) for alias in at.get("aliases", ())
        )
    owners = {address: name for name, each in containers.items() for address in each.addresses}
    for client, each in containers.items():
        for (name, kind), addresses in look_up(each.namespace, sorted(names)).items():
            yield f"{client} finds {name} ({kind})", sorted({owners.get(one, one) for one in addresses})


def look_up(namespace: Path, names: list[str]) -> dict[tuple[str, str], list[str]]:
    """Ask Docker's resolver in a container for all names at once."""
    asked = [(name, kind) for name in names for kind in ("A", "AAAA")]
    found: dict[tuple[str, str], list[str]] = {each: [] for each in asked}
    with inside(namespace, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as client:
        client.settimeout(_PATIENCE_S)
        for number, (name, kind) in enumerate(asked):
            labels = b"".join(bytes([len(each)]) + each.encode() for each in name.split("."))
            question = labels + struct.pack("!BHH", 0, 1 if kind == "A" else 28, 1)
            client.sendto(struct.pack("!6H", number, 0x100, 1, 0, 0, 0) + question, ("127.0.0.11", 53))
        with suppress(TimeoutError):
            for _ in asked:
                answer = client.recv(4096)
                found[asked[int.from_bytes(answer[:2], "big")]] = list(_addresses(answer))
    return found


def _addresses(answer: bytes) -> Iterator[str]:
    """Yield the addresses in the answer section (RFC 1035, section 4.1)."""

    def behind_name(at: int) -> int:
        while 0 < answer[at] < 0xC0:
            at += answer[at] + 1
        return at + (2 if answer[at] else 1)

    at = behind_name(12) + 4
    for _ in range(int.from_bytes(answer[6:8], "big")):
        at = behind_name(at)
        kind, _, _, size = struct.unpack_from("!HHIH", answer, at)
        if kind in (1, 28):
            yield str(ip_address(answer[at + 10 : at + 10 + size]))
        at += 10 + size


def _clients(lab: Lab, container: Container) -> dict[str, tuple[str, str]]:
    """Return the namespace of each kind of client, and the host's address that it uses."""
    host = container.engine.host
    return {
        "far": (lab.provider.far, host.address),
        "far by IPv6": (lab.provider.far, lab.settings.public_v6(host.index)),
        "the host": (host.namespace, host.address),
        "127.0.0.1": (host.namespace, "127.0.0.1"),
        "::1": (host.namespace, "::1"),
    }


def _connections(lab: Lab, project: dict, containers: Mapping[str, Container]) -> Observed:
    """Return which web servers answer: those of other containers, and those at published ports."""
    asked = {}
    for name, server in containers.items():
        for network, at in server.networks.items():
            host = server.engine.host.namespace
            asked[f"its host reaches {name} in {network}"] = host, at["IPAddress"], EVERY
            for client, each in containers.items():
                asked[f"{client} reaches {name} in {network}"] = each.namespace, at["IPAddress"], EVERY
        for port in _ports(project, name, "tcp"):
            for client, (namespace, address) in _clients(lab, server).items():
                asked[f"{client} reaches port {port['published']}"] = (
                    namespace,
                    address,
                    int(port["published"]),
                )
    answered = _get_all(asked)
    return {what: what in answered for what in asked}


def _get_all(asked: Mapping[str, tuple]) -> set[str]:
    """Send all requests at once; return those that got the page."""
    answered, waiting, poll = set(), {}, select.poll()
    with ExitStack() as stack:
        for what, (namespace, address, port) in asked.items():
            client = stack.enter_context(inside(namespace, partial(socket.socket, family_of(address))))
            client.setblocking(False)
            client.connect_ex((address, port))
            waiting[client.fileno()] = what, client, bytearray()
            poll.register(client, select.POLLOUT)
        until = time.monotonic() + _PATIENCE_S
        while waiting and (ready := poll.poll(max(0, until - time.monotonic()) * 1000)):
            until = time.monotonic() + _PATIENCE_S
            for descriptor, events in ready:
                what, client, received = waiting[descriptor]
                with suppress(OSError):
                    if events == select.POLLOUT:
                        client.send(b"GET / HTTP/1.0\r\n\r\n")
                        poll.modify(client, select.POLLIN)
                        continue
                    if more := client.recv(4096):
                        received += more
                        continue
                answered.update([what] if received.endswith(PAGE) else ())
                poll.unregister(client)
                del waiting[descriptor]
    return answered


def _egress(containers: Mapping[str, Container]) -> Iterator[tuple[str, object]]:
    for name, each in containers.items():
        seen = ask(each.namespace, FAR_V4, _SERVED, patience_s=_PATIENCE_S)
        yield f"{name} leaves as its host", seen and seen.client == each.engine.host.address
        seen = ask(each.namespace, HOST_GATEWAY, _SERVED, patience_s=_PATIENCE_S)
        yield f"{name} reaches its host", seen is not None


def _datagrams(lab: Lab, project: dict, containers: Mapping[str, Container]) -> Iterator[tuple[str, object]]:
    for name, each in containers.items():
        for port in _ports(project, name, "udp"):
            with serving(each.namespace, name, port["target"], kinds=(socket.SOCK_DGRAM,)):
                for client, (namespace, address) in _clients(lab, each).items():
                    seen = ask(namespace, address, int(port["published"]), udp=b"?", patience_s=_PATIENCE_S)
                    is_kept = seen is not None and seen.client == FAR_V4
                    yield f"{client} reaches port {port['published']}/udp", (seen and seen.server, is_kept)


def _ports(project: dict, service: str, protocol: str) -> list[dict]:
    return [each for each in project["services"][service].get("ports", ()) if each["protocol"] == protocol]


def losses(networks: Mapping[str, Collection[str]], observed: Observed) -> Iterator[str]:
    """Yield the failed requests between services that share a network, and the pending health checks."""
    for client, server, network in neighbours(networks):
        requests = f"{client} finds {server} (A)", f"{client} reaches {server} in {network}"
        yield from (request for request in requests if not observed[request])
    yield from (what for what, value in observed.items() if value == "starting")


def differences(bridge: Observed, ours: Observed) -> list[str]:
    """Return a line for each observation that differs."""
    return [
        f"{what}: {bridge.get(what)} on Docker's bridge, {ours.get(what)} on Plait"
        for what in sorted(bridge.keys() | ours.keys())
        if bridge.get(what) != ours.get(what)
    ]
