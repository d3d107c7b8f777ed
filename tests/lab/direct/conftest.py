"""Labs with the transport `direct`, and what their underlay carries."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from tests.lab.routing.conftest import Routed
from tests.support.traffic.capture import Capture
from tests.support.traffic.tunnelled import Carried, carried, frames, ip_payload

from plait.flows.pipeline import Table
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.underlay.direct import ECHO_PORT, MESSAGE_PORT
from plait.wire.internet import PROTO_TCP, PROTO_UDP


@dataclass
class Seen:
    """The frames in tunnels, and source and destination of the TCP and UDP packets outside of them."""

    tunnelled: list[Carried] = field(default_factory=list)
    ends: set[tuple[str, str]] = field(default_factory=set)
    pcap: bytes = field(default=b"", repr=False)


@contextmanager
def watching(lab: Lab, host: str) -> Iterator[Seen]:
    """Capture a host's underlay link during the block."""
    seen, capture = Seen(), Capture.start(lab, host)
    try:
        yield seen
    finally:
        seen.pcap = capture.stop()[host].read_bytes()
    seen.tunnelled = [each for each in carried(seen.pcap) if each.vni]  # VNI 0 is between hosts.
    vteps = {each.address for each in lab.hosts.values()}
    packets = (each for each in map(ip_payload, frames(seen.pcap)) if each is not None)
    seen.ends = {
        (a, b)
        for protocol, a, b, payload in packets
        if protocol in (PROTO_TCP, PROTO_UDP) and a not in vteps
        if {int.from_bytes(payload[:2]), int.from_bytes(payload[2:4])} != {ECHO_PORT, MESSAGE_PORT}
    }


def wait_direct(*ends: Endpoint) -> None:
    """Wait until the hosts of these endpoints send to all others of them without a tunnel."""
    for host in {end.host.name: end.host for end in ends}.values():
        macs = [end.mac for end in ends if end.host.name != host.name]

        def knows_all(host=host, macs=macs) -> bool:  # type: ignore[no-untyped-def]
            flows = host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}").splitlines()
            direct = "".join(each for each in flows if f"goto_table:{Table.DIRECT_SENDER}" in each)
            return all(mac in direct for mac in macs)

        wait_until(knows_all, f"{host.name} knows the underlay addresses")


@pytest.fixture
def routed(lab: Lab) -> Iterator[Routed]:
    made = Routed(lab)
    try:
        yield made
    finally:
        made.remove()
