"""The steps of `neutron_tempest_plugin.scenario` that random clouds don't take, on both sides.

Each test names the scenarios that it follows. Namespaces stand in for Nova's machines.
"""

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from ipaddress import ip_address
from typing import Any

import pytest

from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.outside import FAR_V4
from plait.lab.pinger import Pinger
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from tests.cloud.cloud import COMPUTE
from tests.cloud.names import expect, resolve
from tests.judge.judge import Judge
from tests.judge.layout import FAR, VLANS, Guest, Layout, Probe, Request, Thing, address
from tests.judge.random_cloud import (
    FLOATING,
    TUNNEL_MTU_BYTES,
    add_machine,
    add_network,
    add_router,
    fixed_ips,
    place,
)
from tests.judge.side import Side
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.support.outside import outside_machine
from tests.support.tagged import speak_vlan

M11, M12, M13, M41 = "10.0.1.11", "10.0.1.12", "10.0.1.13", "10.0.4.11"


def cloud(*rules: dict[str, Any], group: str = "g1") -> Layout:
    """Return a router with a tunnel network and a VLAN. Only m12 is filtered, by these ingress rules."""
    layout = Layout()
    for number in (0, 1, 4):
        add_network(layout, number)
    for each in ("g1", "g3"):
        layout.add("security_group", each, name=each, stateful=each == "g1")
    for number, rule in enumerate(({"direction": "egress"}, *rules)):
        rule = {"direction": "ingress", "security_group_id": f"@{group}", **rule}
        layout.add("security_group_rule", f"rule-{number}", **rule)
    add_router(layout, "r1", 1, 4)
    for name, host in (("m11", "h1"), ("m12", "h2"), ("m13", "h2"), ("m41", "h2")):
        add_machine(layout, name, host, [group] if name == "m12" else None)
    return layout


def follow(judge: Judge, layout: Layout, steps: Callable[[Side], None]) -> None:
    """Take the same steps on both sides."""

    def take(side: Side) -> None:
        side.change_to(layout)
        try:
            steps(side)
        except Exception as error:
            error.add_note(f"in lab {side.cloud.lab.name}")
            raise

    judge.on_both(take)


def wait_for_answer(namespace: str, to: str) -> None:
    wait_until(lambda: Pinger(namespace, [to], interval_s=0.2).is_answered(tries=2), f"{to} answers")


@contextmanager
def sockets(side: Side, *machines: str, kind: int = socket.SOCK_DGRAM, protocol: int = 0) -> Iterator[Any]:
    """Yield a socket in each of the machines."""
    with ExitStack() as stack:
        make = partial(socket.socket, socket.AF_INET, kind, protocol)
        made = [stack.enter_context(netns.inside(side.namespaces[each], make)) for each in machines]
        for each in made:
            each.settimeout(30)
        yield made


def received(side: Side, server: socket.socket) -> bytes:
    """Return what a socket has received when the barrier has passed."""
    with side.prober() as prober:
        prober.send(())
    server.setblocking(False)
    with suppress(BlockingIOError):
        return server.recv(65_535)
    return b""


def wait_for_arrival(side: Side, send: Callable[[], object], server: socket.socket, data: bytes) -> None:
    wait_until(lambda: (send(), received(side, server))[1].endswith(data), f"{data[:20]!r} arrives")


def lease(side: Side, namespace: str, values: str = "$ip/$mask $router $mtu $domain") -> str:
    """Return these values of a DHCP lease, by udhcpc's names."""
    script = side.cloud.lab.directory / "lease.sh"
    script.write_text(f'#!/bin/sh\n[ "$1" != bound ] || echo "{values}"\n')
    script.chmod(0o700)
    ask = ("udhcpc", "-i", "eth0", "-s", str(script), "-O", "mtu", "-fqn", "-t", "20", "-T", "1")
    return run(("ip", "netns", "exec", namespace, *ask)).splitlines()[-1]


def test_dhcp_gives_a_ports_own_options(judge: Judge) -> None:
    """extra_dhcp_opts"""
    layout = cloud()
    add_machine(
        layout, "m13", "h2", ["g1"], extra_dhcp_opts=[{"opt_name": "domain-name", "opt_value": "test.domain"}]
    )

    def steps(side: Side) -> None:
        assert lease(side, side.namespaces["m13"]) == f"{M13}/24 10.0.1.1 {TUNNEL_MTU_BYTES} test.domain"

    follow(judge, layout, steps)


@contextmanager
def operators_dns(side: Side) -> Iterator[None]:
    """Run the server that OVN's leases name, and the upstream servers of Plait's hosts."""
    lab = side.cloud.lab
    with ExitStack() as stack:
        for namespace in (lab.outside.far, *(host.namespace for host in lab.hosts.values())):
            stack.enter_context(dns_server(netns.RUN_NETNS / namespace))
        yield


@pytest.mark.parametrize("servers", [[], [FAR_V4]], ids=["default", "named"])
def test_the_server_of_a_lease_knows_neighbours_and_outside_names(judge: Judge, servers: list[str]) -> None:
    """dns_domain_and_name, create_and_update_port_with_dns_name"""
    layout = cloud()
    add_machine(layout, "m11", COMPUTE, ["g1"])
    layout.set("network", "n1", "dns_domain", "team.example.", unset="")
    layout.set("subnet", "n1-4", "dns_nameservers", servers, unset=[])

    def steps(side: Side) -> None:
        (guest := side.machines["m11"]).boot()
        for name in ("luke", "leia"):
            # OVN serves only the names of ports with a device.
            side.send(Request("PUT", "/ports/@m13", {"port": {"dns_name": name, "device_id": "machine"}}))
            expect(guest, f"{name}.cloud.example", M13)
            expect(guest, f"{name}.team.example", M13)
        with operators_dns(side):
            expect(guest, OWN_NAMES[0], OWN_ANSWER)

    follow(judge, layout, steps)


def test_a_provider_network_resolves_outside_names_and_a_closed_one_does_not(judge: Judge) -> None:
    """No scenario has it."""
    layout = cloud()
    add_network(layout, 3)
    add_machine(layout, "m01", "h1", ["g1"])
    add_machine(layout, "m31", COMPUTE, ["g1"])

    def steps(side: Side) -> None:
        provider, closed = side.machines["m01"], side.machines["m31"]
        side.send(Request("PUT", "/ports/@m01", {"port": {"dns_name": "web", "device_id": "machine"}}))
        provider.boot()
        closed.boot()
        with operators_dns(side):
            expect(provider, OWN_NAMES[0], OWN_ANSWER)
            expect(provider, ip_address(provider.address).reverse_pointer, "web.cloud.example.", "PTR")
            assert resolve(closed.namespace, closed.dns_servers[0], OWN_NAMES[0]) in (None, "REFUSED")

    follow(judge, layout, steps)


def test_network_nodes_serve_the_floating_ip_of_a_host_without_an_uplink(judge: Judge) -> None:
    """No scenario chooses the hosts. This is the default layout of ML2/OVN."""
    layout, public = cloud(), FLOATING["f1"]
    add_machine(layout, "m11", COMPUTE)
    layout.add("floatingip", "f1", needs=("n0-4",), floating_network_id="@n0", floating_ip_address=public)
    needs = "m11", "i1", "r1.external_gateway_info"
    layout.set("floatingip", "f1", "port_id", "@m11", unset=None, needs=needs)
    expected = {
        Probe(FAR, FAR_V4, public, "tcp", 80): (True, "m11", FAR_V4),
        Probe("m11", M11, FAR_V4, "tcp", 80): (True, FAR, public),
    }

    def steps(side: Side) -> None:
        with side.prober() as prober:
            wait_until(lambda: prober.send(expected) == expected, "both directions work", timeout_s=30)
        wait_until(lambda: side.cloud.api.get_ip(side.ids["f1"]).status == "ACTIVE", "it is active")

    follow(judge, layout, steps)


def test_a_rule_admits_a_protocol_by_its_number(judge: Judge) -> None:
    """protocol_number_rule"""

    def steps(side: Side) -> None:
        with sockets(side, "m11", "m12", kind=socket.SOCK_RAW, protocol=112) as (client, server):
            wait_for_arrival(side, lambda: client.sendto(b"admitted", (M12, 0)), server, b"admitted")
        with sockets(side, "m11", "m12", kind=socket.SOCK_RAW, protocol=113) as (client, server):
            client.sendto(b"another", (M12, 0))
            assert received(side, server) == b""

    follow(judge, cloud({"protocol": "112"}), steps)


def test_a_connection_stops_without_its_group_and_continues_with_it(judge: Judge) -> None:
    """remove_sec_grp_from_active_vm, established_tcp_session_after_re_attachinging_sg"""

    def steps(side: Side) -> None:
        def join(*groups: str) -> None:
            side.send(Request("PUT", "/ports/@m12", {"port": {"security_groups": groups}}))
            side.settle()

        with sockets(side, "m11", "m12", kind=socket.SOCK_STREAM) as (client, listener):
            listener.bind((M12, 6666))
            listener.listen()
            client.connect((M12, 6666))
            with listener.accept()[0] as server:
                join()
                client.send(b"later")
                assert received(side, server) == b""
                join("@g1")
                wait_for_arrival(side, lambda: None, server, b"later")

    follow(judge, cloud({"protocol": "tcp"}), steps)


@pytest.mark.parametrize("group", ["g1", "g3"])
def test_fragments_pass_a_group(judge: Judge, group: str) -> None:
    """fragmented_traffic_is_accepted, with a stateful and a stateless group"""

    def steps(side: Side) -> None:
        data = bytes(range(250)) * 12
        with sockets(side, "m11", "m12") as (client, server):
            server.bind((M12, 6666))
            wait_for_arrival(side, lambda: client.sendto(data, (M12, 6666)), server, data)

    follow(judge, cloud({"protocol": "udp"}, group=group), steps)


def test_a_stateless_group_admits_a_segment_of_no_connection(judge: Judge) -> None:
    """packets_of_any_connection_state_can_reach_dest"""

    def steps(side: Side) -> None:
        syn_ack = struct.pack("!HHIIBBHHH", 5555, 6666, 1, 1, 5 << 4, 0x12, 1000, 0, 0)
        with sockets(side, "m11", "m12", kind=socket.SOCK_RAW, protocol=socket.IPPROTO_TCP) as (
            client,
            server,
        ):
            wait_for_arrival(side, lambda: client.sendto(syn_ack, (M12, 0)), server, syn_ack)

    follow(judge, cloud({"protocol": "tcp"}, group="g3"), steps)


def test_the_smaller_mtu_of_two_networks_limits_pings(judge: Judge) -> None:
    """connectivity_min_max_mtu"""

    def steps(side: Side) -> None:
        def ping(size_bytes: int, *options: str) -> None:
            side.machines["m11"].exec("ping", "-c1", "-W5", "-s", str(size_bytes - 28), *options, M41)

        wait_for_answer(side.namespaces["m11"], M41)
        ping(TUNNEL_MTU_BYTES, "-Mdo")
        with pytest.raises(CommandError):
            ping(TUNNEL_MTU_BYTES + 1, "-Mdo")

    follow(judge, cloud(), steps)


def test_multicast_reaches_a_member_on_another_host(judge: Judge) -> None:
    """multicast_between_vms_on_same_network"""

    def steps(side: Side) -> None:
        group = "225.0.0.120"
        with sockets(side, "m11", "m12") as (client, member):
            member.bind((group, 5007))
            joined = socket.inet_aton(group) + socket.inet_aton(M12)
            member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, joined)
            wait_for_arrival(side, lambda: client.sendto(b"to all", (group, 5007)), member, b"to all")

    follow(judge, cloud({"protocol": "udp"}), steps)


def test_a_third_machine_without_port_security_sees_no_unicast(judge: Judge) -> None:
    """mac_learning_vms_on_same_network"""

    def steps(side: Side) -> None:
        sniff = partial(socket.socket, socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
        with (
            netns.inside(side.namespaces["m13"], sniff) as third,
            sockets(side, "m11", "m12") as (client, server),
        ):
            server.bind((M12, 6666))
            wait_for_arrival(side, lambda: client.sendto(b"private", (M12, 6666)), server, b"private")
            while packet := received(side, third):
                assert b"private" not in packet

    follow(judge, cloud({"protocol": "udp"}), steps)


@pytest.mark.parametrize(("network", "mode"), [(1, "slaac"), (1, "dhcpv6-stateless"), (4, "slaac")])
def test_a_machine_configures_ipv6_by_itself(judge: Judge, network: int, mode: str) -> None:
    """ipv6_hotplug_slaac, ipv6_hotplug_dhcpv6stateless"""
    layout, name = cloud(), f"m{network}4"
    modes = {"ipv6_ra_mode": mode, "ipv6_address_mode": mode}
    on = {"network_id": f"@n{network}", "needs": (f"n{network}",)}
    layout.add("subnet", "auto", ip_version=6, cidr="2001:db8:b::/64", **on, **modes)
    add, remove = (
        Request("PUT", f"/routers/@r1/{verb}_router_interface", {"subnet_id": "@auto"})
        for verb in ("add", "remove")
    )
    layout.things["i-auto"] = Thing(add, remove, needs=("r1", "auto"))
    own = [*fixed_ips(network, 14, [4]), {"subnet_id": "@auto"}]
    add_machine(layout, name, "h1", ["g1"], fixed_ips=own, needs=("auto",))
    layout.add("security_group_rule", "v6", security_group_id="@g1", direction="egress", ethertype="IPv6")
    layout.guests[name] = Guest(())

    def steps(side: Side) -> None:
        machine = side.machines[name]
        netns.configure(machine.namespace, {"ipv6/conf/eth0/accept_ra": 1})
        netns.ip_batch(["link set eth0 down", "link set eth0 up"], namespace=machine.namespace)
        (own,) = (each for each in machine.addresses if ":" in each)
        wait_until(lambda: own in machine.exec("ip", "-6", "address"), f"the machine has {own}")
        # OVN advertises the network's other prefix, too, and port security drops an address in that one.
        machine.exec("ping", "-c1", "-w20", "-I", own, address(5 - network, 11, 6))

    follow(judge, layout, steps)


def test_a_floating_ip_moves_to_another_port_and_to_another_router(judge: Judge) -> None:
    """floating_ip_update, reuse_ip_address_with_other_fip_on_other_router"""
    layout = cloud({"protocol": "udp"})
    add_network(layout, 3)
    add_router(layout, "r2", 3)
    add_machine(layout, "m31", "h1")
    probe = Probe(FAR, FAR_V4, FLOATING["f1"], "udp", 80)

    def steps(side: Side) -> None:
        at = {"floating_network_id": "@n0", "floating_ip_address": probe.destination}
        with side.prober() as prober:
            for machines in (("m11", "m12"), ("m31",)):
                made = side.send(Request("POST", "/floatingips", {"floatingip": at}))["floatingip"]["id"]
                for name in machines:
                    side.send(Request("PUT", f"/floatingips/{made}", {"floatingip": {"port_id": f"@{name}"}}))
                    wait_until(
                        lambda name=name: prober.send([probe])[probe] == (True, name, FAR_V4),
                        f"{name} answers",
                        timeout_s=30,
                    )
                side.send(Request("DELETE", f"/floatingips/{made}"))

    follow(judge, layout, steps)


def test_a_subport_reaches_its_network_by_its_tag(judge: Judge) -> None:
    """subport_connectivity"""
    layout = cloud()
    add_machine(layout, "m45", "h1")
    same_mac = place(1, 15) | {"mac_address": layout.body("m45")["mac_address"]}
    layout.add("port", "subport", fixed_ips=fixed_ips(1, 15), port_security_enabled=False, **same_mac)
    tagged = [{"port_id": "@subport", "segmentation_type": "vlan", "segmentation_id": 10}]
    layout.add("trunk", "trunk", port_id="@m45", sub_ports=tagged, needs=("m45", "subport"))
    layout.guests["m45"] = Guest(("10.0.1.15/24",))

    def steps(side: Side) -> None:
        speak_vlan(side.namespaces["m45"], "eth0", 10)
        wait_for_answer(side.namespaces["m45"], M13)

    follow(judge, layout, steps)


def test_a_bare_metal_machine_gets_dhcp_a_router_and_dns(judge: Judge) -> None:
    """No scenario has it, because they would need hardware."""
    layout = cloud()
    metal = {"binding:vnic_type": "baremetal", "binding:host_id": "node-1", "device_owner": "compute:nova"}
    layout.add("port", "metal", fixed_ips=fixed_ips(4, 20), **metal, **place(4, 20))

    def steps(side: Side) -> None:
        with outside_machine(side.cloud.lab.outside, "metal", "10.0.4.20/24", vlan=VLANS[4]) as machine:
            own = f"link set eth0 address {layout.body('metal')['mac_address']}"
            netns.ip_batch([own, "route add default via 10.0.4.1"], namespace=machine)
            assert lease(side, machine).startswith("10.0.4.20/24 10.0.4.1 1500")
            for to in (M41, M11, M13, FAR_V4):
                wait_for_answer(machine, to)
            server, *routes = lease(side, machine, "$dns $staticroutes").split()
            if f"{server}/32" in routes:
                netns.ip_batch([f"route add {server} dev eth0"], namespace=machine)
            with operators_dns(side):
                wait_until(lambda: resolve(machine, server, OWN_NAMES[0]) == OWN_ANSWER, "DNS answers")

    follow(judge, layout, steps)
