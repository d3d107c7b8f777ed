"""`plait status` reports floating IPs that no host serves."""

from plait.model.codec import encode
from plait.model.entities import Endpoint, Host, LiveHost
from plait.store import keys
from plait.store.api import Delete, Put


def test_a_floating_ip_needs_an_uplink_on_its_host_or_on_a_gateway_host(plait) -> None:
    def appear(name: str, *uplinks: str) -> Put:
        live = LiveHost(name=name, vtep=f"192.0.2.{name[1]}", uplinks=uplinks)
        return Put(keys.host(name), encode(live))

    def codes_after(*writes: Put | Delete) -> list[str]:
        plait.put(*writes)
        problems = plait("status", "-o", "json").json["problems"]
        return [problem["code"] for problem in problems if problem["kind"] == "floating"]

    for command in (
        *("host create h1", "host create h2", "network create web --subnet 10.0.0.0/24"),
        *("network create wan --external out --subnet 203.0.113.0/24", "router create edge"),
        *("router interface add edge --network web", "router set-gateway edge wan"),
        *("port create a --network web --host h1", "floating create --network wan --port a"),
        *("port create unbound --network web", "floating create --network wan --port unbound"),
        "floating create --network wan",
    ):
        plait.ok(*command.split())
    assert codes_after(appear("h2", "out")) == ["floating-host-down"]
    assert codes_after(appear("h1", "out")) == []
    assert codes_after(appear("h1")) == ["floating-unserved"]
    plait.ok("router", "set-gateway", "edge", "wan", "--via-host", "h2")
    assert codes_after(appear("h1")) == []
    assert codes_after(Delete(keys.host("h2"))) == ["floating-unserved"]
    assert codes_after(Put(keys.inventory("h2"), encode(Host(name="h2", is_unattended=True)))) == []
    assert codes_after(Delete(keys.host("h1"))) == ["floating-host-down"]
    plait.ok("maintenance", "start", "h1", "--for", "1h")
    assert codes_after(appear("h2", "out")) == []


def test_the_floating_ip_of_a_virtual_ip_is_reported_at_the_port_that_holds_it(plait) -> None:
    def announce(name: str) -> None:
        port = plait.ok("port", "show", name, "-o", "json").json
        network, id, host = port["network_id"], port["id"], port["host"]
        endpoint = Endpoint(network=network, port=id, mac=port["mac"], host=host, ips=("10.0.0.200",))
        plait.put(Put(keys.reach(network, id, host), encode(endpoint)))

    def shown() -> tuple[str, list[str]]:
        lines = plait.ok("floating", "show", "vip").out.splitlines()
        problems = plait("status", "-o", "json").json["problems"]
        codes = [problem["code"] for problem in problems if problem["kind"] == "floating"]
        return dict(line.split(maxsplit=1) for line in lines)["port"], codes

    for command in (
        *("host create h1", "host create h2", "network create web --subnet 10.0.0.0/24"),
        *("network create wan --external out --subnet 203.0.113.0/24", "router create edge"),
        *("router interface add edge --network web", "router set-gateway edge wan"),
        "port create a --network web --host h1 --address-pair 10.0.0.200",
        "port create b --network web --host h2 --address-pair 10.0.0.200",
        "port create c --network web --host h2",
        "floating create --name vip --network wan --port a --inside 10.0.0.200",
    ):
        plait.ok(*command.split())
    plait.put(Put(keys.host("h2"), encode(LiveHost(name="h2", vtep="192.0.2.2", uplinks=("out",)))))
    assert shown() == ("none announced (assigned to a)", ["floating-host-down"])
    announce("a")
    assert shown() == ("a", ["floating-host-down"])
    announce("b")
    assert shown() == ("b (assigned to a)", [])
    assert "b (assigned to a)" in plait.ok("floating", "list").out
    row = plait.ok("floating", "show", "vip", "-o", "json").json
    assert (row["port"], row["active_port"]) == ("a", "b")
    announce("c")  # It has no pair for the address.
    assert shown() == ("b (assigned to a)", [])
    plait.ok("port", "set", "b", "--no-host")  # An unreachable host does not withdraw its announcement.
    assert shown() == ("a", ["floating-host-down"])
