"""`export`, `diff` and `apply` work after every command that changes a project with running containers.

The store is that of a real cluster with a moved Compose project: see `tests/releases/record_host.py`.
"""

import shlex
import shutil
from collections.abc import Callable
from pathlib import Path

import click
import pytest
from docgen.commands import commands
from tests.releases.inputs import write_files
from tests.releases.running import restore_store
from tests.unit.cli import conftest
from tests.unit.cli.conftest import Cli

from plait.api.resources import RESOURCES
from plait.cli.main import cli

plait = conftest.plait

RELEASE = Path(__file__).parents[2] / "releases/b61fbb31"
BACK, OF_ENGINE = "10.142.60", "docker-f2581894"
"""The addresses of the network shop_back, and the router that its engine has created."""

FILES = {
    "pair.yaml": "connections: [{connect: [visitor, shop/db]}]\n"
    "expect: [{from: [visitor], reaches: ['shop/db:80']}]",
    "device.yaml": f"devices: {{ana: {{network: shop_back, hosts: [h1], public-key: '{'A' * 42}E='}}}}",
}
STORIES = {
    "pairs": """
        connect visitor shop/db
        disconnect shop/web shop/worker
        connect servers vpn
        group create clients --container shop/api --container visitor --egress deny
        connect clients shop/web
        port create vm --network shop_back --host h1
        connect vm shop/api
        group set clients --container shop/web
        disconnect visitor shop/db
        disconnect visitor shop/db --forget
        apply -f pair.yaml
        apply -f pair.yaml
        port delete container:shop-web-1
    """,
    "groups": """
        group create admins
        group member add admins shop/web visitor
        addresses create office 192.0.2.0/25
        addresses add office 198.51.100.0/24
        addresses set office --title Office
        rule add admins --name ssh --port 22/tcp --addresses office
        rule add servers --name admins --group admins
        rule add admins --name api --egress --domain api.example.com --port 443
        addresses remove office 198.51.100.0/24
        rule remove admins ssh
        addresses delete office
        port set shop/api --group admins
        group member remove servers shop/db
        group member remove admins shop/web visitor shop/api
        rule remove servers admins
        group delete admins
    """,
    "ports": f"""
        port set visitor --title Visitor --alias guest --address-pair {BACK}.99 --multicast 239.1.1.1
        port set shop/web --disabled
        port set vpn --no-port-security --no-address-pairs
        port address add visitor {BACK}.200
        port create tagged --network shop_front --parent visitor --vlan 7
        qos set port shop/web --egress 10mbit
        qos set network shop_back --ingress 5mbit
        metadata set visitor --instance 7d2f6c1e-0b7a-4c55-9f2e-3a1d5b8c9e01
        metadata unset visitor
        qos unset port shop/web
        qos unset network shop_back
        port address remove visitor {BACK}.200
        port delete tagged
    """,
    "topology": f"""
        network set shop_back --mtu 1300 --title Back
        network share shop_back --target 65000:100
        network unshare shop_back
        subnet set f2581894ef3e4025 --dns 192.0.2.53
        subnet create 10.5.0.0/24 --network shop_back --name more
        network create office --subnet 10.3.0.0/24
        router create edge
        router interface add edge --network office
        router peer add edge {OF_ENGINE}
        router peer add {OF_ENGINE} edge
        router route add {OF_ENGINE} 10.8.0.0/24 --next-hop {BACK}.3
        router set {OF_ENGINE} --title Engine
        router route remove {OF_ENGINE} 10.8.0.0/24
        router peer remove {OF_ENGINE} edge
        router interface remove {OF_ENGINE} {BACK}.0/24
        router delete edge --force
        subnet delete more
        network delete office --force
    """,
    "ingress": f"""
        publish shop/db 15432:5432 --name sql
        unpublish sql
        host-uplink reserve --port 2222
        host-uplink set shop_front --metadata
        host-uplink disable shop_front
        host-uplink enable shop_front
        network create wan --physical out --subnet 203.0.113.0/24
        router unset-gateway {OF_ENGINE}
        router set-gateway {OF_ENGINE} wan --via-host h1
        qos set router {OF_ENGINE} --egress 20mbit
        qos unset router {OF_ENGINE}
        floating create --network wan --name front --port visitor
        qos set floating front --ingress 5mbit
        floating release front
        floating assign front shop/db
        qos unset floating front
        floating delete front
        floating create --network wan --name front
        publish visitor 2222:22 --address front
        unpublish 2222
    """,
    "services": f"""
        service create sql --network shop_back --port 5432
        backend add sql shop/db {BACK}.201
        backend add api visitor
        backend set api shop/api --weight 3
        backend drain api shop/api
        backend undrain api shop/api
        service set api --alias orders
        publish --service sql 15432:5432
        http create admin.example.com --service api
        http set admin.example.com --allow 192.0.2.0/24
        http delete admin.example.com
        backend remove api visitor
        service delete sql --force
    """,
    "applications": """
        application create shop
        application place shop db h1
        application place shop migrate h1 h2 --mode job
        application forget shop db
        application delete shop
        application create blog
        application end blog
    """,
    "features": """
        mirror create watch --port shop/web --to vpn
        mirror create collect --network shop_back --to visitor
        mirror set watch --port shop/db --to vpn
        mirror delete watch collect
        apply -f device.yaml
        connect ana shop/db
        device set ana --group servers
        device delete ana
        group create clients --container shop/api
        function create firewall --member visitor:shop-web-1
        function set firewall --probe 1s
        chain create inspect --from clients --to servers --through firewall
        chain set inspect --port 443
        chain delete inspect
        function delete firewall
        host create h3
        host set h1 --label rack=1
        host delete h3
    """,
}
"""The commands of a story run in this order, on one store."""

CHANGE_NO_PROJECT = (
    *("api token", "cluster", "controller", "gossip keys", "host add", "host rotate-key", "store", "proxy"),
    *("agent", "bundle", "cni", "completion", "config", "doctor", "forward", "lab", "logs", "metrics"),
    "podman",
    *("docker swarm", "docker mounts"),
    *("docker override", "docker plugin", "docker relay", "docker setup", "schema", "validate", "qos show"),
    *("host confine", "bgp", "notify", "problem", "maintenance"),
)
NEED_AN_AGENT = (
    *("connectivity-test", "trace --live", "device add"),
    *("docker adopt", "docker move", "docker deploy", "port plug", "port unplug", "http release"),
)
"""The first two leave nothing behind. A file adds the device, and the store has moved and plugged ports.
Only agents hold names for stopped containers, and no file has those."""


def lines_of(story: str) -> list[str]:
    return [line.strip() for line in STORIES[story].strip().splitlines()]


def test_the_stories_have_every_command_that_may_change_a_project() -> None:
    of_api = {each.command for each in RESOURCES}
    local = {path for path, each in commands("", cli) if not isinstance(each, click.Group)} - of_api
    changing = local | {each.command for each in RESOURCES if not each.is_safe}
    told = [line for story in STORIES for line in lines_of(story)]
    untold = {each for each in changing if not any(f"{line} ".startswith(f"{each} ") for line in told)}
    excused = tuple(f"{each} " for each in (*CHANGE_NO_PROJECT, *NEED_AN_AGENT))
    assert {each for each in untold if not f"{each} ".startswith(excused)} == set()


def succeeds(plait: Cli, *words: str) -> str:
    answer = plait(*words)
    assert answer.code == 0, f"plait {' '.join(words)}: {answer.out}{answer.err}"
    return answer.out


def export_diff_and_apply(plait: Cli, export: Path) -> None:
    """Even with pruning, an export changes nothing, and a file that adds to it changes nothing else."""
    export.write_text(succeeds(plait, "export"))
    succeeds(plait, "diff", "--prune", f"--file={export}")
    (more := export.with_name("more.yaml")).write_text("groups: {more: {}}")
    copy = shutil.copy(plait.file, export.with_name("copy.db"))
    applied = plait(
        "apply", "--prune", "-f", str(export), "-f", str(more), f"--store=sqlite://{copy}", "-ojson"
    )
    assert applied.code == 0, applied.err
    assert [(each["action"], each["name"]) for each in applied.json["changes"]] == [("create", "more")]


def prune_all_and_restore(plait: Cli, export: Path) -> None:
    """An export is valid without the containers, and restores all that pruning has removed beside them."""
    export.write_text(succeeds(plait, "export"))
    validated = plait("validate", f"--file={export}")
    # A published port outlives the router that it needs, and an empty project can't have it.
    assert validated.code == 0 or "published[0].service: no router connects" in validated.err, validated.err
    (more := export.with_name("more.yaml")).write_text("groups: {more: {}}")
    store = f"--store=sqlite://{shutil.copy(plait.file, export.with_name('copy.db'))}"
    running = succeeds(plait, "port", "list", "-q", "--filter=workload=?*", store)
    for file in (more, export):
        succeeds(plait, "apply", "--prune", "--force", f"--file={file}", store)
        assert succeeds(plait, "port", "list", "-q", "--filter=workload=?*", store) == running
    succeeds(plait, "diff", "--prune", f"--file={export}", store)
    succeeds(plait, "audit", store)


def regroup_and_expect(plait: Cli, export: Path) -> None:
    """A file moves running containers into a group and out again, and its expectation is checked."""
    store = f"--store=sqlite://{shutil.copy(plait.file, export.with_name('copy.db'))}"
    deny = "rules: [{action: deny, priority: 1000}]"
    never = "expect: [{from: [shop/api], never: ['shop/db:22']}]"
    for text in (
        f"groups: {{jail: {{containers: [shop/db], {deny}}}}}\n{never}",
        "groups: {jail: {containers: []}}",
    ):
        export.write_text(text)
        succeeds(plait, "apply", "--force", f"--file={export}", store)
        succeeds(plait, "diff", f"--file={export}", store)
    succeeds(plait, "audit", store)


SLOW = [pytest.param(each, marks=pytest.mark.slow) for each in (prune_all_and_restore, regroup_and_expect)]


@pytest.mark.parametrize("check", [export_diff_and_apply, *SLOW])
@pytest.mark.parametrize("story", STORIES)
@pytest.mark.ci
def test_manifests_work_after_each_command(
    plait: Cli,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    story: str,
    check: Callable[[Cli, Path], None],
) -> None:
    monkeypatch.setenv("PLAIT_SOCKET", str(tmp_path / "no-agent.sock"))
    monkeypatch.setattr("plait.manifest.applying.PAUSE_S", 0)  # No host confirms anything.
    monkeypatch.chdir(tmp_path)
    write_files(FILES, tmp_path)
    restore_store(RELEASE, plait)
    faults = []
    for line in lines_of(story):
        try:
            succeeds(plait, *shlex.split(line))
            check(plait, tmp_path / "export.yaml")
        except AssertionError as error:
            faults.append(f"after '{line}': {str(error).partition(chr(10) + 'assert')[0]}")
    assert not faults, "\n".join(faults)
    assert plait.audit() == []
