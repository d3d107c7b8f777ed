"""One host, and a neighbour that speaks BGP byte by byte. `scripts/speakers` tries other GoBGPs."""

from collections.abc import Iterator
from contextlib import closing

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


def test_a_wrong_as_is_recognized(alone: Lab) -> None:
    do(alone, f"bgp add {alone.host('h2').address} --as 65007")

    def is_reported() -> bool:
        with closing(speaker_on(alone.host("h2"), alone.host("h1"), 100)):
            return "bgp-wrong-as" in plait(alone, "status -o json")[1]

    eventually(is_reported, "the AS is reported")
