"""How fast endpoints send and receive, and how what they send is marked: with real packets between hosts.

Rates are of frames. A meter bounds from above whatever else the machine does; that the rate is reached, too,
is asked once in a few tries.
"""

import json
import signal
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.rates import OFFERED_KBIT_S, TRIES, assert_bounded
from tests.support.tiers import flaky
from tests.support.traffic.load import Load
from tests.support.traffic.wire import Wire

from plait.intent.networks.qos import QosChange, QosTarget
from plait.lab.endpoint import Endpoint
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.entities import Network

SENT_KBIT_S, RECEIVED_KBIT_S = 20_000, 30_000
EXPEDITED = 46


class Pair:
    """Two endpoints on two hosts; what limits the first is in force when a method returns."""

    def __init__(self, lab: Lab, network: Network, near: Endpoint, far: Endpoint) -> None:
        self.lab, self.network, self.near, self.far = lab, network, near, far

    def limit(self, change: QosChange, kind: QosTarget = QosTarget.PORT) -> None:
        ref = self.near.record.port if kind is QosTarget.PORT else self.network.id
        assert ref is not None
        before = self.meters(), self.near.host.switch.flows()
        self.lab.frontend.run(lambda intent: intent.limits.set(kind, ref, change))
        wait_until(lambda: (self.meters(), self.near.host.switch.flows()) != before, "limits are in force")
        wait_until(lambda: self.near.host.ask("status")["pending"] == 0, "all of them are")
        self.near.host.switch.appctl("revalidator/wait")

    def meters(self) -> str:
        return self.near.host.switch.ofctl("dump-meters", "br-int")


@pytest.fixture
def pair(lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint) -> Iterator[Pair]:
    of = network()
    pair = Pair(lab, of, endpoint(of, "h1"), endpoint(of, "h2"))
    assert pair.near.reaches(pair.far.v4)
    yield pair
    wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")


@flaky("a busy machine does not reach the rate")
def test_an_endpoint_sends_and_receives_as_fast_as_it_may(pair: Pair) -> None:
    pair.limit(QosChange(egress=(SENT_KBIT_S, None), ingress=(RECEIVED_KBIT_S, None)))
    near, far = pair.near, pair.far
    with Load(near.namespace, far.namespace, far.v4) as load:
        assert_bounded(load, SENT_KBIT_S, seconds=4, pauses=True)
    with Load(far.namespace, near.namespace, near.v6) as load:
        assert_bounded(load, RECEIVED_KBIT_S, seconds=4, pauses=True)
    with Load(near.namespace, far.namespace, far.v6, udp_kbit_s=OFFERED_KBIT_S) as load:
        assert_bounded(load, SENT_KBIT_S)
    with Load(far.namespace, near.namespace, near.v4, udp_kbit_s=OFFERED_KBIT_S) as load:
        assert_bounded(load, RECEIVED_KBIT_S)
    counted = shown(pair, "port", near.record.port)
    for way in ("egress", "ingress"):
        assert 0 < counted[f"{way}_dropped"] < counted[f"{way}_packets"]
    assert shown(pair, "port", far.record.port)["egress_packets"] is None
    assert shown(pair, "network", pair.network.id)["egress_packets"] is None


@flaky("a busy machine does not reach the rate")
@pytest.mark.slow
def test_limits_change_under_a_running_stream_and_go(pair: Pair) -> None:
    stream = TcpStream(pair.far.namespace, pair.near.namespace, pair.near.v6).start()
    with Load(pair.near.namespace, pair.far.namespace, pair.far.v4, udp_kbit_s=OFFERED_KBIT_S) as load:
        pair.limit(QosChange(egress=(SENT_KBIT_S, None)), QosTarget.NETWORK)
        assert_bounded(load, SENT_KBIT_S)
        # Its own limits are before its network's.
        pair.limit(QosChange(egress=(RECEIVED_KBIT_S, None)))
        assert_bounded(load, RECEIVED_KBIT_S)
        pair.limit(QosChange(egress=(SENT_KBIT_S // 2, 4000)))
        assert_bounded(load, SENT_KBIT_S // 2)
        pair.limit(QosChange(egress=None))
        assert_bounded(load, SENT_KBIT_S)
        pair.limit(QosChange(egress=None), QosTarget.NETWORK)
        assert max(load.over(1).received for _ in range(TRIES)) > 1.2 * RECEIVED_KBIT_S
    assert stream.wait_received(1)
    assert stream.stop().whole


def test_packets_of_an_endpoint_carry_its_dscp_to_another_host(pair: Pair) -> None:
    assert [mark(pair, each) for each in (pair.far.v4, pair.far.v6)] == [0, 0]
    pair.limit(QosChange(dscp=10), QosTarget.NETWORK)
    assert [mark(pair, each) for each in (pair.far.v4, pair.far.v6)] == [10, 10]
    pair.limit(QosChange(dscp=EXPEDITED))
    assert [mark(pair, each) for each in (pair.far.v4, pair.far.v6)] == [EXPEDITED, EXPEDITED]
    pair.limit(QosChange(dscp=None))
    assert [mark(pair, each) for each in (pair.far.v4, pair.far.v6)] == [10, 10]


@flaky("a busy machine does not reach the rate")
@pytest.mark.slow
def test_an_agent_that_is_back_leaves_meters_as_they_are(lab: Lab, pair: Pair) -> None:
    pair.limit(QosChange(egress=(SENT_KBIT_S, None), ingress=(RECEIVED_KBIT_S, None), dscp=10))
    host, meters = pair.near.host, pair.meters()
    assert "rate=20000" in meters
    with Load(pair.near.namespace, pair.far.namespace, pair.far.v4, udp_kbit_s=OFFERED_KBIT_S) as load:
        host.kill_agent(signal.SIGKILL)
        assert_bounded(load, SENT_KBIT_S)
        host.start_agent()
        lab.wait_ready(host.name)
        assert_bounded(load, SENT_KBIT_S)
    assert host.ask("status")["sent"] == 0
    assert pair.meters() == meters


def shown(pair: Pair, kind: str, ref: str | None) -> dict[str, Any]:
    """Return the output of `plait qos` on the host of the limited endpoint."""
    command = (plait_command(), "qos", "show", kind, ref or "", "--counters", "-o", "json")
    limits: dict[str, Any] = json.loads(pair.near.host.run(*command))
    return limits


def mark(pair: Pair, target: str) -> int:
    """The DSCP of a ping, as it comes to the other host's endpoint."""
    with Wire(pair.far.namespace) as wire:
        assert pair.near.reaches(target)
        return _dscp(wire.until(lambda frame: _is_to(frame, target))[-1])


def _is_to(frame: bytes, address: str) -> bool:
    """Whether it is an IP packet for the address."""
    at = {b"\x08\x00": slice(30, 34), b"\x86\xdd": slice(38, 54)}.get(frame[12:14])
    return at is not None and frame[at] == ip_address(address).packed


def _dscp(frame: bytes) -> int:
    """The upper 6 bits of IPv4's second byte, or of the 8 after IPv6's version (RFC 2474, 3)."""
    return frame[15] >> 2 if frame[14] >> 4 == 4 else int.from_bytes(frame[14:16], "big") >> 6 & 0x3F
