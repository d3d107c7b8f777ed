"""Containers that are in Plait's networks and on Docker's bridges at once."""

import pytest
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.lab.host_uplink.conftest import plait, problems, soon
from tests.lab.host_uplink.edge import Box, Stage
from tests.lab.host_uplink.judge import look_up
from tests.lab.host_uplink.servers import ask, serving

from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


PUBLIC = OWN_NAMES[0].rstrip(".")


def found(box: Box, name: str) -> list[str]:
    return look_up(box.namespace, [name])[name, "A"]


@pytest.mark.parametrize("options", [(), ("--internal",)], ids=["open", "internal"])
def test_all_names_resolve_in_any_mix_of_networks(stage: Stage, options: tuple[str, ...]) -> None:
    """Docker gives the default route to the network whose name sorts first."""
    docker, own = stage.engine.docker, [f"--dns={FAR_V4}"] * (not stage.is_plait)
    stage.network("pl", *options, is_wide=True)
    db = stage.start("db", "pl", on=stage.other)
    with dns_server(stage.far):
        for bridge in ("br", "zz"):
            docker("network", "create", bridge)
            boxes = [stage.start(f"both-{bridge}", "pl", f"--network={bridge}", *own)]
            for first, later in (("pl", bridge), (bridge, "pl")):
                boxes.append(stage.start(f"{first}-{later}", first, *own))
                docker("network", "connect", later, f"{first}-{later}")
            for box in boxes:
                wait_until(lambda box=box: found(box, "db") == [db.address], "it finds the other host's")
                wait_until(lambda box=box: found(box, PUBLIC) == [OWN_ANSWER], "it finds a public name")
        if options:
            docker("network", "create", "--internal", "closed")
            assert found(stage.start("shut", "pl", "--network=closed", *own), PUBLIC) == []
            docker("network", "disconnect", "zz", "both-zz")
            wait_until(lambda: found(boxes[0], PUBLIC) == [], "it is internal again")


def test_a_published_port_follows_the_default_route_to_a_bridge_and_back(stage: Stage) -> None:
    stage.network("pl")
    stage.engine.docker("network", "create", "br")
    box = stage.start("web", "pl", "--publish=8080:7000")
    with serving(box.namespace, "web", 7000):
        for change in ("connect", "disconnect") * 10:
            stage.engine.docker("network", change, "br", "web")
            assert ask(stage.far, stage.host.address, 8080) == ("web", FAR_V4), change


def test_names_resolve_behind_a_kill_switch_with_the_gateway_as_the_server(stage: Stage) -> None:
    stage.network("web", "--subnet=10.77.0.0/24", is_wide=True)
    db, vpn = stage.start("db", "web", on=stage.other), stage.start("vpn", "web", "--dns=10.77.0.1")
    vpn.run("iptables -A OUTPUT -o eth0 ! -d 10.77.0.0/24 -j DROP")
    wait_until(lambda: found(vpn, "db") == [db.address], "it finds the other host's container")


def test_every_command_names_the_bridge_of_a_filtered_container(ours: Stage) -> None:
    host, said = ours.host, "container 'one' is also on 'br'"
    plait(host, "group", "create", "mixed")
    ours.network("web")
    ours.engine.docker("network", "create", "br")
    ours.start("two", "web", "--network=br")
    ours.start("one", "web", "--network=br", "-lplait.groups=mixed")
    wait_until(lambda: said in problems(host), "status warns", timeout_s=60)
    assert "'two'" not in problems(host)
    assert said in plait(host, "why", "two", "one", status=1)
    assert said in plait(host, "who", "one")
    assert "networks of one that Plait neither sees" in plait(host, "suggest", "--for=1s")
    ours.engine.docker("network", "disconnect", "br", "one")
    wait_until(lambda: said not in problems(host), "the warning ends", timeout_s=60)


def test_docker_shows_the_ports_of_a_network_that_leaves_its_gateway_to_docker(stage: Stage) -> None:
    for name in ("web", "more"):
        stage.network(name, ours=["plait.gateway=docker"], is_wide=name == "web")
    stage.network("inner", "--internal")
    db, host = stage.start("db", "web", on=stage.other), stage.host
    box = stage.start("one", "web", "--network=more", "--network=inner", "-p80")
    port = int(stage.engine.docker("port", "one", "80").split()[0].rpartition(":")[2])
    with serving(box.namespace, "one", 80), serving(stage.far, "far", 7000):
        assert ask(stage.far, host.address, port) == ("one", FAR_V4)
        assert ask(box.namespace, FAR_V4, 7000) == ("far", host.address)
        assert soon(db.namespace, box.address, 80) == ("one", db.address)
        assert ask(host.namespace, box.address, 80)
    wait_until(lambda: found(box, "db") == [db.address], "it finds the other host's container")
    if stage.is_plait:
        assert "is also on 'docker_gwbridge'" in plait(host, "who", "one")
        assert "container '" not in problems(host)
