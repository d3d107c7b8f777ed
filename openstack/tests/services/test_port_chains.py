"""Real packets pass the machines of a port chain."""

from contextlib import suppress

from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.server.conftest import MakeNetwork
from tests.services.conftest import create, wait_equal
from tests.support.traffic.wire import Wire

_FORWARDS = {"ipv4/ip_forward": 1, "ipv4/conf/all/send_redirects": 0, "ipv4/conf/eth0/send_redirects": 0}
_REQUEST, _REPLY = 8, 0


def firewall(cloud: Cloud, network: str, host: str, *, arms: int) -> tuple[Machine, str]:
    """Start a machine that routes what it receives, and return it with its port pair group."""
    machine = cloud.machine(network, host)
    ports = [machine.port]
    if arms == 2:
        second = cloud.machine(network, host)
        cloud.api.update_port(second.port, device_id=cloud.api.get_port(machine.port).device_id)
        second.exec("ip", "link", "set", "eth0", "down", "name", "eth1", "netns", machine.namespace)
        ways = [("eth0", "eth1", 1), ("eth1", "eth0", 2)]
        lines = ["link set eth1 up", f"address add {second.address}/32 dev eth1"]
        lines += [f"rule add iif {into} table {table}" for into, _, table in ways]
        lines += [f"route add default dev {out} table {table}" for _, out, table in ways]
        netns.ip_batch(lines, namespace=machine.namespace)
        ports.append(second.port)
        cloud.machines.reverse()  # The link of the second port ends in the first machine.
    devices = ("all", "eth0", "eth1")[: 1 + arms]
    netns.configure(machine.namespace, _FORWARDS | {f"ipv4/conf/{each}/rp_filter": 0 for each in devices})
    pair = create(cloud, "sfc/port_pairs", ingress=ports[0], egress=ports[-1], project_id="p")
    return machine, create(cloud, "sfc/port_pair_groups", port_pairs=[pair], project_id="p")


def passing(function: Machine, client: Machine, server: Machine, device: str = "eth0") -> set[int] | None:
    """Return the ICMP types of a ping that arrive at a function's device; None if it is not answered."""
    seen: set[int] = set()

    def note(frame: bytes) -> bool:
        if frame[12:14] == b"\x08\x00" and frame[23] == 1:
            seen.add(frame[34])
        return False

    with Wire(function.namespace, device) as wire:
        is_answered = client.reaches(server.address)
        with suppress(LabError):
            wire.until(note, timeout_s=0.1)
    return seen if is_answered else None


def test_a_one_way_chain_steers_the_classified_requests_through_machines_with_one_port(
    cloud: Cloud, network: MakeNetwork
) -> None:
    inside = network("10.0.0.0/24")
    client, server, other = (cloud.machine(inside, host) for host in ("h1", "h2", "h2"))
    (first, one), (second, two) = (firewall(cloud, inside, host, arms=1) for host in ("h2", "h1"))
    pings = {"protocol": "icmp", "destination_ip_prefix": f"{server.address}/32", "project_id": "p"}
    classifier = create(cloud, "sfc/flow_classifiers", logical_source_port=client.port, **pings)
    chain = create(
        cloud, "sfc/port_chains", port_pair_groups=[one, two], flow_classifiers=[classifier], project_id="p"
    )
    for each in (first, second):
        wait_until(lambda each=each: passing(each, client, server) == {_REQUEST}, "requests pass it")
    assert passing(first, client, other) == passing(first, other, server) == set()
    wait_equal(cloud)
    netns.configure(second.namespace, {"ipv4/ip_forward": 0})
    assert not client.reaches(server.address)
    assert server.accepts(client.namespace, 80)
    cloud.api.delete(f"/sfc/port_chains/{chain}").raise_for_status()
    wait_until(lambda: passing(first, client, server) == set(), "packets take their usual path")


def test_a_symmetric_chain_steers_both_directions_between_ports_without_port_security(
    cloud: Cloud, network: MakeNetwork
) -> None:
    inside = network("10.0.0.0/24")
    cloud.api.update_network(inside, is_port_security_enabled=False)
    client, server = cloud.machine(inside, "h1"), cloud.machine(inside, "h1")
    function, group = firewall(cloud, inside, "h2", arms=2)
    ends = {"logical_source_port": client.port, "logical_destination_port": server.port}
    classifier = create(cloud, "sfc/flow_classifiers", project_id="p", **ends)
    course = {"port_pair_groups": [group], "flow_classifiers": [classifier]}
    create(cloud, "sfc/port_chains", chain_parameters={"symmetric": True}, project_id="p", **course)
    wait_until(lambda: passing(function, client, server) == {_REQUEST}, "requests enter by the ingress")
    assert passing(function, client, server, "eth1") == {_REPLY}
    assert server.accepts(client.namespace, 80)
    wait_equal(cloud)
