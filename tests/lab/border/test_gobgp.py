"""One host, and a neighbour that speaks BGP byte by byte. `scripts/speakers` tries other GoBGPs."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from tests.contract.bgp_speaker import speaker_on
from tests.lab.border.conftest import eventually, wait_prints
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do, plait

from plait.lab.lab import Lab

MACS = [f"02:aa:00:00:00:0{number}" for number in range(5)]


@pytest.fixture(scope="module")
def alone() -> Iterator[Lab]:
    # No cluster, because no packet is sent.
    with Lab.up(lab_name(), hosts=2, rack=True) as lab:
        lab.start_agents(bgp_max_routes=3)
        do(
            lab,
            "network create web --vni 100",
            "network share web --target 4200000001:7 --target 192.0.2.1:8",
        )
        do(lab, f"bgp add {lab.host('h2').address} --as 65000")
        yield lab


def test_gobgp_imports_only_shared_targets_and_the_limit_ends_no_session(alone: Lab) -> None:
    host = alone.host("h1")
    with closing(speaker_on(alone.host("h2"), host, 100)) as speaker:
        speaker.announce(MACS[0], vni=200, target="65000:200")
        speaker.announce(MACS[1], target="65000:1100")
        speaker.announce(MACS[2], target="4200000001:7")
        speaker.announce(MACS[3], target="192.0.2.1:8")
        for mac in MACS[2:4]:
            wait_prints(alone, "network foreign web", mac)
        api = f"unix://{host.agent_socket.with_suffix('.bgp')}/api"
        table = host.run("gobgp", "--target", api, "global", "rib", "-a", "evpn")
        assert [mac for mac in MACS if mac in table] == MACS[2:4]
        listed = {row["mac"]: row["refused"] for row in host.ask("bgp_routes")}
        assert listed[MACS[0]] is None
        assert listed[MACS[1]].startswith("its route target is 65000:1100")

        do(alone, "network create later --vni 200", "network share later --target *:200")
        wait_prints(alone, "network foreign later", MACS[0])
        speaker.announce(MACS[4], target="4200000001:7")
        wait_prints(alone, "status", "more than 3 routes")
        assert MACS[4] not in plait(alone, "network foreign web")[1]
        do(alone, "network unshare later")
        wait_prints(alone, "network foreign web", MACS[4])
        wait_prints(alone, "status", "all is well")
        listening = [line.split()[3] for line in host.run("ss", "-Hltnp").splitlines() if "gobgpd" in line]
        assert listening == [f"{host.address}:179"]

        speaker.notify(6, 2)
        wait_prints(alone, "status", "(it sent notification 6/2, administrative shutdown)")


@pytest.mark.slow
def test_each_rejected_route_is_reported_until_it_is_corrected(alone: Lab) -> None:
    host, target = alone.host("h1"), "4200000001:7"
    cases: dict[str, dict[str, Any]] = {
        "its AS path has this cluster's AS 65000": {"as_path": (65009, 65000), "next_hop": "192.0.2.71"},
        "its originator has this host's BGP identifier": {
            "originator": host.address,
            "next_hop": "192.0.2.72",
        },
        "its next hop is this host's own address": {"next_hop": host.address},
        "224.0.0.5 is not a unicast address": {"next_hop": "224.0.0.5"},
    }
    do(alone, "subnet create 10.1.0.0/24 --network web")
    alone.endpoint("one", network="web", host="h1")
    with closing(speaker_on(alone.host("h2"), host, 100, hold_s=9)) as speaker:
        speaker.keep_alive()
        for mac, attributes in zip(MACS, cases.values(), strict=False):
            speaker.announce(mac, target=target, **attributes)
        for mac, reason in zip(MACS, cases, strict=False):
            for command in ("status", "why one 10.1.0.77"):
                wait_prints(alone, command, reason)
            assert [reason in row["refused"] for row in host.ask("bgp_routes") if row["mac"] == mac] == [True]
        assert [(row["accepted"], row["refused"]) for row in host.ask("bgp_neighbours")] == [(0, 4)]
        for mac in MACS[1:4]:
            speaker.announce(mac, target=target)
        speaker.announce(MACS[0], target="65000:9", vni=9)  # Now it is another network's.
        wait_prints(alone, "status", "all is well")


def test_a_wrong_as_is_recognized(alone: Lab) -> None:
    do(alone, f"bgp add {alone.host('h2').address} --as 65007")

    def is_reported() -> bool:
        with closing(speaker_on(alone.host("h2"), alone.host("h1"), 100)):
            return "bgp-wrong-as" in plait(alone, "status -o json")[1]

    eventually(is_reported, "the AS is reported")
