"""The main way through `plait doctor`, on one lab; test_mistakes.py has all prepared mistakes."""

from tests.lab.doctor import mistakes
from tests.lab.doctor.conftest import doctor, healthy, run_doctor


def test_the_doctor_finds_nothing_then_four_mistakes_and_fixes_the_safe_one() -> None:
    with healthy() as lab:
        well = run_doctor(lab)
        assert (well.returncode, well.stdout.splitlines()[-1]) == (0, "all is well"), well.stdout
        assert "ok: tunnels (1 other host probed in both directions)" in well.stdout

        mistakes.a_port_outlived_its_device(lab)
        mistakes.the_flow_cache_is_tiny(lab)
        mistakes.drop_between_hosts(lab, "iifname h1 udp dport 7948")
        mistakes.drop_between_hosts(lab, "iifname h2 ip length > 1321")
        report = doctor(lab, "--fix")
        assert [each["check"] for each in report["fixed"]] == ["leftovers"]
        assert [each["problem"] for each in report["findings"]] == [
            "the datapath caches at most 100 flows, and all other packets pass the tables",
            "vxlan tunnels at UDP port 7948 are dropped on the path to h2",
            "packets of more than 1321 bytes are lost on the path from h2",
        ]
        assert "gone0" not in lab.host("h1").switch.vsctl("show")
