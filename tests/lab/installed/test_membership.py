"""`plait cluster` on machines with a real etcd: failed and interrupted commands, and addresses that change.

`make stores` runs these tests with each version of etcd.
"""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.lab.installed.conftest import ROOT, Machine, booted

from plait.lab.waiting import wait_until

UNIT = "/etc/systemd/system/plait-etcd.service"
DROP_IN = "/etc/systemd/system/etcd.service.d/plait.conf"
INIT = "plait cluster init --encryption off --no-docker --name h1"

# Stands in for systemd: it runs etcd and the manager's service, and logs all calls. It kills a
# command that starts the unit which /run/kills names, and cancels one stop of that in /run/cancels.
SYSTEMCTL = r"""#!/bin/bash
echo "$*" >>/run/systemctl.log
runs() { kill -0 "$(cat /run/$1.pid)" 2>/dev/null; } 2>/dev/null
stop() { while runs $1; do kill -KILL "$(cat /run/$1.pid)"; sleep 0.02; done; }
start() {
    ! grep -qsx $1 /run/kills || { rm /run/kills; kill -KILL $PPID; exit; }
    ! runs $1 || return 0
    case $1 in
    *etcd.service) env $(grep -hsv '^#' /run/etcd.flags /etc/plait/etcd.env) etcd & ;;
    plait-manager.service) plait cluster serve & ;;
    *) return ;;
    esac &>>/run/$1.log </dev/null
    echo $! >/run/$1.pid
    [[ $1 = *etcd* ]] || until ss -Hltn sport = :7950 | grep -q .; do runs $1 || exit 1; sleep 0.05; done
}
for unit in "${@:2}"; do
    case $1:$unit in
    *:-*) ;;
    start:*) start $unit ;;
    restart:*) stop $unit; start $unit ;;
    try-restart:*) ! runs $unit || { stop $unit; start $unit; } ;;
    disable:* | stop:*)
        ! grep -qsx $unit /run/cancels || { rm /run/cancels; echo "Job for $unit canceled." >&2; exit 1; }
        stop $unit ;;
    is-active:*) runs $unit || exit 3 ;;
    is-failed:*) [ -e /run/$unit.pid ] && ! runs $unit || exit 1 ;;
    esac
done
"""

Boot = Callable[[], Machine]


@pytest.fixture
def boot(installed: Path) -> Iterator[Boot]:
    with one_link(installed) as boot:
        yield boot


@contextmanager
def one_link(installed: Path) -> Iterator[Boot]:
    """Boots machines on one link. The first has 192.0.2.1, the second 192.0.2.2, and so on."""
    machines: list[Machine] = []
    with ExitStack() as running:

        def boot() -> Machine:
            machines.append(machine := running.enter_context(booted(installed)))
            number, first = len(machines), machines[0]
            if machine is first:
                machine.shell("ip link add switch up type bridge")
            ends = f"port{number} netns {first.pid} type veth peer name eth0 netns {machine.pid}"
            subprocess.run(
                ["nsenter", f"--net=/proc/{first.pid}/ns/net", "ip", "link", "add", *ends.split()], check=True
            )
            first.shell(f"ip link set port{number} master switch up")
            machine.shell(f"""
                mkdir -p /run/bin /run/systemd/system /etc/plait; rm -rf /var/lib/plait-etcd
                echo ETCD_UNSAFE_NO_FSYNC=true >/run/etcd.flags
                ip link set eth0 up; ip address add 192.0.2.{number}/24 dev eth0
            """)
            machine.path("/run/bin/systemctl").write_text(SYSTEMCTL)
            machine.path("/run/bin/systemctl").chmod(0o755)
            return machine

        yield boot


def init(machine: Machine, *flags: str) -> str:
    """Return a token for several managers."""
    machine.shell(f"{INIT} {' '.join(flags)}")
    return machine.shell("plait cluster token --manager --uses 9 -q").split()[0]


def init_as_earlier_versions(machine: Machine) -> str:
    """Like `init`, but with Debian's unit, folder and ports."""
    token = init(machine, "--address 192.0.2.1")
    machine.shell(f"""
        member=$(plait cluster etcdctl member list | cut -d, -f1)
        plait cluster etcdctl member update $member --peer-urls=https://192.0.2.1:2380
        pid=$(cat /run/plait-etcd.service.pid); kill $pid; while kill -0 $pid; do sleep 0.1; done
        rm -rf {UNIT} /var/lib/etcd/plait; mv /var/lib/plait-etcd/data /var/lib/etcd/plait
        sed -i 's/:7954/:2379/g; s/:7955/:2380/g; s,plait-etcd/data,etcd/plait,' /etc/plait/*.{{env,toml}}
        install -D /dev/null {DROP_IN}; plait cluster update-units
        systemctl restart etcd.service plait-manager.service
        plait cluster etcdctl endpoint health --dial-timeout 30s --command-timeout 30s
    """)
    return token


def join(machine: Machine, name: str, token: str, *flags: str) -> str:
    return machine.shell(f"plait cluster join {token} --no-docker --name {name} {' '.join(flags)}")


def refusal(machine: Machine, command: str) -> str:
    done = machine.run("bash", "-c", command)
    assert done.returncode != 0, done.stderr
    assert "Traceback" not in done.stderr
    return done.stderr.splitlines()[-1]


def members(manager: Machine) -> dict[str, str]:
    """Return the peer address of each member of etcd by its name, after a "+" for a learner."""
    listed = json.loads(manager.shell("plait cluster etcdctl member list -w json"))["members"]
    return {
        "+" * each.get("isLearner", 0) + each.get("name", ""): each["peerURLs"][0][8:-5] for each in listed
    }


def warnings(machine: Machine) -> str:
    return machine.run("plait", "--version").stderr


def change_address(machine: Machine, address: str) -> None:
    machine.shell(f"ip -4 address flush dev eth0; ip address add {address}/24 dev eth0")


def close_peer_port(machine: Machine) -> None:
    rule = "tcp dport 7955 reject with tcp reset"
    machine.shell(
        f"nft 'add table ip test {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}'"
    )


def test_a_failed_promotion_blocks_no_other_one_and_a_second_address_works(boot: Boot) -> None:
    h1, h2 = boot(), boot()
    h1.shell("ip address add 192.0.2.11/24 dev eth0")
    h2.shell("ip address add 192.0.2.12/24 dev eth0")
    token = init(h1, "--address 192.0.2.11")
    assert h1.path("/run/systemctl.log").read_text().count("start plait-agent") == 1

    close_peer_port(h2)
    assert "allow TCP port 7955" in refusal(h2, f"plait cluster join {token} --no-docker --name h2")
    assert members(h1) == {"h1": "192.0.2.11"}
    assert not h2.path(UNIT).exists()
    assert "'plait cluster join' has not finished on this host" in warnings(h2)

    h2.shell(f"nft delete table ip test; plait cluster promote {token} --address 192.0.2.12")
    assert members(h2) == {"h1": "192.0.2.11", "h2": "192.0.2.12"}
    assert h2.shell("plait cluster etcd-versions").split() == [h2.shell("etcd --version").split()[2]] * 2
    assert warnings(h2) == ""
    assert "warning: this host stays the member 'h2'" in join(h2, "other", token, "2>&1")
    assert members(h2) == {"h1": "192.0.2.11", "h2": "192.0.2.12"}
    for each in (h1, h2):
        assert "does not match" not in each.path("/run/plait-etcd.service.log").read_text()


@pytest.mark.slow
def test_the_learner_of_a_killed_promotion_is_reported_and_removed(boot: Boot) -> None:
    h1, h2, h3 = boot(), boot(), boot()
    token = init(h1, "--address 192.0.2.1")
    h2.shell("ip address add 192.0.2.12/24 dev eth0")

    def kill_promotion() -> None:
        h2.shell("echo plait-etcd.service >/run/kills")
        said = h2.run("bash", "-c", f"plait cluster join {token} --no-docker --name h2 --address 192.0.2.12")
        assert members(h1) == {"h1": "192.0.2.1", "+": "192.0.2.12"}, said.stdout + said.stderr

    kill_promotion()
    assert "`plait cluster demote 192.0.2.12`" in h2.run("plait", "status").stdout
    assert "run 'plait cluster demote h2'" in h1.run("plait", "doctor", "membership").stdout
    assert "the promotion of h2 has not finished" in refusal(
        h3, f"plait cluster join {token} --no-docker --name h3"
    )
    h3.shell("plait cluster demote")
    assert warnings(h3) == ""
    for command in ("plait cluster demote h2", "plait cluster demote 192.0.2.12"):
        h1.shell(command)
        assert members(h1) == {"h1": "192.0.2.1"}
        kill_promotion()
    h1.shell("plait host delete h2")
    wait_until(lambda: members(h1) == {"h1": "192.0.2.1"}, "the manager's service removes the learner")
    h2.shell("plait cluster leave --force")
    assert h2.shell("ls -A /etc/plait") == ""
    h3.shell(f"plait cluster promote {token}")
    assert members(h1) == {"h1": "192.0.2.1", "h3": "192.0.2.3"}


@pytest.mark.slow
def test_a_killed_init_is_reported_and_can_be_undone_or_repeated_at_another_address(boot: Boot) -> None:
    h1 = boot()
    assert "no device of this host has the address 192.0.2.9" in refusal(h1, f"{INIT} --address 192.0.2.9")
    assert h1.shell("ls -A /etc/plait") == ""

    h1.run("bash", "-c", f"echo plait-etcd.service >/run/kills; {INIT} --address 192.0.2.1")
    assert "'plait cluster init' has not finished on this host" in warnings(h1)
    assert "'plait cluster leave' first" in refusal(h1, f"sh {ROOT}/packaging/deb/prerm remove")
    h1.shell("plait cluster leave")
    assert (h1.shell("ls -A /etc/plait"), h1.path(UNIT).exists(), warnings(h1)) == ("", False, "")

    h1.run("bash", "-c", f"echo plait-etcd.service >/run/kills; {INIT} --address 192.0.2.1")
    h1.shell("systemctl start plait-etcd.service; plait cluster etcdctl endpoint health --dial-timeout 30s")
    change_address(h1, "192.0.2.7")
    init(h1, "--address 192.0.2.7")
    assert (members(h1), warnings(h1)) == ({"h1": "192.0.2.7"}, "")


@pytest.mark.slow
def test_the_only_manager_moves_to_a_new_address_and_a_member_follows(boot: Boot) -> None:
    h1, h2 = boot(), boot()
    init(h1, "--address 192.0.2.1")
    join(h2, "h2", h1.shell("plait cluster token -q").split()[0])
    h2.shell("plait network create web")

    change_address(h1, "192.0.2.7")
    h1.shell("systemctl restart plait-etcd.service")
    for command in ("status", "doctor membership"):
        assert "'plait cluster set-address'" in h1.shell(f"! plait {command}")
    assert "is a manager at 192.0.2.1" in refusal(h1, f"{INIT} --address 192.0.2.7")

    invitation = h1.run("plait", "cluster", "set-address").stdout
    assert (members(h1), warnings(h1)) == ({"h1": "192.0.2.7"}, "")
    h2.shell(f"{invitation.strip()} --no-docker")
    assert "web" in h2.shell("plait network list")


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 3])
def test_one_of_several_managers_moves_to_a_new_address(boot: Boot, count: int) -> None:
    h1, *others = (boot() for _ in range(count))
    token = init(h1, "--address 192.0.2.1")
    for number, each in enumerate(others, 2):
        join(each, f"h{number}", token)
    change_address(others[0], "192.0.2.7")
    others[0].shell("plait cluster set-address; plait network create web")
    assert members(h1)["h2"] == "192.0.2.7"
    h1.shell("plait cluster renew; plait cluster etcdctl endpoint health --cluster")
    assert "192.0.2.7:7954" in h1.path("/etc/plait/cluster.toml").read_text()


@pytest.mark.slow
def test_an_upgrade_corrects_the_unit_of_an_etcd_that_has_failed_at_the_boot(boot: Boot) -> None:
    h1 = boot()
    init_as_earlier_versions(h1)
    present = h1.path(DROP_IN).read_text()
    for command in (f"sh {ROOT}/packaging/deb/postinst configure 0.0.1", "plait cluster renew"):
        h1.path(DROP_IN).write_text("[Service]\nEnvironmentFile=-/etc/plait/etcd.env\n")
        h1.shell(f"systemctl stop etcd.service; {command} || true")
        assert h1.path(DROP_IN).read_text() == present
        h1.shell("plait cluster etcdctl alarm disarm --dial-timeout 30s --command-timeout 30s")


@pytest.mark.slow
def test_an_agent_under_systemd_waits_for_its_address_and_follows_a_new_one(boot: Boot) -> None:
    host = boot()
    host.shell("""
        ip -4 address flush dev eth0
        mkdir -p /run/openvswitch /var/lib/plait; ovsdb-tool create /run/conf.db
        ovsdb-server /run/conf.db --remote=punix:/run/openvswitch/db.sock --detach --pidfile &>/dev/null
        ovs-vsctl --no-wait init; ovs-vswitchd --detach --pidfile &>/dev/null
        ovs-vsctl add-br br-ex -- set bridge br-ex datapath_type=netdev; ip link set br-ex up
        python -uc 'if 1:
            import socket
            systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); systemd.bind("/run/notify")
            while True: print(systemd.recv(999))' &>/run/notified &
        NOTIFY_SOCKET=/run/notify plait agent --datapath netdev &>/run/agent.log &
    """)
    wait_until(lambda: "waiting for an address" in host.path("/run/notified").read_text(), "the agent waits")
    for address in ("192.0.2.1", "192.0.2.7"):
        host.shell(f"""
            ip -4 address flush dev br-ex; ip address add {address}/24 dev br-ex
            ip route add default via 192.0.2.254
            until plait status -o json | grep -q '"underlay": "{address}"'; do [ $SECONDS -lt 60 ]; done
            plait status --wait 60
        """)


@pytest.mark.slow
def test_an_etcd_without_tls_is_taken_over_and_runs_as_before_if_that_fails(boot: Boot) -> None:
    h1 = boot()
    h1.shell("""
        printf 'ETCD_%s_CLIENT_URLS=http://192.0.2.1:2379\\n' LISTEN ADVERTISE >>/run/etcd.flags
        echo ETCD_DATA_DIR=/run/etcd >>/run/etcd.flags; systemctl start etcd.service
        echo 'store = "etcd://192.0.2.1:2379"' >/etc/plait/plait.toml
        until plait network create web; do [ $SECONDS -lt 60 ]; done
        python -m http.server --bind 192.0.2.1 --directory /run/bin 2380 &>/dev/null &
        echo $! >/run/rival.pid
    """)
    assert "journalctl -u etcd" in refusal(h1, INIT)
    h1.shell("until plait network show web; do [ $SECONDS -lt 60 ]; done; kill $(cat /run/rival.pid)")
    h1.shell(f"{INIT}; plait network show web")
    assert (list(members(h1).values()), warnings(h1)) == (["192.0.2.1"], "")


@pytest.mark.slow
def test_init_and_join_pass_on_the_mesh_and_print_commands_that_open_a_firewall(boot: Boot) -> None:
    def paste(machine: Machine, output: str) -> None:
        machine.shell("\n".join(line for line in output.splitlines() if line.startswith("    ")))

    first, second = boot(), boot()
    for each in (first, second):
        each.shell("iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT")
        each.shell("iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT")
    found = "plait cluster init --no-docker --name h1 --address 192.0.2.1 --mesh-network"
    assert "overlaps 192.0.2." in first.run("bash", "-c", f"{found} 192.0.2.0/25").stderr
    printed = first.shell(f"{found} 10.77.0.0/20 2>&1")
    assert "UDP 7952 between all hosts" in printed
    paste(first, printed)
    token = first.shell("plait cluster token -q").split()[0]
    paste(second, second.shell(f"plait cluster join {token} --no-docker --name h2 2>&1"))
    for each, ports in ((first, 4), (second, 1)):
        assert (
            'mesh_port = 7952\nmesh_network = "10.77.0.0/20"'
            in each.path("/etc/plait/cluster.toml").read_text()
        )
        assert each.shell("iptables -S INPUT").count("--dport") == ports
        assert json.loads(each.shell("plait cluster firewall -o json 2>/dev/null"))["commands"] == []
