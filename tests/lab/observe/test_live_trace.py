"""`plait trace --live` follows a real packet through real switches."""

import json
import re
import socket

import pytest
from tests.lab.observe.conftest import Ends, plait
from tests.support.traffic.datagrams import UdpEcho

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4

TO_SERVICE = """\
answered: web-1 to sql

  packet  tcp 10.1.0.2:PORT -> 10.2.0.2:15432
  h1      received from web-1
  h1      translated: tcp 10.1.0.2:PORT -> 10.2.0.3:5432
  h1      allowed: egress default of group 'web'
  h1      routed by router 'edge'
  h1      sent by tunnel to h2
  h2      received from h1
  h2      allowed: ingress rule 'sql' of group 'db'
  h2      delivered to db-1

  answer  tcp 10.2.0.3:5432 -> 10.1.0.2:PORT
  h2      received from db-1
  h2      allowed: ingress rule 'sql' of group 'db'
  h2      routed by router 'edge'
  h2      sent by tunnel to h1
  h1      received from h2
  h1      allowed: egress default of group 'web'
  h1      translated: tcp 10.2.0.2:15432 -> 10.1.0.2:PORT
  h1      delivered to web-1
"""


def trace(lab: Lab, line: str) -> tuple[int, str]:
    code, out = plait(lab, f"trace --live --socket {lab.host('h1').agent_socket} {line}")
    return code, re.sub(r":6[1-5]\d{3}\b", ":PORT", out)


def test_a_packet_to_a_service_and_its_answer_are_followed(lab: Lab, ends: Ends) -> None:
    with netns.inside(ends["db-1"].namespace, lambda: socket.create_server(("", 5432))):
        code, out = trace(lab, "web-1 sql --tcp 15432")
    assert (code, out) == (0, TO_SERVICE)


@pytest.mark.parametrize(
    ("line", "code", "outcome", "last"),
    [
        ("web-1 fd00:2::3", 0, "answered", "h2 delivered"),
        ("web-1 10.1.0.1", 0, "answered", "h1 answered"),
        (f"web-1 {FAR_V4}", 0, "answered", "h1 left"),
        ("free-1 free-2 --udp 5002", 0, "answered", "h2 delivered"),
        ("free-1 free-2 --udp 9", 4, "refused", "h2 delivered"),
        (f"free-1 {FAR_V4} --tcp 9", 4, "refused", "h1 left"),
        ("web-1 db-1 --udp 69", 4, "dropped", "h2 rule"),
        ("free-1 free-2 --size 1500", 4, "dropped", "h1 too_big"),
        ("free-1 10.1.0.77", 4, "not sent", ""),
    ],
)
def test_the_outcome_is_that_of_the_real_packet(
    lab: Lab, ends: Ends, line: str, code: int, outcome: str, last: str
) -> None:
    with UdpEcho(ends["free-2"].namespace, ends["free-2"].v4):
        got, out = trace(lab, f"{line} -o json")
    live = json.loads(out)["live"]
    step = "".join(f"{each['host']} {each['reason']}" for each in live["there"][-1:])
    assert (got, live["outcome"], step) == (code, outcome, last)
    assert len({each["protocol"] for each in live["back"]}) <= 1, "one answer is followed"


@pytest.mark.slow
def test_a_packet_that_the_underlay_loses_is_found_where_the_store_sees_no_fault(
    lab: Lab, ends: Ends
) -> None:
    switch = lab.host("h2").switch
    if lab.host("h2").ask("status")["fast_path"]["state"] != "on":
        pytest.skip("tunnels of the kernel's datapath pass no bridge that could drop them")
    switch.ofctl("add-flow", "br-mesh", "priority=9,udp,actions=drop")
    try:
        switch.appctl("revalidator/purge")
        code, out = trace(lab, "free-1 free-2")
    finally:
        switch.ofctl("del-flows", "br-mesh", "udp")
        switch.appctl("revalidator/purge")
    assert code == 4
    assert out.splitlines()[:3] == [
        "lost: free-1 to free-2",
        "  because h1 sent it to h2, which did not report it",
        "  note: by the store alone it would be delivered",
    ]
