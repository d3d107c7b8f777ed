"""Docker's containers in two networks: commands, rules by DNS name and recordings treat each as one."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import address, says
from tests.lab.domains.conftest import lab_with_internet
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.test_suggest import recorder
from tests.lab.outside.ways import external
from tests.support.internet import Internet, upstream_of

from plait.lab.engine import Engine, start_engines
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("dockerd"), reason="needs Docker")]

NETWORKS = {"web": ["front"], "api": ["back", "front"], "db": ["back"]}
SERVICE = {"image": IMAGE, "pull_policy": "never", "stop_signal": "SIGKILL", "command": ["sleep", "600"]}


class Shop(NamedTuple):
    lab: Lab
    internet: Internet
    engine: Engine
    egress: str

    def plait(self, line: str) -> str:
        return plait(self.engine.host, *line.split())

    def pings(self, container: str, target: str) -> bool:
        script = f"ping -c 1 -W 2 {target} >/dev/null 2>&1 && echo yes; true"
        return bool(says(self.engine, "exec", container, "sh", "-c", script))

    def wait_named(self, ports: int) -> None:
        def named() -> int:
            return sum(bool(each.workload) for each in self.lab.frontend.run(lambda it: it.ports.list()))

        wait_until(lambda: named() == ports, "all ports have their containers' names", timeout_s=60)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with lab_with_internet() as (lab, internet):
        lab.start_agents(dns_upstreams=upstream_of(lab), docker=True, lease_ttl_s=60)
        engine = start_engines(lab.hosts.values())["h1"]
        made = Shop(lab, internet, engine, f"--opt=plait.external={external(lab).name}")
        create_network("front", made.egress, engine)
        create_network("back", "--internal", engine)
        file = tmp_path_factory.mktemp("shop") / "compose.yaml"
        services = {name: SERVICE | {"networks": networks} for name, networks in NETWORKS.items()}
        networks = {each: {"external": True} for each in ("front", "back")}
        file.write_text(json.dumps({"services": services, "networks": networks}))
        engine.compose("-p", "shop", "-f", str(file), "up", "--detach")
        made.wait_named(4)
        yield made


@pytest.mark.parametrize("api", ["shop-api-1", "shop/api"])
def test_answers_about_a_container_agree_with_its_packets(shop: Shop, api: str) -> None:
    clients = {"shop-web-1": "front", "shop-db-1": "back"}

    def passing() -> list[bool]:
        return [shop.pings(each, address(shop.engine, "shop-api-1", at)) for each, at in clients.items()]

    # As on a bridge, the host reaches the containers of an internal network from its gateway's address.
    inside = address(shop.engine, "shop-api-1", "back")
    gateway = f"{inside.rpartition('.')[0]}.1"
    host = Pinger(shop.engine.host.namespace, [inside], interval_s=0.02)
    assert host.run(count=3, wait_s=5).received
    assert set(shop.plait(f"who {api} -q").split()) == {*clients, f"{gateway}/32"}
    for each in clients:
        assert shop.plait(f"why {each} {api}").startswith("passes")
        assert "delivered to shop-api-1" in shop.plait(f"trace {each} {api} --live")
    environment = (f"{key}={each}" for key, each in shop.engine.host.env.items())
    on_host = "ip", "netns", "exec", shop.engine.host.namespace
    observe = ["env", *environment, plait_command(), "observe", "--endpoint", api, "-f", "--for=60", "-ojson"]
    with subprocess.Popen([*on_host, *observe], stdout=subprocess.PIPE) as stream:
        try:
            rows = map(json.loads, stream.stdout)
            assert next(rows)["type"] == "hosts"
            assert passing() == [True, True]
            senders = (each["source"]["container"] for each in rows if each["type"] == "flow")
            assert all(each in senders for each in clients)
        finally:
            stream.terminate()
    shop.plait("group create vault --isolated")
    for closing, opening in (
        (f"group member add vault {api}", f"group member remove vault {api}"),
        (f"port set {api} --disabled", f"port set {api} --enabled --wait"),
    ):
        shop.plait(closing)
        wait_until(lambda: not any(passing()), "it is closed in both networks", timeout_s=30)
        assert shop.plait(f"who {api}").startswith("nobody")
        shop.plait(opening)
        wait_until(lambda: all(passing()), "it is open in both networks", timeout_s=30)
    shop.plait("group delete vault")


def test_an_internal_network_leaves_rules_by_name_in_force(shop: Shop) -> None:
    shop.plait("group create sb --egress deny")
    shop.plait("rule add sb --egress --domain pay.example.net --protocol icmp")
    create_network("boxed", shop.egress, "--opt=plait.groups=sb", shop.engine)
    shop.engine.docker("run", "--detach", "--name", "box", "--network", "boxed", IMAGE, "sleep", "600")
    try:
        shop.engine.docker("network", "connect", "back", "box")
        shop.wait_named(6)
        assert not shop.pings("box", "v4-2.secret.example")
        assert not [name for name in shop.internet.asked if "secret" in name]
        shop.internet.ttl_s = 0
        for each in ("192.0.2.11", "192.0.2.12"):
            shop.internet.records["pay.example.net"] = [f"pay.example.net. A {each}"]
            assert not shop.pings("box", each)
            assert shop.pings("box", "pay.example.net")
            assert shop.pings("box", each)
        assert shop.pings("box", "db")
        assert json.loads(shop.plait("why box pay.example.net -o json"))["passes"]
    finally:
        shop.engine.docker("rm", "--force", "box")


def test_a_name_opens_the_port_with_the_default_route_whichever_asks(shop: Shop) -> None:
    create_network("later", shop.egress, shop.engine)
    shop.plait("group create two --egress deny")
    shop.plait("rule add two --egress --domain two.example.net --protocol icmp")
    shop.internet.records["two.example.net"] = ["two.example.net. A 192.0.2.13"]
    shop.engine.docker(
        "run", "-d", "--name=both", "--network=later", "-lplait.groups=two", IMAGE, "sleep", "600"
    )
    try:
        shop.engine.docker("network", "connect", "front", "both")
        shop.wait_named(6)
        assert not shop.pings("both", "192.0.2.13")
        assert shop.pings("both", "two.example.net")
    finally:
        shop.engine.docker("rm", "--force", "both")


def test_suggested_rules_name_outside_servers_and_follow_their_addresses(shop: Shop, tmp_path: Path) -> None:
    traffic, rules = tmp_path / "shop.traffic", tmp_path / "rules.yaml"
    shop.internet.ttl_s = 0
    shop.internet.records["mail.example.net"] = ["mail.example.net. A 192.0.2.21"]
    with recorder(shop.engine.host, traffic, rules) as process:
        wait_until(traffic.exists, "the recording has begun", timeout_s=60)
        assert shop.pings("shop-api-1", "mail.example.net")
        assert shop.pings("shop-web-1", "api")
        process.terminate()
        assert process.wait(60) == 0
    suggested = yaml.safe_load(rules.read_text())["groups"]["shop-api"]["rules"]
    assert [each.get("domain") for each in suggested if each["direction"] == "egress"] == ["mail.example.net"]
    shop.plait(f"apply -f {rules} --wait")
    shop.internet.records["mail.example.net"] = ["mail.example.net. A 192.0.2.22"]
    assert shop.pings("shop-api-1", "mail.example.net")
    assert shop.plait("who shop-api-1 -q").split() == ["shop-web-1"]
    shop.plait("port set shop/api --no-groups")
    shop.plait("port set shop/web --no-groups")
    shop.plait("port set shop/db --no-groups")
