"""`make demo` runs for every visitor and says what is real, and the tutorial needs no root."""

import re
import subprocess

import pytest
from tests.lab.installed import visitors
from tests.lab.installed.test_examples import FAILS_ON_PURPOSE, WITH_LABS
from tests.lab.installed.visitors import ORDINARY_USER, ROOT_IN_DOCKER, ROOT_USER, Visitor

SIMULATED = "Real: commands, store and compiler. Simulated: switches and packets. The full demo can't run"
# Only the visit's own shells, and no lab, are left.
NOTHING_IS_LEFT = """
timeout 20 sh -c 'while ps -e -o comm= | grep -vxE "bash|sh|timeout|ps|grep|<defunct>"; do sleep 0.2; done'
[ "$(plait lab list -o json)" = '[]' ]
"""
# An app, a function that replaces the one of its name, and the claim that then fails.
FAULTS = {
    "groups": (
        "security_groups",
        "default_verdict(*_): return Action.ALLOW, str()",
        "web-1 connects; web-2 does",
    ),
    "routes": ("route", "router_flows(*_): yield from ()", "web-1 on h1 reaches db-1 on h2"),
    "service": ("balance", "backend_flows(*_): yield from ()", "db-1 connects to 'shop'"),
    "isolation": (
        "resolve",
        '_arp_request_matcher(_): return match_by("arp_tpa", **ARP_REQUEST)',
        "they don't reach the other one",
    ),
}


@pytest.fixture(scope="module", autouse=True)
def _checkout_is_set_up() -> None:
    """Visitors can't write to the checkout, and have no network."""
    subprocess.run([visitors.ROOT / "scripts/setup", "test"], check=True)


def test_an_ordinary_user_gets_real_packets_in_a_user_namespace() -> None:
    done = ORDINARY_USER.run(f"make demo\n{NOTHING_IS_LEFT}")
    assert done.returncode == 0, done.stdout
    first = done.stdout.partition("\n")[0]
    assert first.startswith("Real: agents, switches and packets, in a user namespace. For the full demo, ")
    assert "Left out: the kernel's datapath and eBPF, which need root.\nAll of it held: 33 " in done.stdout


def test_root_in_a_default_container_gets_the_simulator() -> None:
    done = ROOT_IN_DOCKER.run("make demo; ! unshare --user true")
    assert done.returncode == 0, done.stdout
    reason = "there is no /dev/net/tun: start this container with --privileged"
    assert done.stdout.startswith(f"{SIMULATED}, because {reason}.\n")
    assert re.search(r"(?s)\nLeft out: .*killing an agent.*DNS.*\nAll of it held: 23 ", done.stdout)
    assert "under a running ping" not in done.stdout


@pytest.mark.parametrize(
    ("visitor", "reason"),
    [
        (visitors.USER_WITHOUT_NAMESPACES, "user namespaces are forbidden: "),
        (visitors.USER_WITH_CLOSED_TUN, "/dev/net/tun can't be opened (Permission denied): "),
        (visitors.ROOT_WITHOUT_TUN, "there is no /dev/net/tun: run 'modprobe tun'"),
    ],
    ids=["namespaces", "closed tun", "no tun"],
)
def test_each_obstacle_is_named_by_the_demo_and_by_a_lab(visitor: Visitor, reason: str) -> None:
    done = visitor.run("export PLAIT_LAB_DATAPATH=userspace; plait lab demo | head -n 1; plait lab up")
    demo, lab = done.stdout.splitlines()
    assert demo.startswith(f"{SIMULATED}, because {reason}")
    assert lab.startswith(f"plait: no lab can run here, because {reason}")
    assert done.returncode == 1


def test_the_tutorial_works_without_root() -> None:
    lines = (
        f"! {line}\n[ $? = 0 ]" if line.startswith(FAILS_ON_PURPOSE) else line for line in WITH_LABS["lab.md"]
    )
    done = ORDINARY_USER.run("\n".join(("set -x", *lines, NOTHING_IS_LEFT)))
    assert done.returncode == 0, done.stdout[-3000:]


@pytest.mark.parametrize(
    "visitor",
    [ORDINARY_USER, pytest.param(visitors.ROOT_WITH_FEW_CAPABILITIES, marks=pytest.mark.slow)],
    ids=["user", "root"],
)
def test_a_lab_without_root_serves_etcd_outside_and_is_replaced_once_its_keeper_has_ended(
    visitor: Visitor,
) -> None:
    done = visitor.run(f"""
        plait lab up --hosts 1 --cluster
        (eval "$(plait lab env)"; plait status --wait 30)
        kill $(grep -m 1 '"user namespace"' /tmp/plait-lab-*/lab/journal | grep -oP '"pid": ?\\K\\d+')
        plait lab list | grep 'left over'
        plait lab exec h1 -- true || plait lab up --name lab --hosts 1 --no-agents
        plait lab down
        {NOTHING_IS_LEFT}""")
    assert done.returncode == 0, done.stdout
    assert "plait: lab 'lab' has ended: remove it with `plait lab down --name lab`" in done.stdout


def test_a_command_inside_a_lab_without_root_can_not_create_or_enter_another() -> None:
    done = ORDINARY_USER.run(f"""
        for name in a b; do plait lab up --name $name --hosts 1 --no-agents >/dev/null; done
        inside() {{ plait lab exec --name a h1 -- plait lab "$@" || true; }}
        inside up --name c --hosts 1 --no-agents
        inside exec --name b h1 -- true
        inside exec --name a h1 -- echo its own
        plait lab down --all >/dev/null
        {NOTHING_IS_LEFT}""")
    assert done.returncode == 0, done.stdout
    remedy = "run this command outside of `plait lab exec`"
    assert done.stdout.splitlines()[:3] == [
        f"plait: a lab without root can't contain another lab: {remedy}",
        f"plait: lab 'b' can't be reached from inside another lab: {remedy}",
        "its own",
    ]


def test_what_needs_real_root_says_so_in_one_line() -> None:
    commands = (
        "plait lab demo compose",
        "plait lab up --docker",
        "plait lab up --evpn",
        "scripts/demo swarm",
    )
    done = ORDINARY_USER.run("\n".join(f"! {command}\n[ $? = 0 ]" for command in commands))
    assert done.returncode == 0, done.stdout
    assert ["needs real root" in line for line in done.stdout.splitlines()] == [True] * len(commands)


def test_a_user_sees_the_lab_of_root_and_can_not_change_it() -> None:
    done = ORDINARY_USER.run(
        "plait lab list; plait lab exec h1 -- true || plait lab down || plait lab down --all",
        before="plait lab up --name roots --hosts 1 --no-agents >/dev/null",
    )
    assert done.stdout.startswith("NAME"), done.stdout
    _, row, *refusals = done.stdout.splitlines()
    assert row.split()[:3] == ["roots", "up", "h1"]
    assert [line.startswith("plait: lab 'roots' belongs to root: ") for line in refusals] == [True] * 3


@pytest.mark.parametrize(
    ("visitor", "fault"),
    [
        pytest.param(ROOT_IN_DOCKER, "groups", id="simulator-groups"),
        pytest.param(ROOT_USER, "groups", id="root-groups", marks=pytest.mark.slow),
        pytest.param(ORDINARY_USER, "groups", id="user-groups", marks=pytest.mark.slow),
        *(
            pytest.param(ROOT_IN_DOCKER, fault, id=f"simulator-{fault}", marks=pytest.mark.slow)
            for fault in ("routes", "service", "isolation")
        ),
    ],
)
def test_the_demo_fails_when_an_app_has_wrong_flows(visitor: Visitor, fault: str) -> None:
    app, function, claim = FAULTS[fault]
    copy = "cp -a src/plait/apps /run/apps; mount --bind /run/apps src/plait/apps"
    done = visitor.run("make demo", before=f"{copy}; echo 'def {function}' >>/run/apps/{app}.py")
    assert f"\n  FAIL  {claim}" in done.stdout, done.stdout
    assert "All of it held" not in done.stdout
    assert done.returncode != 0
