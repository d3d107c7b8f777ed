"""Only the host's own programs have its rights, although an engine masquerades its containers as the host."""

import signal
import socket
from collections.abc import Iterator

import pytest
from tests.support.bridged import on_bridge

from plait.lab import netns
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.routing.host_uplink import GATEWAY, PROXY
from plait.net.netfilter.host_networks_guard import TABLE

BRIDGE = {4: "172.17.0.1", 6: "fd00:17::1"}
MASQUERADE = """table inet others {
    chain engine { type nat hook postrouting priority srcnat; iifname "docker0" masquerade; }
    chain early { type nat hook postrouting priority -100; iifname "virbr0" masquerade; }
}"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    # Without a cluster's defaults, because the guard must not need the host uplink.
    with Lab.up(hosts=1) as lab:
        plait(lab, "network create inner --internal --subnet 10.8.0.0/24 --subnet fd00:8::/64")
        lab.start_agents(host_networks="inner")
        lab.endpoint("db", network="inner", host="h1")
        yield lab


@pytest.fixture(scope="module")
def container(lab: Lab) -> str:
    """The namespace of a container on a bridge like Docker's."""
    lab.host("h1").run("nft", MASQUERADE)
    return on_bridge(lab, "docker0", 17)


def plait(lab: Lab, words: str) -> str:
    return lab.host("h1").run("sh", "-c", f"{plait_command()} {words}")


def source_seen(client: str, server: str, address: str, port: int = 8080) -> str | None:
    """Return the address from which a connection between two namespaces arrives; None if it does not."""
    with netns.inside(
        server, lambda: socket.create_server(("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
    ) as listener:
        listener.settimeout(1)
        try:
            with netns.inside(client, lambda: socket.create_connection((address, port), timeout=1)):
                connection, (source, *_) = listener.accept()
        except OSError:
            return None
        connection.close()
        return source.removeprefix("::ffff:")


def enters(lab: Lab, client: str) -> list[bool]:
    db = lab.find_endpoint("db")
    return [source_seen(client, db.namespace, address) is not None for address in (db.v4, db.v6)]


def restart(host: LabHost, **options: str) -> None:
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**options)


def has_guard(host: LabHost) -> bool:
    return TABLE in host.run("nft", "list tables")


def test_forwarded_packets_enter_a_network_of_the_host_only_by_the_option(lab, container):
    host = lab.host("h1")
    wait_until(lambda: all(enters(lab, host.namespace)), "the host is in the network", timeout_s=60)
    assert enters(lab, container) == [False, False]
    host.run("nft", f"flush ruleset; {MASQUERADE}")
    wait_until(lambda: has_guard(host), "the guard is back after a firewall's reload", timeout_s=60)
    assert enters(lab, container) == [False, False]
    restart(host, host_networks="inner", host_networks_from="wg0,docker*")
    wait_until(lambda: all(enters(lab, container)), "the container has the host's rights", timeout_s=60)


def test_the_host_is_out_of_its_networks_while_the_guard_cannot_be_written(lab):
    def state() -> str:
        return host.ask("status")["components"].get("networks of the host", "")

    host = lab.host("h1")
    wait_until(lambda: state() == "ok", "the host is in the network", timeout_s=60)
    host.run("nft", f"delete table {TABLE}; add table {TABLE}; add chain {TABLE} forward")
    wait_until(lambda: "its filter can't be written" in state(), "it is reported", timeout_s=60)
    assert "to-inner" not in host.run("ip", "route") + host.run("ip", "-6", "route")
    host.run("nft", f"delete table {TABLE}")
    wait_until(lambda: all(enters(lab, host.namespace)), "the host is back", timeout_s=60)


def test_a_masqueraded_client_is_not_the_host_at_a_published_port(lab, container):
    plait(lab, "network create web --subnet 10.9.0.0/24 --subnet fd00:9::/64")
    plait(lab, "host-uplink enable web")
    web = lab.endpoint("web", network="web", host="h1")
    for gateway in ("10.9.0.1", "fd00:9::1"):
        web.exec("ip", "route", "add", "default", "via", gateway)
    plait(lab, "publish web 8080")

    def seen(client: str, address: str) -> str:
        return wait_until(lambda: source_seen(client, web.namespace, address), "it is open", timeout_s=60)

    assert seen(lab.host("h1").namespace, "127.0.0.1") == GATEWAY[4]
    assert {version: seen(container, address) for version, address in BRIDGE.items()} == PROXY
    guest = on_bridge(lab, "virbr0", 18)
    assert [seen(guest, address) for address in ("172.18.0.1", "fd00:18::1")] == ["172.18.0.2", "fd00:18::2"]


def test_a_node_port_comes_before_the_dnat_of_kube_proxy(lab, container):
    """kube-proxy would forward the client into the pods' network as the node."""
    host = lab.host("h1")
    plait(lab, "network create pods --subnet 10.244.0.0/24")
    plait(lab, "host-uplink enable pods")
    pod = lab.endpoint("pod", network="pods", host="h1")
    pod.exec("ip", "route", "add", "default", "via", "10.244.0.1")
    plait(lab, "service create shop --network pods --port 8080")
    plait(lab, "backend add shop pod")
    plait(lab, "publish --service shop 30080:8080")
    dnat = "type nat hook prerouting priority dstnat; tcp dport 30080 dnat to 10.8.0.99;"
    host.run("nft", f"table ip kube {{ chain nodeports {{ {dnat} }}; }}")
    wait_until(lambda: source_seen(container, pod.namespace, BRIDGE[4], 30080), "it is open", timeout_s=60)


def test_the_guard_is_removed_with_the_last_network(lab):
    wait_until(lambda: all(enters(lab, lab.host("h1").namespace)), "the host has joined", timeout_s=60)
    restart(host := lab.host("h1"))
    wait_until(lambda: not has_guard(host), "the table is gone", timeout_s=60)
