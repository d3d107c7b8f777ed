"""The systemd units are such that systemd takes."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from plait.cluster.etcd import etcd
from plait.cluster.files import Files

PACKAGING = Path(__file__).parents[3] / "packaging"
UNIT = PACKAGING / "plait-agent.service"


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
def test_systemd_finds_nothing_wrong_with_the_units(tmp_path: Path) -> None:
    units = [tmp_path / each.name for each in PACKAGING.glob("plait-*.*")]
    assert len(units) == 7
    for unit in units:
        # The command is replaced because systemd insists on its being installed.
        text = (PACKAGING / unit.name).read_text()
        unit.write_text(text.replace("/usr/bin/plait", "/bin/true"))
    verified = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", *units], capture_output=True, text=True, check=False
    )
    assert (verified.returncode, verified.stdout + verified.stderr) == (0, "")


def test_a_stop_or_restart_of_the_agent_stops_nothing_else() -> None:
    unit = UNIT.read_text()
    assert "Requires=" not in unit
    assert "BindsTo=" not in unit
    assert "PartOf=" not in unit


def test_docker_finds_the_agent_when_the_host_starts_and_when_it_stops() -> None:
    (before,) = (line for line in UNIT.read_text().splitlines() if line.startswith("Before="))
    assert "docker.service" in before.removeprefix("Before=").split()


def test_a_stop_leaves_the_resolver_and_what_it_is_spoken_to_by() -> None:
    lines = UNIT.read_text().splitlines()
    assert "KillMode=process" in lines
    assert "RuntimeDirectoryPreserve=yes" in lines


def test_the_agent_may_send_the_switch_the_beginnings_of_connections() -> None:
    """Without a packet socket it does so in vain, and the connection tracker never knows them."""
    lines = UNIT.read_text().splitlines()
    assert any(line.startswith("CapabilityBoundingSet=") and "CAP_NET_RAW" in line for line in lines)
    assert any(line.startswith("RestrictAddressFamilies=") and "AF_PACKET" in line for line in lines)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
@pytest.mark.parametrize("store", ["plait-etcd.service", "etcd.service"])
@pytest.mark.ci
def test_the_units_and_drop_ins_wait_for_the_address_and_have_no_cycle(tmp_path: Path, store: str) -> None:
    (tmp_path / "plait-etcd.service").write_text(etcd.own_unit(Files()))
    drop_ins = {"etcd": etcd.drop_in(Files()), "ovs-vswitchd": (PACKAGING / "ovs-vswitchd.conf").read_text()}
    for name, text in drop_ins.items():
        if not Path(f"/lib/systemd/system/{name}.service").exists():
            pytest.skip(f"needs Debian's {name}.service")
        (tmp_path / f"{name}.service.d").mkdir()
        (tmp_path / f"{name}.service.d/plait.conf").write_text(text)
    for unit in PACKAGING.glob("plait-*.*"):
        (tmp_path / unit.name).write_text(unit.read_text().replace("/usr/bin/plait", "/bin/true"))
    wanted = f"{store} plait-agent.service plait-manager.service docker.service"
    (tmp_path / "boot.target").write_text(f"[Unit]\nWants={wanted}\n")

    def verify(level: str, *units: str) -> str:
        environment = {**os.environ, "SYSTEMD_UNIT_PATH": f"{tmp_path}:", "SYSTEMD_LOG_LEVEL": level}
        command = ["systemd-analyze", "verify", "--man=no", *units]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        return done.stdout + done.stderr

    assert verify("info", "boot.target", store, "ovs-vswitchd.service") == ""
    loaded = verify("debug", store)
    for setting in (
        "After: network-online.target",
        "Before: plait-agent.service",
        "Restart: always",
        "Type: exec",
    ):
        assert re.search(rf"^\s+{setting}", loaded, re.MULTILINE), setting


def test_no_unit_waits_for_an_etcd_that_waits_for_other_machines() -> None:
    for unit in PACKAGING.glob("plait-*.*"):
        assert not re.search("^After=.*etcd", unit.read_text(), re.MULTILINE), unit


@pytest.mark.parametrize(
    ("version", "uptime_s", "waits_s"),
    [("3.1.0", 3, 7), ("3.1.0", 10, 0), ("3.1.0", 305, 0), ("3.5.0", 3, 0)],
)
def test_only_open_vswitch_3_1_0_waits_for_ten_seconds_of_uptime(
    tmp_path: Path, version: str, uptime_s: int, waits_s: int
) -> None:
    uptime = tmp_path / "uptime"
    uptime.write_text(f"{uptime_s}.80 1.00\n")
    programs = {
        "ovs-vswitchd": f"echo 'ovs-vswitchd (Open vSwitch) {version}'",
        "sleep": f"echo $(($(cut -d. -f1 {uptime}) + 1)).80 1.00 >{uptime}",
    }
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    command = (PACKAGING / "ovs-vswitchd.conf").read_text().partition("ExecStartPre=-")[2]
    command = command.replace("$$", "$").replace("/proc/uptime", str(uptime))
    subprocess.run(command, shell=True, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=True)
    assert uptime.read_text().startswith(f"{uptime_s + waits_s}.")


def test_the_package_is_built_for_each_python_that_the_project_supports() -> None:
    root = PACKAGING.parent
    supported = re.findall(r"Python :: 3\.(\d+)", (root / "pyproject.toml").read_text())
    assert f'pythons="{" ".join(f"3.{each}" for each in supported)}"' in (root / "scripts/deb").read_text()
    assert f"python3 (<< 3.{int(supported[-1]) + 1})" in (PACKAGING / "deb/control").read_text()
