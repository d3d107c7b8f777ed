"""`make test` and the rest of CI run each test once, and a machine without labs is told the remedy."""

import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from plait.lab.errors import missing_privileges

ROOT = Path(__file__).parents[3]
FILES = {
    "pytest.ini": "",
    "tests/unit/test_rootless.py": """
import pytest
@pytest.fixture
def ovs(): ...
def test_cheap(): ...
def test_with_a_switch(ovs): ...
def test_with_a_program(): pytest.skip("nft is missing")
@pytest.mark.ci
def test_costly(): ...
@pytest.mark.slow
def test_slow(): ...
""",
    "tests/lab/test_essentials.py": "def test_short_lab(): ...",
    "tests/lab/test_other.py": "def test_other_lab(): ...",
}
FIRST = {"cheap", "short_lab"}
REST = {"with_a_switch", "costly", "other_lab"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "expected"),
    [("", FIRST), ("--rest", REST), ("tests", FIRST | REST), ("--slow", FIRST | REST | {"slow"})],
)
def test_each_test_is_in_one_tier(tmp_path, options, expected):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    plugins = "-p tests.support.tiers -p tests.support.first_tier -p xdist.plugin"
    command = [sys.executable, "-m", "pytest", "-rp", "-n1", *plugins.split(), *options.split()]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.check_output(command, cwd=tmp_path, env=env, text=True)
    assert set(re.findall(r"PASSED .*::test_(\w+)", output)) == expected
    assert ("Skipped (1): nft is missing" in output) == ("'make ci' runs them" in output) == (not options)


def pretend(folder, monkeypatch, **programs):
    """Put scripts with these names and bodies first in PATH."""
    for name, body in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{body}\n")
        (folder / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("programs", "remedy"),
    [
        ({"uname": "echo Darwin"}, "this is Darwin: use Debian 12"),
        ({"id": "echo 1000", "sudo": "exit 1"}, "has no sudo: run this again after 'su'"),
        ({"id": "echo 0", "unshare": "exit 1"}, "start this container with --privileged"),
        ({"id": "echo 0", "unshare": "exit 0"}, "this system is ubuntu: use Debian 12"),
    ],
)
def test_the_setup_of_labs_refuses_in_one_line_before_it_installs(tmp_path, monkeypatch, programs, remedy):
    pretend(tmp_path, monkeypatch, **programs, **{"apt-get": "echo installing; exit 1"})
    (tmp_path / "os-release").write_text('ID="ubuntu"\nID_LIKE=debian\n')
    monkeypatch.setenv("OS_RELEASE", str(tmp_path / "os-release"))
    (tmp_path / "scripts").symlink_to(ROOT / "scripts")
    command = [tmp_path / "scripts/setup", "lab", "docker", "absent:absent"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    (line,) = (done.stdout + done.stderr).splitlines()
    assert (done.returncode, remedy in line) == (1, True), line


@pytest.mark.parametrize(
    ("demo", "system", "compose", "docker_ce", "ending"),
    [
        ("swarm", "ID=ubuntu", "", "", " absent"),
        ("compose", "ID=ubuntu", "5.5.1", "", " absent"),
        ("compose", "ID=kali", "v2.24.4", "", " absent"),
        ("compose", "ID=debian", "", "", " absent"),
        ("compose", "ID=ubuntu", "2.9.0", "", " absent docker-compose-v2"),
        ("compose", 'ID=linuxmint\nID_LIKE="ubuntu debian"', "", "", " absent docker-compose-v2"),
        ("compose", "ID=ubuntu", "", "installed", " absent docker-compose-plugin"),
        ("compose", "ID=kali", "", "", "as a plugin of Docker for all users, then run this again"),
    ],
)
def test_the_setup_of_a_demo_keeps_an_installed_docker_and_first_says_what_is_missing(
    tmp_path, monkeypatch, demo, system, compose, docker_ce, ending
):
    programs = {"docker-compose": "echo 1.29.2", "dpkg-query": f"echo {docker_ce}", "apt-get": "exit 1"}
    # This sudo lets the script change nothing.
    programs |= {"id": "echo 1000", "sudo": 'case $1 in docker*) "$@" ;; esac'}
    pretend(tmp_path, monkeypatch, docker=f"echo {compose}", dockerd="", busybox="", **programs)
    (tmp_path / "os-release").write_text(f"{system}\n")
    monkeypatch.setenv("OS_RELEASE", str(tmp_path / "os-release"))
    (tmp_path / "scripts").symlink_to(ROOT / "scripts")
    (sets,) = re.findall(rf"(?m)^{demo} +\|(.*)\|", (ROOT / "scripts/demo").read_text())
    command = [tmp_path / "scripts/setup", *sets.split(), "absent:absent"]
    first, *_ = subprocess.run(command, capture_output=True, text=True, check=False).stderr.splitlines()
    assert first.endswith(ending)


@pytest.mark.parametrize(
    ("script", "name"),
    [("setup plait", ".venv"), ("openstack", ".venv-openstack")],
    ids=["plait", "openstack"],
)
def test_the_setup_leaves_a_linked_environment_of_another_checkout_alone(tmp_path, script, name):
    # The other environment's path ends with this one's.
    checkout = tmp_path / "plait"
    other = Path(f"{tmp_path}/copy{checkout}/{name}")
    venv.create(other, symlinks=True)
    before = sorted(other.rglob("*"))
    shutil.copytree(ROOT / "scripts", checkout / "scripts")
    for each in ("pyproject.toml", "kubernetes", "openstack", *(lock.name for lock in ROOT.glob("*.lock"))):
        (checkout / each).symlink_to(ROOT / each)
    (checkout / name).symlink_to(other)
    if name != ".venv":
        (checkout / ".venv").symlink_to(sys.prefix)
        (checkout / "scripts/setup").write_text("#!/bin/sh\n")
    program, *sets = script.split()
    done = subprocess.run(
        [checkout / "scripts" / program, *sets], capture_output=True, text=True, check=False
    )
    assert sorted(other.rglob("*")) == before
    assert (done.returncode, f"{name} is a link to {other}, " in done.stderr) == (1, True), done.stderr


@pytest.mark.parametrize(("status", "start"), [(0, "sudo rm "), (1, "rm ")])
def test_make_clean_uses_sudo_only_if_the_user_has_it(tmp_path, monkeypatch, status, start):
    pretend(tmp_path, monkeypatch, id="echo 1000", sudo=f"exit {status}")
    command = ["make", "--dry-run", "--no-print-directory", "clean"]
    assert subprocess.check_output(command, cwd=ROOT, text=True).lstrip().startswith(start)


@pytest.mark.parametrize(("status", "is_refused"), [(0, False), (1, True)])
def test_a_lab_asks_root_for_a_namespace(tmp_path, monkeypatch, status, is_refused):
    pretend(tmp_path, monkeypatch, unshare=f"exit {status}")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert ("--privileged" in missing_privileges.__wrapped__()) == is_refused
