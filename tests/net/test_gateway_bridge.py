"""The package and the relay meet the containers that version 0.5.0 has kept on Docker's gateway bridge."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.privileges import skip_unless_privileged

PREINST = Path(__file__).parents[2] / "packaging/deb/preinst"
GUARDED, CHOSEN = 0x706C0001, 0x706C0002

# `container NAME NUMBER GROUP [bound]`: its port on the bridge is NAME, and Plait's device pNAME.
HOST = """
mount -t tmpfs none /run
[ ! -d /etc/plait ] || mount -t tmpfs none /etc/plait
ip link add docker_gwbridge up type bridge
container() {
    ip netns add $1
    ip link add $1 up master docker_gwbridge type veth peer eth1 netns $1
    ip link add p$1 up group $3 type veth peer eth0 netns $1
    [ -z "$4" ] || ip link set $1 alias "plait: bound to 02:42:ac:12:00:0$2 172.18.0.$2"
}
container task 2 0
container chosen 3 {CHOSEN}
container both 4 {GUARDED} bound
ip link add pboth2 group {CHOSEN} type veth peer eth2 netns both
""".replace("{CHOSEN}", str(CHOSEN)).replace("{GUARDED}", str(GUARDED))
EARLIER = f"container web 5 {GUARDED} bound\ncontainer db 6 {GUARDED} bound\n"
DOCKER = """#!/bin/sh
case $1 in
network) printf '%s\\n' '02:42:ac:12:00:02 id-task' '02:42:ac:12:00:05 id-web' '02:42:ac:12:00:06 id-db' ;;
inspect) echo "/${4#id-}" ;;
esac
"""


def on_host(script: str, folder: Path, docker: str = DOCKER) -> subprocess.CompletedProcess[str]:
    skip_unless_privileged()
    (folder / "docker").write_text(docker)
    (folder / "docker").chmod(0o755)
    script = f"PATH={folder}:$PATH:/usr/sbin:/sbin\n{HOST}{script}"
    command = "unshare", "--net", "--mount", "sh", "-ec", script
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_package_refuses_the_upgrade_and_names_each_container(tmp_path: Path) -> None:
    done = on_host(f"{EARLIER}sh {PREINST} upgrade 0.5.0", tmp_path)
    commands = sorted(line.strip() for line in done.stderr.splitlines()[2:])
    assert (done.returncode, commands) == (1, ["docker restart db", "docker restart web"])


def test_the_package_refuses_the_upgrade_while_docker_is_down(tmp_path: Path) -> None:
    done = on_host(f"{EARLIER}sh {PREINST} upgrade 0.5.0", tmp_path, docker="#!/bin/sh\nexit 1\n")
    assert (done.returncode, done.stderr.count("systemctl start docker")) == (1, 2)


@pytest.mark.parametrize(
    "script",
    [
        f"sh {PREINST} upgrade 0.5.0",
        f"ip link delete docker_gwbridge; sh {PREINST} upgrade 0.5.0",
        f"{EARLIER}sh {PREINST} install",
    ],
    ids=["other users of the bridge", "no bridge", "first installation"],
)
def test_the_package_is_installed_without_such_a_container(tmp_path: Path, script: str) -> None:
    done = on_host(script, tmp_path)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("installed", "is_refused"),
    [("0.1.0", True), ("0.4.0+20261201.120000", True), ("0.5.0~20261224.120000", False), ("0.10.0", False)],
)
def test_the_package_replaces_no_version_before_0_5(tmp_path: Path, installed: str, is_refused: bool) -> None:
    done = on_host(f"sh {PREINST} upgrade {installed}", tmp_path)
    assert (done.returncode, done.stderr.count("\n")) == (is_refused, is_refused)
    assert (f"Plait {installed}: first upgrade all hosts to 0.5.0" in done.stderr) == is_refused


def test_the_relay_detaches_only_those_containers_and_removes_their_rules(tmp_path: Path) -> None:
    if not shutil.which("nft", path="/usr/sbin:/sbin:/usr/bin"):
        pytest.skip("nft is missing")
    script = f"""{EARLIER}
        container replaced 7 {GUARDED}
        ip link delete pdb
        nft add table inet plait-relay
        {sys.executable} -c 'from plait.migrations.gateway_bridge import remove_guard; remove_guard()'
        nft list tables >&2
        ip -json link show type veth
    """
    done = on_host(script, tmp_path)
    assert (done.returncode, done.stderr) == (0, "")
    down = {link["ifname"] for link in json.loads(done.stdout) if "UP" not in link["flags"]}
    assert down - {"pboth2"} == {"web", "db", "replaced"}
