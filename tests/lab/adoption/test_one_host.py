"""Adopting a running server, staying adopted, and the way back."""

import re
import signal

import pytest
from tests.lab.adoption.server import Server
from tests.lab.host_uplink.judge import _get_all

from plait.lab.errors import CommandError
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until


def test_adoption_and_its_undo_keep_processes_addresses_names_and_ports(h1: Server):
    h1.network("web", "--label=owner=me")
    h1.run("front", "web", "-p8080:80", "--network-alias=www")
    h1.run("stopped", h1.networks()["web"]["Id"], "--network-alias=job")
    h1.run("db", h1.networks()["web"]["Id"], "-p127.0.0.1:5432:80")
    h1.docker("stop", "stopped")
    settings, bridges, traffic = h1.settings(), h1.bridges(), h1.bridges_traffic()
    assert traffic["far reaches port 8080"]
    assert not traffic["far reaches port 5432"]

    h1.adopt("--all")
    assert h1.drivers() == {"web": "plait"}
    assert h1.settings() == settings
    h1.assert_traffic(traffic)

    h1.adopt("--undo", "web")
    assert (h1.settings(), h1.bridges()) == (settings, bridges)
    h1.assert_traffic(traffic)
    h1.docker("start", "stopped")


def test_a_fixed_mac_survives_an_adoption_and_its_undo_or_gets_a_warning(h1: Server):
    mac, is_lost = "02:00:00:00:00:77", "1.44" <= h1.engine.ask("GET", "/version")["ApiVersion"] < "1.54"
    h1.network("web")
    h1.run("licensed", "web", f"--mac-address={mac}")
    assert ("loses its fixed MAC" in h1.adopt("web", "--dry-run")) == is_lost
    for command in (("web",), ("--undo", "web")) if not is_lost else ():
        h1.adopt(*command)
        assert mac in h1.docker("exec", "licensed", "ip", "link")
        h1.docker("restart", "licensed")
        assert mac in h1.docker("exec", "licensed", "ip", "link")


@pytest.mark.slow
def test_a_network_stays_adopted_over_a_prune_and_a_reboot(h1: Server, tmp_path):
    file = h1.project(tmp_path / "blog", {"app": {"restart": "always"}, "db": {"restart": "always"}})
    h1.adopt("--project-name=blog")
    networks, subnets = h1.in_plait(), h1.subnets("blog_default")
    assert "none" in h1.adopt("--project-name=blog")
    for pause, resume in ((["stop"], ["start"]), (["down"], ["up", "--detach"])):
        if pause == ["down"]:
            h1.plait("service", "create", "api", "--network=blog_default", "--port=80")
        h1.engine.compose(file, *pause)
        assert "blog_default" in h1.docker("network", "prune", "--force")
        assert {"blog_default", "plait-reserved"} <= h1.networks().keys()
        h1.network("newer")
        assert h1.subnets("newer") != subnets
        h1.engine.compose(file, *resume)
        h1.docker("exec", "blog-app-1", "wget", "-qO-", "db")
    h1.reboot()
    wait_until(lambda: len(h1.engine.namespaces()) == 2, "both run again", timeout_s=60)
    wait_until(lambda: h1.reaches("blog-app-1", h1.address("blog-db-1", "blog_default")), "db answers")
    assert (h1.drivers()["blog_default"], h1.in_plait()) == ("plait", networks)
    h1.adopt("--undo", "--project-name=blog")
    h1.engine.compose(file, "down")
    assert h1.drivers() == {"newer": "bridge"}


@pytest.mark.slow
def test_the_status_names_a_network_that_is_a_bridge_again(h1: Server):
    h1.network("web")
    h1.adopt("web")
    h1.engine.host.kill_agent()
    h1.engine.host.start_agent(docker=True, docker_engine="/nonexistent/docker.sock")  # It sees no event.
    h1.lab.wait_ready("h1")
    h1.docker("network", "rm", "web")
    h1.network("web", "--internal")
    subnets = h1.subnets("web")
    h1.run("app", "web")
    h1.engine.host.kill_agent()
    h1.start_agent()
    wait_until(
        lambda: "'web' was adopted, but has the driver bridge" in h1.status(), "it is named", timeout_s=40
    )
    h1.adopt("web")
    assert (h1.drivers(), [*h1.in_plait()], h1.subnets("web")) == ({"web": "plait"}, ["web"], subnets)
    assert not h1.traffic()["app leaves"]
    wait_until(lambda: "was adopted" not in h1.status(), "the problem ends")


@pytest.mark.slow
def test_undo_and_a_prune_need_neither_the_store_nor_the_first_replica(h1: Server):
    h1.network("web", "--label=com.docker.compose.project=blog")
    h1.network("idle")
    h1.run("app", "web", "-p8080:80")
    settings, bridges = h1.settings(), h1.bridges()
    h1.adopt("--all")
    h1.engine.host.kill_agent()
    (h1.engine.host.directory / "state/replica").unlink()
    h1.start_agent()
    h1.lab.wait_ready("h1")
    wait_until(lambda: len(h1.engine.host.ask("adopted")["adoptions"]) == 2, "the records are back")
    h1.lab.storage.stop()
    try:
        assert "idle" in h1.docker("network", "prune", "--force")
        wait_until(lambda: h1.drivers().get("idle") == "plait", "the network is back", timeout_s=60)
        h1.adopt("--undo", "--all")
    finally:
        h1.lab.storage.start()
        wait_served(h1.lab.settings.store_url)
    assert (h1.settings(), h1.bridges()) == (settings, bridges)
    h1.lab.wait_ready("h1", "h2")


@pytest.mark.slow
def test_all_obstacles_are_named_before_anything_changes(h1: Server):
    h1.network("fine")
    h1.network("lonely", "--opt=com.docker.network.bridge.enable_icc=false")
    h1.network("walled", "--opt=com.docker.network.bridge.name=walled0")
    h1.network("odd")
    h1.run("grouped", "odd", "--label=plait.groups=missing")
    h1.run("random", "fine", "-p80")
    networks, rule = h1.networks(), ("DOCKER-USER", "-i", "walled0", "-j", "DROP")
    h1.engine.host.run("iptables", "-I", *rule)
    try:
        output = h1.adopt("--all", status=1)
    finally:
        h1.engine.host.run("iptables", "-D", *rule)
    for text in ("enable_icc", "'missing'", "would miss network walled", "3 obstacles"):
        assert text in output
    output = h1.adopt("--all", "--except=lonely", "--except=odd", "--dry-run")
    for text in ("another random host port", "bridge.name"):
        assert text in output
    assert (h1.networks(), h1.in_plait()) == (networks, {})


@pytest.mark.slow
def test_a_refusal_of_the_driver_restores_the_bridge(h1: Server):
    h1.network("web")
    h1.run("good", "web", "-p8080:80")
    h1.run("bad", "name=web,driver-opt=plait.groups=missing")
    settings, bridges, traffic = h1.settings(), h1.bridges(), h1.bridges_traffic()
    assert "network 'web' is as it was, because container 'bad'" in h1.adopt("web", status=1)
    assert (h1.settings(), h1.bridges(), h1.in_plait()) == (settings, bridges, {})
    h1.assert_traffic(traffic)


@pytest.mark.slow
def test_crashing_paused_and_guest_containers_come_along(h1: Server):
    h1.network("web")
    h1.run("owner", "web", command=("sleep", "600"))
    h1.run("guest", "container:owner")
    h1.run("paused", "web")
    h1.docker("pause", "paused")
    h1.run("crashing", "web", "--restart=always", "--network-alias=loop", command=("sh", "-c", "exit 1"))
    address = h1.address("owner", "web")
    for options in ((), ("--undo",)):
        h1.adopt("web", *options)
        assert _get_all({"guest": (h1.engine.host.namespace, address, 80)})
        shown = h1.containers()
        assert shown["paused"]["State"]["Paused"]
        assert shown["crashing"]["State"]["Running"]
        assert "loop" in shown["crashing"]["NetworkSettings"]["Networks"]["web"]["Aliases"]
    h1.docker("unpause", "paused")


@pytest.mark.slow
def test_the_range_and_the_subnets_stay_reserved(h1: Server):
    subnets = "--subnet=10.7.0.0/24", "--ip-range=10.7.0.128/25", "--ipv6", "--subnet=fd00:7::/64"
    h1.network("web", *subnets)
    h1.run("fixed", "web", "--ip=10.7.0.2")
    h1.adopt("web", "--allow-egress")
    h1.run("new", "web")
    assert int(h1.address("new", "web").rpartition(".")[2]) >= 128
    with pytest.raises(CommandError, match="overlaps"):
        h1.network("other", "--ipv6", "--subnet=fd00:7::/64")


@pytest.mark.slow
def test_ports_stay_closed_for_ipv6_if_docker_has_no_proxy(h1: Server):
    h1.configure({}, "--userland-proxy=false")
    h1.network("web")
    h1.run("app", "web", "-p8080:80")
    traffic = h1.bridges_traffic()
    assert not traffic["far by IPv6 reaches port 8080"]
    h1.adopt("web")
    h1.assert_traffic(traffic)


@pytest.mark.slow
def test_no_network_gains_egress_unasked_if_docker_has_no_rules(h1: Server):
    h1.configure({"iptables": False})
    host, names = h1.engine.host, ("closed", "by-iptables", "by-nft")
    for number, name in enumerate(names):
        h1.network(name, f"--subnet=10.61.{number}.0/24")
    h1.run("app", "closed", "-p8080:80")
    traffic = h1.bridges_traffic()
    assert (traffic["app leaves"], traffic["far reaches port 8080"]) == (None, True)
    (rule,) = re.findall(r"'(iptables .*?)'", h1.adopt("closed", status=1))
    nat = "iptables -t nat -I POSTROUTING -s 10.61.1.0/24 ! -o docker0 -j MASQUERADE"
    chain = "type nat hook postrouting priority 100; ip saddr 10.61.2.0/24 counter masquerade random;"
    host.run("sh", "-ec", f"{nat}; nft 'table ip own {{ chain out {{ {chain} }}; }}'")
    try:
        assert re.findall(r"'(\S+)' would gain egress", h1.adopt("--all", status=1)) == ["closed"]
        h1.adopt("--all", "--allow-egress", "--dry-run")
        host.run(*rule.split())
        assert "warning" not in h1.adopt("closed")
        h1.assert_traffic(traffic)
    finally:
        host.run("sh", "-c", f"{nat}; {rule}; nft delete table ip own".replace(" -I ", " -D "))


@pytest.mark.slow
def test_a_bridge_and_an_adopted_network_are_renumbered(h1: Server):
    h1.network("web")
    h1.run("app", "web", "-p8080:80")
    h1.run("db", "web")
    process = h1.settings()["app"]
    for _ in range(2):
        subnets = h1.subnets("web")
        assert "containers get new addresses" in h1.adopt("web", "--renumber")
        assert h1.subnets("web") != subnets
        assert (h1.drivers(), [*h1.in_plait()], h1.settings()["app"]) == ({"web": "plait"}, ["web"], process)
        traffic = h1.traffic()
        assert traffic["app finds db (A)"] == [h1.address("db", "web")]
        assert all(
            map(traffic.get, ("app leaves", "far reaches port 8080", "app reaches IPAddress of db in web"))
        )


@pytest.mark.slow
def test_ipv6_stays_closed_if_docker_has_neither_rules_nor_a_proxy_for_it(h1: Server):
    h1.configure({"ip6tables": False}, "--userland-proxy=false")
    h1.network("web", "--ipv6", "--subnet=fd00:61::/64")
    h1.run("app", "web", "-p8080:80")
    assert not h1.traffic()["far by IPv6 reaches port 8080"]
    output = h1.adopt("web", status=1)
    for text in ("would gain egress by IPv6", "8080/tcp would open for IPv6", "2 obstacles"):
        assert text in output


@pytest.mark.slow
def test_containers_keep_their_addresses_when_docker_or_the_host_restarts(h1: Server):
    def restart(number):
        h1.engine.kill_dockerd(number)
        h1.engine.start_dockerd()

    h1.network("web", "--subnet=10.62.0.0/24")
    h1.run("fixed", "web", "--restart=always", "--ip=10.62.0.2")
    h1.run("once", "web")
    h1.run("app", "web", "--restart=always")
    h1.adopt("web")
    for number in (signal.SIGTERM, signal.SIGTERM, signal.SIGKILL, None):
        wait_until(lambda: "app" in h1.plait("port", "list"), "the agent has inspected it", timeout_s=60)
        restart(number) if number else h1.reboot()
        wait_until(lambda: h1.engine.namespaces().keys() == {"fixed", "app"}, "both run again", timeout_s=60)
        assert [h1.address(name, "web") for name in ("fixed", "app")] == ["10.62.0.2", "10.62.0.4"], number
