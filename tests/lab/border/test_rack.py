"""A default cluster and a rack whose bridge has no address, so that FRR announces only MACs."""

import os
import re
import shutil
import signal
from functools import partial

import pytest
from tests.lab.border.conftest import Site, answerer, eventually, wait_reaches
from tests.lab.evpn.fabric import assert_talk
from tests.lab.observe.conftest import do, plait
from tests.support.traffic.capture import Capture
from tests.support.traffic.tunnelled import Kind, carried
from tests.support.traffic.upcalls import PORT, Connections, needs_kernel

from plait.lab import netns
from plait.lab.answering import TCP_PORT, Answering
from plait.lab.endpoint import Endpoint
from plait.lab.pinger import Pinger


def test_only_the_shared_network_crosses_and_nothing_plain_passes_between_hosts(site: Site) -> None:
    lab, rack = site.lab, site.rack
    capture = Capture.start(lab, "h1")
    rack.segment(lab.network("payroll", "10.1.0.0/24", "fd00:1::/64").vni)
    near, far = (lab.endpoint(f"pay-{host}", network="payroll", host=host) for host in ("h1", "h2"))
    wait_reaches(near, far)
    assert not any(map(near.reaches, site.machine.addresses))
    assert_talk(site.one, site.machine)
    assert_talk(site.machine, site.two)
    wait_reaches(site.one, site.two)
    frames = [*carried(capture.stop()["h1"].read_bytes())]
    assert {frame.kind for frame in frames} >= {Kind.ARP, Kind.ND, Kind.UNICAST}
    assert all(frame.vni == 100 and rack.host.address in (frame.sender, frame.receiver) for frame in frames)
    routes = rack.ask("show bgp l2vpn evpn")
    assert site.one.mac in routes
    assert near.mac not in routes


@pytest.mark.parametrize("address", ["10.1.0.201/24", "fd00:1::201/64"])
def test_a_machine_that_has_never_sent_is_reached_also_after_its_mac_has_aged_out(
    site: Site, address: str
) -> None:
    mac, ip = f"02:aa:00:00:01:{len(address):02x}", address.partition("/")[0]
    quiet = site.lab.plain_endpoint(f"quiet{len(address)}", "h4", mac=mac, addresses=(address,))
    # Linux would report its multicast groups, and the bridge would learn its MAC from that.
    silent = (
        "add table ip6 q; add chain ip6 q q { type filter hook output priority 0; ip6 daddr ff02::16 drop; }"
    )
    quiet.exec("nft", silent)
    # On a busy machine the route may come after the usual three requests.
    netns.configure(site.one.namespace, {f"ipv{version}/neigh/eth0/mcast_solicit": 10 for version in (4, 6)})
    site.rack.plug(quiet, 100)
    assert mac not in site.rack.ask("show evpn mac vni 100")
    assert site.one.ping(ip, count=1, wait_s=10).lost == 0

    quiet.exec("ip", "neigh", "flush", "all")
    site.rack.host.run("bridge", "fdb", "del", mac, "dev", quiet.device, "master")
    eventually(lambda: mac not in str(site.one.host.ask("bgp_routes")), "the MAC is withdrawn")
    eventually(lambda: mac not in plait(site.lab, "network foreign web")[1], "the hosts follow")
    assert site.one.ping(ip, count=1, wait_s=10).lost == 0


def test_a_service_answers_the_rack_if_its_backend_s_group_allows_that(site: Site) -> None:
    lab, machine, addresses = site.lab, site.machine, ("10.1.0.80", "fd00:1::80")
    do(
        lab,
        "group create guarded",
        f"service create shop --network web --port 80:{TCP_PORT} --address {' --address '.join(addresses)}",
    )
    first = lab.endpoint("first", network="web", host="h2", groups=("guarded",))
    do(lab, "backend add shop first", "backend add shop one")
    with Answering(first), Answering(site.one):
        wait_reaches(first, machine)
        for client, own, service in zip(machine.addresses, first.addresses, addresses, strict=True):
            assert (answerer(machine, own, TCP_PORT), answerer(machine, service, 80)) == ("", "")
            assert plait(lab, f"why {client} first:{TCP_PORT}")[1].startswith("does not pass")
            do(lab, f"rule add guarded --cidr {client} --protocol tcp --port {TCP_PORT}")
            assert eventually(partial(answerer, machine, service, 80), "the service answers") == "first"
            assert answerer(machine, own, TCP_PORT) == "first"
            do(lab, f"why {client} first:{TCP_PORT}")
        do(lab, "backend remove shop first")
        eventually(lambda: answerer(machine, addresses[0], 80) == "one", "the service moves to h1")


def test_a_shared_router_is_the_gateway_of_a_rack_that_only_bridges(site: Site) -> None:
    lab, ends = site.lab, []
    do(lab, "router create gate", "router set gate --export-target *:6000")
    for third in (5, 6, 7):
        subnets = f"--subnet 10.{third}.0.0/24 --subnet fd00:{third}::/64"
        do(
            lab,
            f"network create n{third} --vni {third}00 {subnets}",
            f"router interface add gate --network n{third}",
        )
    for third in (5, 6):
        do(lab, f"network share n{third} --target *:{third}00")
        site.rack.segment(third * 100)
        addresses = f"10.{third}.0.200/24", f"fd00:{third}::200/64"
        ends.append(
            lab.plain_endpoint(f"m{third}", "h4", mac=f"02:aa:00:00:02:0{third}", addresses=addresses)
        )
        site.rack.plug(ends[-1], third * 100)
    ends += [lab.endpoint(f"behind-{host}", network="n7", host=host) for host in ("h1", "h2")]
    for end, third in zip(ends, (5, 6, 7, 7), strict=True):
        for gateway in (f"10.{third}.0.1", f"fd00:{third}::1"):
            end.exec("ip", "route", "replace", "default", "via", gateway)
    capture, (machine, *others) = Capture.start(lab, "h1"), ends
    for other in others:
        wait_reaches(machine, other)
    resolved = "reg10=0xa0500c8"  # 10.5.0.200
    eventually(lambda: resolved in str(lab.host("h2").switch.flows()), "the machine's address has a flow")
    eventually(lambda: machine.reaches("10.5.0.1"), "the gateway answers")
    frames = [*carried(capture.stop()["h1"].read_bytes())]
    assert all(site.rack.host.address in (frame.sender, frame.receiver) for frame in frames)
    ping = partial(ends[-1].exec, "sh", "-c", "ping -c 1 -W 10 10.5.0.99; true")
    eventually(lambda: "Host Unreachable" in ping(), "an address without a machine gets an error")
    do(lab, "router delete gate --force", "network unshare n5", "network unshare n6")


def pings_received(sender: Endpoint, receiver: Endpoint) -> int:
    """Send three pings to each address, and count them at the receiver, because its replies may be lost."""

    def echoes() -> int:
        counters = receiver.exec("nstat", "-asz", "IcmpInEchos", "Icmp6InEchos")
        return sum(map(int, re.findall(r"InEchos +(\d+)", counters)))

    before = echoes()
    for address in receiver.addresses:
        sender.exec("sh", "-c", f"ping -c 3 -i 0.2 -W 1 {address}; true")
    return echoes() - before


@pytest.mark.slow
def test_no_foreign_packet_reaches_a_left_out_host_or_passes_a_disabled_network(site: Site) -> None:
    lab, add_rack = site.lab, f"bgp add {site.rack.host.address} --as 65000"
    do(lab, "router create door", "router set door --export-target *:6000")
    for name, third in (("hall", 8), ("books", 9)):
        subnets = f"--subnet 10.{third}.0.0/24 --subnet fd00:{third}::/64"
        do(
            lab,
            f"network create {name} --vni {third}00 {subnets}",
            f"router interface add door --network {name}",
        )
    do(lab, "network share hall --target *:800")
    site.rack.segment(800)
    machine = lab.plain_endpoint(
        "m8", "h4", mac="02:aa:00:00:02:08", addresses=("10.8.0.200/24", "fd00:8::200/64")
    )
    site.rack.plug(machine, 800)
    near, far = (lab.endpoint(f"books-{host}", network="books", host=host) for host in ("h1", "h2"))
    for end, third in ((machine, 8), (near, 9), (far, 9)):
        for gateway in (f"10.{third}.0.1", f"fd00:{third}::1"):
            end.exec("ip", "route", "replace", "default", "via", gateway)
    wait_reaches(machine, far)
    assert pings_received(machine, far) == 6

    do(lab, f"{add_rack} --host h1")
    site.wait_for("why 10.8.0.200 books-h2", "host 'h2' of 'books-h2' has no border")
    wait_reaches(machine, near)
    wait_reaches(near, far)
    site.wait_for("why 10.8.0.200 books-h1", "counts as a machine behind VTEP")
    assert [pings_received(machine, near), pings_received(machine, far), pings_received(far, machine)] == [
        6,
        0,
        0,
    ]

    # h3 speaks no BGP, so h2 has a border that leads to another fabric than the rack's.
    do(lab, f"bgp add {lab.host('h3').address} --as 65000 --host h2")
    site.wait_for("why 10.8.0.200 books-h2", "host 'h2' has no BGP route")
    wait_reaches(near, far)
    assert (pings_received(machine, near), pings_received(machine, far)) == (6, 0)
    do(lab, f"bgp remove {lab.host('h3').address}")

    do(lab, "network set hall --disabled")
    site.wait_for("why 10.8.0.200 books-h1", "network 'hall' is disabled")
    eventually(lambda: not near.reaches("10.8.0.200"), "h1 has disabled the network")
    assert [pings_received(machine, near), pings_received(near, machine)] == [0, 0]

    do(lab, "network set hall --enabled", add_rack)
    wait_reaches(machine, far)
    wait_reaches(site.machine, site.two)
    do(lab, "router delete door --force", "network unshare hall")


@needs_kernel
def test_new_connections_across_the_border_stay_in_the_kernel(site: Site) -> None:
    lab, machine, addresses = site.lab, site.machine, ("10.1.0.81", "fd00:1::81")
    servers = site.one.namespace, lab.endpoint("second", network="web", host="h1").namespace
    create = f"service create counted --network web --port {PORT} --address {' --address '.join(addresses)}"
    do(lab, create, "backend add counted one second")
    for service, foreign in zip(addresses, machine.addresses, strict=True):
        Connections(machine.namespace, service, servers).assert_cached(lab)
        Connections(site.two.namespace, foreign, [machine.namespace]).assert_cached(lab)


@pytest.mark.slow
def test_a_restarted_agent_sends_no_flow_and_loses_no_packet_at_the_border(site: Site) -> None:
    host, daemons = site.one.host, [*site.lab.journal.speakers()]
    # Once a new port is up, the agent has also applied the changes of earlier tests.
    wait_reaches(site.machine, site.lab.endpoint("latest", network="web", host="h1"))
    wait_reaches(site.machine, site.one)
    pings = Pinger(site.machine.namespace, site.one.addresses, interval_s=0.02).start()
    host.kill_agent(signal.SIGTERM)
    host.start_agent()
    site.lab.wait_ready("h1")
    site.wait_for("status", "all is well")
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=10).lost == 0
    assert (host.ask("status")["sent"], [*site.lab.journal.speakers()]) == (0, daemons)


@pytest.mark.slow
def test_a_restarted_agent_replaces_a_gobgp_that_was_updated(site: Site, tmp_path, monkeypatch) -> None:
    host, installed, program = site.one.host, shutil.which("gobgpd"), tmp_path / "gobgpd"

    def restart_with_a_new_program() -> None:
        program.unlink(missing_ok=True)
        shutil.copy(installed, program)
        host.start_agent()
        site.lab.wait_ready("h1")
        site.wait_for("status", "all is well")
        (daemon,) = site.lab.journal.speakers("h1")
        assert os.readlink(f"/proc/{daemon.pid}/exe") == str(program)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    host.kill_agent(signal.SIGTERM)
    (first,) = site.lab.journal.speakers("h1")
    first.signal(signal.SIGTERM)
    assert first.wait_gone(30)
    restart_with_a_new_program()
    host.kill_agent(signal.SIGTERM)
    restart_with_a_new_program()
    wait_reaches(site.machine, site.one)


@pytest.mark.slow
def test_failures_of_bgp_are_faults_and_cost_no_packet_inside(site: Site) -> None:
    lab, rack = site.lab, site.rack.host.address
    wait_reaches(site.one, site.two)
    pings = Pinger(site.one.namespace, site.two.addresses, interval_s=0.05).start()
    (daemon,) = lab.journal.speakers("h1")
    daemon.signal(signal.SIGSTOP)
    site.wait_for("status -o json", '"code": "bgp-daemon"')
    daemon.signal(signal.SIGKILL)
    site.wait_for("status", "all is well")

    neighbour = lab.journal.process("h4/bgpd")
    assert neighbour is not None
    neighbour.id.signal(signal.SIGSTOP)
    site.wait_for("status", f"BGP neighbor {rack} has no session")
    neighbour.id.signal(signal.SIGCONT)

    do(lab, f"bgp add {rack} --as 65007")
    is_logged = "version 3." in site.one.host.run("gobgpd", "--version")
    site.wait_for(
        "status", f"BGP neighbor {rack} is in {'AS 65000' if is_logged else 'another AS'}, not 65007"
    )
    do(lab, f"bgp add {rack} --as 65000", "network share web --target 65000:7")
    site.wait_for("status", "its route target is 65000:100, not 65000:7")
    do(lab, "network share web --target 65000:100")
    site.wait_for("status", "all is well")
    wait_reaches(site.one, site.machine)
    assert pings.stop(wait_s=10).lost == 0


def test_unsharing_closes_the_network_and_the_last_neighbour_leaves_nothing(site: Site) -> None:
    """The last test of this lab."""
    lab, switch = site.lab, site.one.host.switch
    wait_reaches(site.machine, site.one)
    do(lab, "network unshare web")
    eventually(lambda: site.one.mac not in site.rack.ask("show bgp l2vpn evpn"), "the routes are withdrawn")
    assert not any(map(site.machine.reaches, site.one.addresses))
    do(lab, f"bgp remove {site.rack.host.address}")
    eventually(lambda: not [*lab.journal.speakers("h[12]")], "GoBGP has ended")
    eventually(lambda: "plait-border" not in switch.vsctl("show"), "the tunnel port is gone")
    eventually(lambda: '"bgp-' not in plait(lab, "status -o json")[1], "no fault of BGP is left")
