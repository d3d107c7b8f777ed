"""The example plugin is installed as a package of its own, and runs in the agents of a cluster."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.restarting import outlived
from tests.lab.policy.probes import tcp
from tests.support.flowwatch import FlowWatch

from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[3] / "examples" / "plugin"
BLOCKLIST = "blocklist 10.5.0.9 tcp:25 except:mailer"
ALLOWLIST = """
from plait.plugin import Action, Rule, Stage

def load(arguments):
    def app(endpoint):
        if endpoint.name == "mailer":
            raise KeyError(endpoint.name)
        yield Rule(Stage.EGRESS, Action.PASS, protocol="udp", remote_port=5000, dscp=46)
        yield Rule(Stage.EGRESS, Action.PASS, protocol="tcp")
        yield Rule(Stage.INGRESS, Action.PASS, protocol="tcp")
        yield from (Rule(stage, Action.DROP) for stage in Stage)
    return app
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    offline = ("--no-index", "--no-deps", "--no-build-isolation")
    subprocess.run([sys.executable, "-m", "pip", "install", *offline, "--target", site, EXAMPLE], check=True)
    (site / "allowlist.py").write_text(ALLOWLIST)
    with next(site.glob("*.dist-info/entry_points.txt")).open("a") as file:
        file.write("allowlist = allowlist:load\n")
    with pytest.MonkeyPatch.context() as patch, Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        patch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
        lab.start_agents(plugins=BLOCKLIST, timeout_s=120)
        lab.network("web", "10.5.0.0/24", "fd05::/64")
        lab.endpoint("bad", network="web", host="h2", addresses=("10.5.0.9",))
        for name, host in (("shop", "h1"), ("mailer", "h1"), ("db", "h2")):
            lab.endpoint(name, network="web", host=host)
        yield lab


def plait(lab, command, **more):
    host = lab.host("h1")
    words = ["ip", "netns", "exec", host.namespace, plait_command(), *command.split()]
    done = subprocess.run(words, env=os.environ | host.env | more, capture_output=True, text=True)
    print(command, done.stdout, done.stderr, sep="\n")
    return done.stdout + done.stderr


def restart(lab, plugins):
    lab.host("h1").kill_agent(signal.SIGTERM)
    lab.host("h1").start_agent(plugins=plugins)
    lab.wait_ready("h1", timeout_s=120)


def reports(lab, text):
    wait_until(lambda: text in plait(lab, "status"), f"the status has {text!r}", timeout_s=60)


def connects(client, server, port=80, family=4):
    wait_until(
        lambda: tcp(client, server, family, port), f"{client.name} reaches {server.name}", timeout_s=60
    )


def test_the_blocklist_drops_is_traced_and_outlasts_its_agent(cluster, monkeypatch):
    bad, shop, mailer, db = map(cluster.find_endpoint, ("bad", "shop", "mailer", "db"))
    for family in (4, 6):
        connects(shop, db, family=family)
        connects(mailer, db, 25, family)
        assert not tcp(shop, db, family, 25)
    connects(bad, mailer)
    assert not tcp(bad, shop, 4)
    assert "it matches rule 3 of plugin 'blocklist'" in plait(cluster, "trace shop db --tcp 25")
    assert "it matches rule 2 of plugin 'blocklist'" in plait(cluster, "trace bad shop")
    without = os.environ["PYTHONPATH"].partition(os.pathsep)[2]
    assert "'blocklist' of h1 is left out" in plait(cluster, "trace bad shop", PYTHONPATH=without)
    assert "plugin 'blocklist' may still drop it" in plait(cluster, "why shop db --port 25")
    reports(cluster, "all is well")

    host = cluster.host("h1")
    options = host.agent_config() | {"plugins": BLOCKLIST}
    monkeypatch.setattr(host, "agent_config", lambda: options)
    watch = FlowWatch.start(host)
    outlived(cluster, host, signal.SIGKILL, Pinger(shop.namespace, [db.v4], interval_s=0.005).start(), [])
    assert watch.stop() == []


def test_a_missing_plugin_closes_its_host_and_shows_in_the_status(cluster):
    shop, db = map(cluster.find_endpoint, ("shop", "db"))
    restart(cluster, "blocklst")
    reports(cluster, "'blocklst' can't be loaded (it is not installed, only allowlist, blocklist)")
    reports(cluster, "plugin 'blocklist' runs here, but not on host 'h1'")
    assert not tcp(shop, db, 4)
    restart(cluster, "blocklist? 10.5.0.300")
    reports(cluster, "'10.5.0.300' does not appear to be")
    connects(shop, db, 25)


def test_a_passed_packet_is_marked_and_still_meets_other_plugins_and_groups(cluster):
    shop, mailer, db = map(cluster.find_endpoint, ("shop", "mailer", "db"))
    restart(cluster, f"allowlist,{BLOCKLIST}")
    reports(cluster, "plugin 'allowlist' fails for port 'mailer' (KeyError: 'mailer'), now closed")
    connects(shop, db)
    assert not any((tcp(mailer, db, 4), tcp(shop, db, 4, 25), shop.reaches(db.v4)))
    sender, receiver = (
        netns.inside(each.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) for each in (shop, db)
    )
    with sender, receiver:
        receiver.bind((db.v4, 5000))
        receiver.setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
        receiver.settimeout(30)
        sender.sendto(bytes(4000), (db.v4, 5000))
        datagram, ((_, _, tos),), *_ = receiver.recvmsg(5000, 64)
        assert (len(datagram), tos[0] >> 2) == (4000, 46)
    connects(db, shop)
    plait(cluster, "group create closed --isolated --egress deny")
    plait(cluster, "group member add closed shop")
    wait_until(lambda: not tcp(shop, db, 4) and not tcp(db, shop, 4), "the group applies")
    wait_until(lambda: cluster.differences() == {}, "the switches have the flows as they were sent")
