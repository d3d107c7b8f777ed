"""A matrix of senders, destinations and ports, measured with real packets.

Each probe carries its own name, and counts where it arrives. So a datagram that passes only one way is seen.
"""

import selectors
import socket
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from plait.lab.answering import family_of
from plait.net.devices.namespaces import inside

KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


class Probe(NamedTuple):
    """`name` stays the same when the destination gets another `address`."""

    sender: str
    destination: str
    address: str
    protocol: str
    port: int

    @property
    def name(self) -> str:
        version = 6 if ":" in self.address else 4
        return f"{self.sender} > {self.destination} {self.port}/{self.protocol} v{version}"


def arriving(
    namespaces: Mapping[str, str | Path],
    listening: Mapping[str, Collection[int]],
    probes: Iterable[Probe],
    *,
    quiet_s: float,
) -> set[str]:
    """Send all probes at once; return the names of those that arrive, once nothing has for `quiet_s`."""
    with ExitStack() as stack, selectors.DefaultSelector() as waiting:
        for machine, ports in listening.items():
            for server in inside(namespaces[machine], partial(_servers, ports)):
                waiting.register(stack.enter_context(server), selectors.EVENT_READ)
        by_sender: dict[str, list[Probe]] = {}
        for probe in probes:
            by_sender.setdefault(probe.sender, []).append(probe)
        for sender, own in by_sender.items():
            for probe, client in zip(own, inside(namespaces[sender], partial(_clients, own)), strict=True):
                stack.enter_context(client)
                client.connect_ex((probe.address, probe.port))
                waiting.register(client, selectors.EVENT_WRITE, probe)
        arrived, end = set(), time.monotonic() + 30
        while (events := waiting.select(quiet_s)) and time.monotonic() < end:
            for key, _ in events:
                ready = key.fileobj
                assert isinstance(ready, socket.socket)
                with suppress(OSError):
                    if key.data is not None:
                        waiting.unregister(ready)
                        ready.send(key.data.name.encode())
                    elif ready.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                        waiting.register(stack.enter_context(ready.accept()[0]), selectors.EVENT_READ)
                    else:
                        if ready.type == socket.SOCK_STREAM:
                            waiting.unregister(ready)
                        arrived.add(ready.recv(200).decode())
        return arrived - {""}


def _servers(ports: Iterable[int]) -> list[socket.socket]:
    made = []
    for port in ports:
        made.append(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
        made.append(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
        made[-1].bind(("::", port))
    return made


def _clients(probes: Iterable[Probe]) -> list[socket.socket]:
    return [
        socket.socket(family_of(each.address), KINDS[each.protocol] | socket.SOCK_NONBLOCK) for each in probes
    ]
