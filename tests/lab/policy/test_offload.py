"""Filtered streams that Open vSwitch has offloaded to tc, in software."""

import re
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.doctor.conftest import doctor
from tests.lab.policy.conftest import in_force, removed
from tests.lab.policy.probes import address_of, connected
from tests.lab.routing.conftest import Routed, wait_reaches

from plait.doctor.offload import count_bytes
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol, Rule

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not uses_kernel_datapath(), reason="this kernel has no Open vSwitch: see `make kernel`"
    ),
]
STREAM_BYTES = 3_000_000


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, offload=True, encryption=True) as lab:
        lab.start_agents()
        yield lab


@pytest.fixture(scope="module")
def ends(lab: Lab) -> dict[str, Endpoint]:
    """A client and its servers, each in a group that admits nothing."""
    routed = Routed(lab)
    router = routed.router()
    own, other = routed.network(1, router), routed.network(2, router)
    places = {"client": (own, "h1"), "near": (own, "h1"), "far": (own, "h2")}
    places |= {"routed-near": (other, "h1"), "routed-far": (other, "h2")}
    ends = {name: routed.endpoint(*place) for name, place in places.items()}
    for each in ends.values():
        if each is not ends["client"]:
            wait_reaches(ends["client"], each.v4, each.v6)
        routed.filter(each)
    return ends


def admit(lab: Lab, server: Endpoint) -> Rule:
    rule = lab.frontend.run(
        lambda intent: intent.rules.add(f"of-{server.name}", Direction.INGRESS, protocol=Protocol.TCP)
    )
    in_force(lab, rule, server.host.name)
    return rule


@pytest.mark.parametrize("place", ["near", "far", "routed-near", "routed-far"])
def test_tc_carries_a_stream_until_its_rule_is_removed(
    lab: Lab, ends: dict[str, Endpoint], place: str, family: int
) -> None:
    client, server = ends["client"], ends[place]
    rule = admit(lab, server)
    for host in lab.hosts.values():
        host.switch.appctl("revalidator/purge")

    with connected(client, server, family) as connection:
        send_stream(client, server, family)
        for end in (client, server):
            counted = count_bytes(dump := end.host.switch.appctl("dpctl/dump-flows", "-m"))
            print(end.host.name, counted)
            assert counted.in_tc > 0.95 * max(counted.total, STREAM_BYTES), dump
        assert connection.carries()
        removed(lab, rule, server.host.name)
        assert not connection.carries()


def send_stream(client: Endpoint, server: Endpoint, family: int) -> None:
    stream = TcpStream(client.namespace, server.namespace, address_of(server, family)).start()
    assert stream.wait_received(STREAM_BYTES)
    assert stream.stop().whole


def test_the_doctor_reports_the_share_and_a_missing_option(lab: Lab, ends: dict[str, Endpoint]) -> None:
    def examined() -> tuple[int, list[str]]:
        host.switch.appctl("revalidator/purge")
        send_stream(ends["client"], ends["far"], 4)
        report = doctor(lab, "datapath")
        print(detail := report["checks"][0]["detail"])
        return int(re.findall(r"(\d+) % of", detail)[0]), [each["code"] for each in report["findings"]]

    host = lab.host("h1")
    admit(lab, ends["far"])
    percent, codes = examined()
    assert (percent >= 95, codes) == (True, [])

    host.kill_agent()
    host.start_agent(offload=False)
    lab.wait_ready("h1")
    wait_until(lambda: not lab.differences(), "the flows are in force")
    percent, codes = examined()
    assert (percent < 50, codes[0]) == (True, "offload-unprepared")
