"""Clusters that are well pass."""

from itertools import product
from typing import Any

import pytest
from tests.lab.conftest import lab_name
from tests.lab.connectivity.conftest import checks, conducted, lead_outside, plait
from tests.lab.outside.ways import exit_of, external

from plait.lab.lab import Lab


def test_all_checks_pass_in_both_families_and_nothing_is_left() -> None:
    across, alone = [("h1", "h2"), ("h2", "h1")], [("h1", "h1"), ("h2", "h2")]
    pairs = {
        **dict.fromkeys(("network", "large", "service", "in"), across),
        **dict.fromkeys(("router", "groups"), across + alone),
        **dict.fromkeys(("dhcp", "names", "out"), alone),
    }
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents()
        lead_outside(lab)
        answer = conducted(lab)
    assert (answer["findings"], answer["notes"]) == ([], [])
    assert checks(answer, "passed") == {
        (check, *pair, family) for check, of in pairs.items() for pair, family in product(of, (4, 6))
    }
    # Two published ports and one floating address, in each family.
    assert sum(each["check"] == "in" for each in answer["checks"]) == 6


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ({"encryption": True}, {}),
        ({"v6_underlay": True, "underlay_mtu_bytes": 9000}, {}),
        ({"fast_path": False}, {"reach": "gossip"}),
    ],
    ids=["encrypted", "jumbo-ipv6", "gossip-without-fast-path"],
)
def test_other_clusters_pass_with_each_transport(settings: dict[str, Any], options: dict[str, Any]) -> None:
    with Lab.up(lab_name(), hosts=2, **settings) as lab:
        lab.start_agents(**options)
        for transport in ("vxlan", "geneve", "gre"):
            answer = conducted(lab, "--transport", transport)
            assert (answer["findings"], len(checks(answer, "passed"))) == ([], 36), transport


@pytest.mark.slow
def test_ways_out_are_tested_as_the_cluster_has_them() -> None:
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents(dns=False)
        internet = external(lab)
        code, out = plait(lab, "connectivity-test")
        assert code == 0
        assert "egress and ingress are skipped: no router has an external gateway" in out
        assert "h1, h2 skipped names: the option dns or host_services is off" in out

        plait(lab, "router", "create", "edge")
        assert plait(lab, "router", "set-gateway", "edge", internet.name, "--via-host", "h2")[0] == 0
        (note,) = conducted(lab)["notes"]
        assert "would claim addresses there, and keep them" in note
        assert exit_of(lab, "h1", internet) is None

        answer = conducted(lab, "--external", internet.name)
        assert answer["findings"] == []
        assert answer["notes"] == ["published ports are skipped: routers there use no addresses of hosts"]
        assert {each[:3] for each in checks(answer, "passed") if each[0] in ("in", "out")} == {
            ("out", "h1", "h1"),
            ("out", "h2", "h2"),
            ("in", "h1", "h1"),
            ("in", "h2", "h1"),
        }
        assert not [each for each in conducted(lab, "--inside-only")["checks"] if each["check"] == "out"]

        plait(lab, "router", "delete", "edge")
        answer = conducted(lab, "--external", internet.name)
        assert (answer["findings"], sum(each["check"] == "in" for each in answer["checks"])) == ([], 6)
