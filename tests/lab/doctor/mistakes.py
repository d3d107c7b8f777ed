"""Mistakes of operators, each made for real in a lab of its own, and the finding that has to name it.

All stay within the lab's namespaces and files. The fabric's bridge stands for the network between the hosts.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import patch

from plait.agent.api.calls import CallFailed
from plait.cluster import options
from plait.cluster.files import Files, Paths
from plait.cluster.pki import certificates
from plait.intent import PortSpec
from plait.intent.cluster.host_states import read_host
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import LiveHost, Transport
from plait.store import keys
from plait.store.api import Delete


@dataclass(frozen=True)
class Mistake:
    """`problem` and `remedy` are parts of the finding. `is_fixed`: `--fix` leaves all well.

    `lab`, `agents`: their options. `is_alone`: there is no other finding, and no check is skipped.
    """

    make: Callable[[Lab], object]
    check: str
    problem: str
    remedy: str
    is_fixed: bool = False
    is_alone: bool = True
    lab: dict[str, object] = field(default_factory=dict)
    agents: dict[str, str] = field(default_factory=dict)


MISTAKES: dict[str, Mistake] = {}


def mistake(check: str, problem: str, remedy: str, **more) -> Callable:
    def register(make: Callable[[Lab], object]) -> Callable[[Lab], object]:
        MISTAKES[make.__name__] = Mistake(make, check, problem, remedy, **more)
        return make

    return register


def sh(lab: Lab, line: str, on: str = "h1") -> str:
    return lab.host(on).run("sh", "-ec", line)


def in_fabric(lab: Lab, *command: str) -> None:
    run(("ip", "netns", "exec", lab.settings.fabric, *command))


def drop_between_hosts(lab: Lab, packets: str) -> None:
    chain = f"chain way {{ type filter hook forward priority 0; {packets} drop; }}"
    in_fabric(lab, "nft", f"table bridge mistake {{ {chain}; }}")


def restart_agent(lab: Lab, host: str, **changed) -> None:
    lab.host(host).kill_agent(signal.SIGTERM)
    lab.host(host).start_agent(**changed)


def until_reported(lab: Lab, host: str, component: str) -> None:
    def is_reported() -> bool:
        try:
            return lab.host(host).ask("status")["components"].get(component, "ok") != "ok"
        except CallFailed:
            return False

    wait_until(is_reported, f"{host} reports {component}", timeout_s=60)


def until_recorded(lab: Lab, host: str, is_new: Callable[[LiveHost], bool]) -> None:
    """Wait for the record of a new agent: that of the stopped one stays for an hour."""

    def is_recorded() -> bool:
        state, _ = lab.frontend.run(lambda intent: read_host(intent.store, host))
        return state.live is not None and state.health is not None and is_new(state.live)

    lab.wait_ready(host)
    wait_until(is_recorded, f"the store has the new record of {host}")


def set_options(lab: Lab, **changed: object) -> None:
    """Change the file, as an operator does before a restart."""
    keys = lab.host("h1").agent_config() | changed
    lab.host("h1").agent_options.write_text("".join(f'{key} = "{value}"\n' for key, value in keys.items()))


def keep_socket(lab: Lab, opening: str, listed_by: str, on: str = "h1") -> None:
    """Start a program that opens a socket, and wait until ss(8) lists it."""
    program = sys.executable, "-c", f"import socket, signal; {opening}; signal.pause()"
    log, namespace = lab.directory / "holder.log", lab.host(on).namespace
    spawn(program, name="holder", journal=lab.journal.path, log=log, namespace=namespace)
    wait_until(lambda: sh(lab, f"ss -Hln {listed_by}", on), "the socket is open")


def hold_udp_port(lab: Lab, port: int) -> None:
    keep_socket(lab, f"s = socket.socket(type=2); s.bind(('', {port}))", f"-u sport = :{port}")


def use_certificate(lab: Lab, *, issued_days_ago: float = 0) -> Paths:
    now, folder = time.time() - issued_days_ago * certificates.DAY_S, lab.directory / "pki"
    authority, paths = certificates.new_authority(now), Paths(folder / "host.crt", folder / "host.key")
    paths.write(certificates.issue(authority, "host:h1", now=now))
    (folder / "ca.crt").write_bytes(authority.certificate)
    set_options(lab, tls_ca=folder / "ca.crt", tls_cert=paths.certificate, tls_key=paths.key)
    return paths


def become_member(lab: Lab) -> None:
    """Give h1 the files of a member whose managers are the fabric and h2."""
    files = Files(use_certificate(lab).key.parents[1])
    store = options.store_url(files, ["172.16.0.254:2379", "172.16.0.2:2379"])
    options.change(files, {"store": store})
    set_options(lab, store=store)


# -- options and agents


@mistake("options", "vxlan_prot", "vxlan_port")
def a_slip_in_an_option(lab: Lab) -> None:
    set_options(lab, vxlan_prot=7000)


@mistake("agent", "no agent listens", "systemctl start plait-agent")
def the_agent_is_stopped(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)


@mistake("agent", "the agent hangs", "systemctl restart plait-agent", is_alone=False)
def the_agent_hangs(lab: Lab) -> None:
    lab.host("h1").agent.id.signal(signal.SIGSTOP)


@mistake("hosts", "the agent of h2 does not run", "plait host delete h2")
def another_agent_is_stopped(lab: Lab) -> None:
    lab.host("h2").kill_agent(signal.SIGTERM)


@mistake("agent", "another agent runs as 'h2'", "a name of its own", is_alone=False)
def two_hosts_have_one_name(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)
    lab.host("h1").start_agent(host="h2", state_dir=str(lab.directory / "clone"))
    until_reported(lab, "h1", "host name")


@mistake("disk", "is not a folder", "choose another")
def the_state_folder_is_a_file(lab: Lab) -> None:
    (lab.directory / "file").touch()
    set_options(lab, state_dir=lab.directory / "file")


# -- Open vSwitch and the kernel


@mistake("switch", "ovs-vswitchd gives no answer", "restart openvswitch-switch", is_alone=False)
def ovs_vswitchd_is_dead(lab: Lab) -> None:
    lab.host("h1").switch.kill_vswitchd()


@mistake("switch", "ovsdb-server gives no answer", "restart openvswitch-switch", is_alone=False)
def ovsdb_server_is_dead(lab: Lab) -> None:
    lab.host("h1").switch.kill_ovsdb()


@mistake("switch", "no bridge br-office", "ovs-vsctl add-br br-office")
def a_mapped_bridge_is_missing(lab: Lab) -> None:
    set_options(lab, bridge_mappings="office:br-office")


@mistake("switch", "has a controller", "ovs-vsctl del-controller br-int", is_alone=False)
def the_bridge_has_another_controller(lab: Lab) -> None:
    sh(lab, f"ovs-vsctl set-controller br-int unix:{lab.host('h1').switch.rundir}/other.sock")


@mistake("former-backend", "bridge br-vlan waits for the flows", "del-fail-mode br-vlan")
def a_bridge_waits_for_neutrons_agent(lab: Lab) -> None:
    settings = "datapath_type=netdev fail_mode=secure protocols=OpenFlow10,OpenFlow13"
    controller = "set-controller br-vlan tcp:127.0.0.1:6633"
    sh(lab, f"ovs-vsctl add-br br-vlan -- set bridge br-vlan {settings} -- {controller}")


@mistake("former-backend", "1 port (int-br-ex)", "plait doctor former-backend --fix", is_fixed=True)
def a_patch_port_of_neutrons_agent_remains(lab: Lab) -> None:
    sh(
        lab,
        "ovs-vsctl add-port br-int int-br-ex -- set interface int-br-ex type=patch options:peer=phy-br-ex",
    )


@mistake("switch", "is not secure", "set-fail-mode br-int secure", is_alone=False)
def the_bridge_falls_back_to_flooding(lab: Lab) -> None:
    sh(lab, "ovs-vsctl set-fail-mode br-int standalone")


@mistake(
    "switch", "userspace TSO is on", "remove open_vswitch . other_config userspace-tso-enable", is_alone=False
)
def userspace_tso_is_on(lab: Lab) -> None:
    sh(lab, "ovs-vsctl set open_vswitch . other_config:userspace-tso-enable=true")


@mistake("switch", "flow-restore-wait", "remove open_vswitch . other_config flow-restore-wait")
def a_restore_of_flows_never_ended(lab: Lab) -> None:
    sh(lab, "ovs-vsctl set open_vswitch . other_config:flow-restore-wait=true")


@mistake("switch", "at most 100 flows", "remove open_vswitch . other_config flow-limit")
def the_flow_cache_is_tiny(lab: Lab) -> None:
    sh(lab, "ovs-vsctl set open_vswitch . other_config:flow-limit=100")


@mistake("switch", "debug messages", "vlog/set info")
def debug_logging_stayed_on(lab: Lab) -> None:
    sh(lab, "ovs-appctl vlog/set dpif_netdev:file:dbg")


@mistake("conntrack", "of at most 20 connections", "ct-set-maxconns", is_fixed=True, lab={"fast_path": False})
def the_tracker_is_full(lab: Lab) -> None:
    sh(lab, "ovs-appctl dpctl/ct-set-maxconns 20")
    lab.frontend.run(lambda intent: intent.groups.create("web"))
    client = lab.endpoint("client", network="blue", host="h1", groups=("web",))
    server = lab.endpoint("server", network="blue", host="h1", groups=("web",))
    sends = f"[s.sendto(b'', ('{server.v4}', port)) for port in range(2000, 2040)]"
    assert client.reaches(server.v4)
    client.exec(sys.executable, "-c", f"import socket; s = socket.socket(type=2); {sends}")


@mistake("kernel", "no module openvswitch", "datapath = 'auto'")
def the_kernel_lacks_the_chosen_datapath(lab: Lab) -> None:
    set_options(lab, datapath="system")


# -- the underlay


@mistake("underlay", "no device has the underlay address", "correct underlay_address", is_alone=False)
def the_underlay_address_is_gone(lab: Lab) -> None:
    sh(lab, "ip address flush dev br-ex")


@mistake(
    "underlay",
    "it is on device 'underlay'",
    "hwaddr=$(cat /sys/class/net/underlay/address) -- add-port br-ex underlay",
    is_alone=False,
)
def the_address_is_on_the_nic(lab: Lab) -> None:
    sh(lab, "ip address flush dev br-ex; ip address add 172.16.0.1/24 dev underlay")


@mistake("underlay", "the link of br-ex, is down", "check its cable", is_alone=False)
def the_cable_is_pulled(lab: Lab) -> None:
    in_fabric(lab, "ip", "link", "set", "h1", "down")


@mistake("underlay", "underlay answers ARP", "arp off", is_fixed=True)
def the_nic_answers_arp(lab: Lab) -> None:
    sh(lab, "sysctl net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.underlay.rp_filter=0")
    sh(
        lab,
        "ip link set underlay arp on",
    )


@mistake("underlay", "a second time on underlay", "rp_filter=1", is_alone=False)
def the_nic_receives_the_packets_of_its_bridge(lab: Lab) -> None:
    sh(lab, "sysctl net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.underlay.rp_filter=0")
    sh(lab, "ip link set underlay address $(ip -br link show br-ex | awk '{ print $3 }')")


@mistake("underlay", "its MAC is 02:ee:01:00:00:00", "another address", is_alone=False)
def another_machine_has_the_address(lab: Lab) -> None:
    in_fabric(lab, "ip", "address", "add", "172.16.0.1/24", "dev", "fabric")


@mistake(
    "underlay", "its MAC is 02:ee:01:00:00:00", "another address", is_alone=False, lab={"v6_underlay": True}
)
def another_machine_has_the_ipv6_address(lab: Lab) -> None:
    in_fabric(lab, "ip", "address", "add", "fd00:16::1/64", "dev", "fabric", "nodad")


@mistake("tunnels", "uses device docker0", "give docker0 other addresses", is_alone=False)
def docker_took_the_underlays_addresses(lab: Lab) -> None:
    sh(lab, "ip link add docker0 up type bridge; ip address add 172.16.0.3/31 dev docker0")


@mistake("underlay", "by vpn0 overlaps the mesh", "mesh_network", is_alone=False, lab={"encryption": True})
def a_vpn_took_the_addresses_of_the_mesh(lab: Lab) -> None:
    sh(lab, "ip link add vpn0 up type bridge; ip address add 198.19.20.1/24 dev vpn0")


@mistake("udp-ports", ") has UDP port 7948", "option vxlan_port", is_alone=False)
def a_program_took_the_port_of_a_stopped_agent(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)
    hold_udp_port(lab, 7948)


@mistake("agent", "4789: another program", "option vxlan_port", is_alone=False)
def the_agent_is_given_a_taken_port(lab: Lab) -> None:
    hold_udp_port(lab, 4789)
    restart_agent(lab, "h1", vxlan_port=4789)
    until_reported(lab, "h1", "tunnels")


# -- firewalls


@mistake("tunnels", "vxlan tunnels at UDP port 7948 are dropped on the path to h2", "allow UDP 7948")
def vxlan_is_dropped_on_the_way_out(lab: Lab) -> None:
    drop_between_hosts(lab, "iifname h1 udp dport 7948")


@mistake(
    "tunnels",
    "geneve tunnels at UDP port 7949 are dropped on the path from h3",
    "allow UDP 7949",
    lab={"hosts": 3},
)
def geneve_is_dropped_on_the_way_in(lab: Lab) -> None:
    lab.network("green", "10.1.0.0/24", transport=Transport.GENEVE)
    drop_between_hosts(lab, "iifname h3 udp dport 7949")


@mistake(
    "tunnels",
    "gre tunnels are dropped on the path to h2, but no network",
    "leave gre out",
    lab={"v6_underlay": True},
)
def gre_is_dropped(lab: Lab) -> None:
    drop_between_hosts(lab, "iifname h1 meta l4proto gre")


@mistake(
    "tunnels", "no tunnel carries a probe to h2", "allow UDP 7948, UDP 7949, IP protocol 47", is_alone=False
)
def all_tunnels_are_dropped(lab: Lab) -> None:
    drop_between_hosts(lab, "meta l4proto { udp, gre }")


@mistake("tunnels", "udp dport 7952 drop", "allow UDP 7952", is_alone=False, lab={"encryption": True})
def nftables_drops_the_mesh(lab: Lab) -> None:
    chain = "chain come { type filter hook input priority 0; udp dport 7952 drop; }"
    lab.host("h1").run("nft", f"table inet mistake {{ {chain}; }}")


@mistake("store", "--dport 2379 -j DROP", "allow TCP 2379", is_alone=False, lab={"store": "etcd"})
def iptables_drops_the_store(lab: Lab) -> None:
    sh(lab, "iptables -A OUTPUT -p tcp --dport 2379 -j DROP")


@mistake(
    "gossip",
    "TCP 7947 is closed at 1 host (h2)",
    "allow TCP 7947",
    is_alone=False,
    agents={"reach": "gossip"},
)
def the_other_host_drops_by_default(lab: Lab) -> None:
    sh(lab, "iptables -P INPUT DROP", on="h2")


@mistake(
    "gossip",
    "gossip gets no answer from 1 host (h2); this",
    "allow UDP 7947",
    is_alone=False,
    agents={"reach": "gossip"},
)
def iptables_drops_gossip(lab: Lab) -> None:
    sh(lab, "for kind in udp tcp; do iptables -A INPUT -p $kind --dport 7947 -j DROP; done")
    sh(lab, "iptables -A OUTPUT -p tcp --dport 7947 -j DROP")
    wait_until(lambda: "'dead'" in str(lab.host("h1").ask("gossip")), "h2 counts as dead", timeout_s=60)


@mistake("tunnels", "h2 can't reach 1 network (green)", "add geneve to option transports")
def a_host_lacks_a_transport(lab: Lab) -> None:
    lab.network("green", "10.1.0.0/24", transport=Transport.GENEVE)
    restart_agent(lab, "h2", transports="vxlan")
    until_recorded(lab, "h2", lambda live: len(live.transports) == 1)


@mistake("tunnels", "the underlay of h2 is IPv6", "one family", is_alone=False)
def one_host_has_an_underlay_of_ipv6(lab: Lab) -> None:
    sh(lab, "sysctl net.ipv6.conf.br-ex.disable_ipv6=0; ip address add fd00::2/64 dev br-ex nodad", on="h2")
    restart_agent(lab, "h2", underlay_address="fd00::2")
    until_recorded(lab, "h2", lambda live: live.vtep_is_v6)


# -- MTU and clocks


@mistake("mtu", "get an MTU of 1350 instead of 1450", "ask for at most 1350", is_alone=False)
def the_underlay_shrank_below_a_networks_mtu(lab: Lab) -> None:
    lab.frontend.run(lambda intent: intent.networks.create("wide", mtu_bytes=1450))
    one_host_has_a_smaller_mtu(lab)


@mistake(
    "mtu",
    "more than 1400 bytes are lost on the path to h2",
    "raise the MTU of that path to 1500",
    is_alone=False,
)
def a_switch_has_a_smaller_mtu(lab: Lab) -> None:
    in_fabric(lab, "ip", "link", "set", "h2", "mtu", "1400")
    # Without br_netfilter, a bridge forwards four bytes more, for a VLAN's tag.
    drop_between_hosts(lab, "oifname h2 ip length > 1400")


@mistake(
    "mtu", "more than 1500 bytes are lost on the path from h2", "to 9000", lab={"underlay_mtu_bytes": 9000}
)
def jumbo_frames_are_lost_in_one_direction(lab: Lab) -> None:
    drop_between_hosts(lab, "iifname h2 ip length > 1500")


@mistake("mtu", "h2 has an MTU of 1400 and others have 1500", "set it to 1500", is_alone=False)
def one_host_has_a_smaller_mtu(lab: Lab) -> None:
    sh(lab, "ip link set underlay mtu 1400; ovs-vsctl set interface br-ex mtu_request=1400", on="h2")
    restart_agent(lab, "h2")
    until_recorded(lab, "h2", lambda live: live.underlay_mtu_bytes == 1400)


@mistake(
    "underlay",
    "MTU of 1400, but other hosts know 1500",
    "restart plait-agent",
    is_alone=False,
)
def the_mtu_changed_under_the_agent(lab: Lab) -> None:
    sh(lab, "ovs-vsctl set interface br-ex mtu_request=1400")


@mistake("clocks", "10 minutes behind this host's", "timedatectl set-ntp true")
def a_clock_is_ten_minutes_behind(lab: Lab) -> None:
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    with patch.dict(os.environ, LD_PRELOAD=str(library), FAKETIME="-600", FAKETIME_DONT_FAKE_MONOTONIC="1"):
        restart_agent(lab, "h2")
    until_recorded(lab, "h2", lambda live: True)


# -- the store and certificates


@mistake("store", "gives no answer", "start the store", is_alone=False, lab={"store": "etcd"})
def etcd_is_dead(lab: Lab) -> None:
    lab.storage.stop()


@mistake("store", "there is no store at", "correct option store", is_alone=False)
def a_slip_in_the_path_of_the_store(lab: Lab) -> None:
    set_options(lab, store=f"{lab.settings.store_url}x")


@mistake("records", "alloc/vni/4096 is missing", "plait audit")
def a_claim_was_deleted_by_hand(lab: Lab) -> None:
    claims = lab.frontend.run(lambda intent: intent.store.snapshot(keys.VNIS)).items
    lab.frontend.run(lambda intent: intent.store.commit([], [Delete(key) for key in claims]))


@mistake("records", "10.9.0.0/30 of project default has allocated 100%", "add a subnet")
def a_subnet_is_full(lab: Lab) -> None:
    lab.network("tiny", "10.9.0.0/30")
    lab.endpoint("last", network="tiny", host="h1")


@mistake("certificates", "host.crt expired", "new certificate")
def a_certificate_has_expired(lab: Lab) -> None:
    use_certificate(lab, issued_days_ago=91)


@mistake("certificates", "host.crt expires", "new certificate")
def a_certificate_was_not_renewed(lab: Lab) -> None:
    use_certificate(lab, issued_days_ago=80)


@mistake("certificates", "no certificate with its key", "new certificate")
def a_key_belongs_to_another_certificate(lab: Lab) -> None:
    use_certificate(lab).key.write_bytes(certificates.new_key())


@mistake("managers", "TCP 7950 is closed at 1 manager (172.16.0.254)", "start plait-manager", is_alone=False)
def one_managers_service_is_stopped(lab: Lab) -> None:
    become_member(lab)
    keep_socket(lab, "s = socket.create_server(('', 7950))", "-t sport = :7950", on="h2")


@mistake("certificates", "the cluster has two managers", "plait cluster promote", is_alone=False)
def the_cluster_has_two_managers(lab: Lab) -> None:
    become_member(lab)


@mistake("certificates", "all users can read", "chmod o=")
def all_users_can_read_a_key(lab: Lab) -> None:
    use_certificate(lab).key.chmod(0o644)


# -- endpoints and leftovers


@mistake("hosts", "h2 has 1 port in error", "create the missing devices")
def a_port_names_no_device(lab: Lab) -> None:
    spec = PortSpec(name="slip", network="blue", host="h2", device="missing0")
    lab.frontend.run(lambda intent: intent.ports.create(spec))
    wait_until(lambda: lab.host("h2").ask("status")["ports"]["error"], "the port is in error")


@mistake(
    "endpoints",
    "pings work and TCP does not",
    "ethtool -K eth0 tx off",
    is_fixed=True,
    lab={"fast_path": False},
)
def an_endpoint_offloads_checksums(lab: Lab) -> None:
    lab.find_endpoint("on-h1").exec("ethtool", "-K", "eth0", "tx", "on")


@mistake("endpoints", "has an MTU of 1500, but its port carries 1450", "ip link set eth0 mtu 1450")
def an_endpoint_has_too_large_an_mtu(lab: Lab) -> None:
    lab.find_endpoint("on-h1").exec("ip", "link", "set", "eth0", "mtu", "1500")


@mistake("endpoints", "is set down, which cuts its endpoint off", "ip link set", is_fixed=True)
def a_container_s_link_is_set_down(lab: Lab) -> None:
    sh(lab, f"ip link set {lab.find_endpoint('on-h1').device} down")


@mistake("endpoints", "can reach this host's own programs", "rp_filter=1", is_fixed=True)
def a_tool_reset_the_sysctls_of_a_device(lab: Lab) -> None:
    sh(lab, f"sysctl net.ipv4.conf.{lab.find_endpoint('on-h1').device}.arp_ignore=0")


@mistake("leftovers", "a port for gone0", "ovs-vsctl del-port br-int gone0", is_fixed=True)
def a_port_outlived_its_device(lab: Lab) -> None:
    sh(lab, "ovs-vsctl add-port br-int gone0")


@mistake("leftovers", "view.corrupt", "remove the file", is_fixed=True)
def the_last_view_was_damaged(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)
    (lab.host("h1").directory / "state" / "view").write_text("damaged on the disk")
    lab.start_agents()


@mistake("leftovers", "from an agent with another host name", "ip netns del plait-", is_alone=False)
def the_host_was_renamed(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)
    lab.host("h1").start_agent(host="new", state_dir=str(lab.directory / "new"))
    wait_until(
        lambda: lab.host("h1").services_of("new").device in sh(lab, "ovs-vsctl show"), "the agent runs"
    )


@mistake("leftovers", "bridge br-int has tunnels of Plait", "ovs-vsctl del-br br-int", is_alone=False)
def the_bridge_was_changed(lab: Lab) -> None:
    lab.host("h1").kill_agent(signal.SIGTERM)
    set_options(lab, bridge="br-plait")
