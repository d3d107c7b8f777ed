"""Plait beside other programs' forward chains: real rules, and real packets across a namespace.

`bridged` stands for a container on a bridge of Docker's, and `moved` for the same one behind the host uplink.
"""

import asyncio
import os
import re
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import permutations, product

import pytest
from tests.net.conftest import run
from tests.support.reachability import KINDS, Probe, arriving
from tests.support.rulesets import random_firewall
from tests.support.tiers import sized

from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.firewall import HostFirewall
from plait.doctor.checks import programs
from plait.doctor.facts import Finding
from plait.model.routing.host_uplink import Listener
from plait.model.security.policy import Protocol
from plait.net.devices.namespaces import inside
from plait.net.firewall import forward_rules, legacy, listing, moves
from plait.net.firewall.matches import ACCEPT, Packet, Unnamed
from plait.net.firewall.rules import decisions
from plait.net.host_uplink import firewalls, forwarding
from plait.net.host_uplink.link import DEVICE
from plait.net.host_uplink.ruleset import TABLE, Guard, Ruleset, Target
from plait.net.netfilter import nftables

DEVICES = {"far": "eth0", "vpn": "wg0", "bridged": "br-0a", "moved": DEVICE}
HOST = f"forward-{os.getpid()}-host"
MACHINES = {name: f"forward-{os.getpid()}-{name}" for name in DEVICES}
PORTS = 25, 443
REJECT = "-A FORWARD -j REJECT"
FORMER = [f"-A FORWARD {flag} {DEVICE} -j ACCEPT" for flag in ("-i", "-o")]
DOCKER = ["-N DOCKER-USER", "-A FORWARD -j DOCKER-USER"]
UFW = ["-N ufw-reject", "-A ufw-reject -j REJECT", "-A FORWARD -j ufw-reject", "-P FORWARD DROP"]
OUT, IN = "moved > far 443/tcp v4", "far > moved 443/tcp v4"


def address(name: str, version: int, number: int | str = 2) -> str:
    subnet = list(DEVICES).index(name)
    return f"10.0.{subnet}.{number}" if version == 4 else f"fd00:{subnet + 1}::{number}"


def prefix(name: str, version: int) -> str:
    return address(name, 4, "0/24") if version == 4 else address(name, 6, "/64")


@pytest.fixture(autouse=True)
def _hosts() -> Iterator[None]:
    for name in (HOST, *MACHINES.values()):
        run("ip", "netns", "add", name)
    try:
        for name in DEVICES:
            connect(name)
        sh(f"ip route add default via {address('far', 4)}; ip route add default via {address('far', 6)}")
        sh(f"ip route change {prefix('moved', 4)} dev {DEVICE} mtu 1400")
        yield
    finally:
        for name in (HOST, *MACHINES.values()):
            run("ip", "netns", "del", name)


@pytest.fixture
def _router() -> None:
    sh("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")


router = pytest.mark.usefixtures("_router")


def connect(name: str) -> None:
    """Neighbours are static, so that the kernel delivers each packet within the call that sends it."""
    device, peer, macs = DEVICES[name], MACHINES[name], ("02:00:00:00:00:01", "02:00:00:00:00:02")
    lines = [
        [f"link add {device} address {macs[0]} up type veth peer eth0 address {macs[1]} netns {peer}"],
        [],
    ]
    lines[1].append("link set eth0 up")
    for version, (side, own) in product((4, 6), enumerate((device, "eth0"))):
        here, there = address(name, version, 1 + side), address(name, version, 2 - side)
        lines[side].append(f"address add {here}/{'24' if version == 4 else '64 nodad'} dev {own}")
        lines[side].append(f"neighbour add {there} lladdr {macs[1 - side]} dev {own}")
        lines[side] += [f"route add default via {there}"] * side
    here, there = ("\n".join(each) for each in lines)
    sh(f"ip -b - <<END\n{here}\nEND\nip -n {peer} -b - <<END\n{there}\nEND")


def sh(commands: str) -> str:
    return run("ip", "netns", "exec", HOST, "sh", "-ec", commands)


def iptables(tool: str, *rules: str) -> None:
    sh("\n".join(f"{tool} -w {each}" for each in rules))


def nft(rules: str, more: str = "") -> None:
    chain = f"chain forward {{ type filter hook forward priority 0; {rules}\n}}"
    sh(f"nft -f - <<'END'\ntable inet own {{\n{more}\n{chain}\n}}\nEND")


PROBES = [
    Probe(sender, destination, address(destination, version), kind, port)
    for (sender, destination), version, kind, port in product(permutations(DEVICES, 2), (4, 6), KINDS, PORTS)
]


def passing() -> set[str]:
    return arriving(MACHINES, dict.fromkeys(MACHINES, PORTS), PROBES, quiet_s=0.05)


def reconcile() -> dict[str, str]:
    """Act as the agent with port 443 published; return the faults by their codes."""
    firewall, target = HostFirewall(), Target(address("moved", 4), 443, "")
    port = HostPort("", Listener(Protocol.TCP, "0.0.0.0", 443), None, target, is_translated=True)
    inside(HOST, firewall.open)
    inside(HOST, lambda: firewall.judge([port]))
    return {fault.kind.code: fault.text for fault in firewall.faults}


def doctor_finds() -> list[str]:
    async def check() -> list[str]:
        return [each.fault.text async for each in programs.forwarding(None) if isinstance(each, Finding)]

    return inside(HOST, lambda: asyncio.run(check()))


def paste(fault: str) -> None:
    sh(re.search("run '([^']*)', and add", fault)[1])


def rules() -> str:
    return sh("nft --stateless --handle list ruleset 2>/dev/null; iptables-legacy-save | grep -e ^-A || true")


# -- Docker's chain


@router
@pytest.mark.parametrize(
    ("tool", "others"),
    [
        ("iptables-nft", [REJECT]),
        ("iptables-nft", [REJECT, *FORMER]),
        (
            "iptables-nft",
            [f"{REJECT} -m comment --comment 'the rest'", "-A FORWARD -o docker0 -j DOCKER-USER"],
        ),
        ("iptables-nft", [*UFW, *FORMER]),
        ("iptables-nft", ["-A FORWARD -p tcp --dport 443 -j DROP"]),
        ("iptables-legacy", [REJECT, *FORMER]),
    ],
)
def test_both_directions_pass_between_docker_user_and_the_later_rules(tool: str, others: list[str]) -> None:
    iptables(tool, *DOCKER, *others)
    assert not {OUT, IN} & passing()
    assert reconcile() == {}
    assert {OUT, IN} <= passing()
    assert sh(f"{tool} -w -S").count(DEVICE) == 2
    iptables(tool, "-A DOCKER-USER -j REJECT")
    assert reconcile().keys() == {"firewall-drops-egress"}
    assert not {OUT, IN} & passing()
    assert doctor_finds() == list(reconcile().values())
    inside(HOST, firewalls.close_all)
    assert DEVICE not in rules()


@router
def test_a_chain_gets_docker_s_treatment_once_docker_starts() -> None:
    iptables("iptables", *UFW)
    assert reconcile().keys() == {"firewall-drops-port"}
    iptables("iptables", "-N DOCKER-USER", "-I FORWARD -j DOCKER-USER")
    assert reconcile() == {}
    assert {OUT, IN} <= passing()
    assert rules().count(DEVICE) == 2


@router
def test_the_policy_of_a_docker_without_bridges_closes_no_port() -> None:
    iptables(
        "iptables", "-P FORWARD DROP", "-N DOCKER-ISOLATION-STAGE-1", "-A DOCKER-ISOLATION-STAGE-1 -j RETURN"
    )
    assert reconcile() == {}
    assert {OUT, IN} <= passing()
    iptables("iptables", "-F")
    assert reconcile().keys() == {"firewall-drops-port"}


# -- established connections

ESTABLISHED = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
ISOLATION = "DOCKER-ISOLATION-STAGE-1"
OF_ALL_DOCKERS = [
    "-P FORWARD DROP",
    *DOCKER,
    *(f"-N {name}" for name in ("DOCKER", ISOLATION, "DOCKER-ISOLATION-STAGE-2")),
    f"-A {ISOLATION} -i br-0a ! -o br-0a -j DOCKER-ISOLATION-STAGE-2",
    "-A DOCKER-ISOLATION-STAGE-2 -o br-0a -j DROP",
]
DOCKERS = {
    20: [
        *OF_ALL_DOCKERS,
        f"-A FORWARD -j {ISOLATION}",
        f"-A FORWARD -o br-0a {ESTABLISHED}",
        "-A FORWARD -o br-0a -j DOCKER",
        "-A FORWARD -i br-0a ! -o br-0a -j ACCEPT",
    ],
    28: [
        *OF_ALL_DOCKERS,
        *(f"-N DOCKER-{name}" for name in ("FORWARD", "CT", "BRIDGE")),
        "-A FORWARD -j DOCKER-FORWARD",
        *(f"-A DOCKER-FORWARD -j {name}" for name in ("DOCKER-CT", ISOLATION, "DOCKER-BRIDGE")),
        "-A DOCKER-FORWARD -i br-0a -o br-0a -j DROP",
        "-A DOCKER-FORWARD -i br-0a ! -o br-0a -j ACCEPT",
        f"-A DOCKER-CT -o br-0a {ESTABLISHED}",
        "-A DOCKER-BRIDGE -o br-0a -j DOCKER",
        "-A DOCKER ! -i br-0a -o br-0a -j DROP",
    ],
}
Talk = Callable[[], list[bool]]


@pytest.fixture
def converse() -> Iterator[Callable[..., Talk]]:
    """Opens a connection of UDP. The result sends a datagram each way, and returns which ones arrive."""

    def bound(name: str, version: int) -> socket.socket:
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        end = stack.enter_context(inside(MACHINES[name], partial(socket.socket, family, socket.SOCK_DGRAM)))
        end.bind((address(name, version), 5000))
        return end

    def arrives(sender: socket.socket, receiver: socket.socket) -> bool:
        sender.sendto(b"?", receiver.getsockname())
        return bool(select.select([receiver], [], [], 0.1)[0] and receiver.recv(1))

    def opened(client: str = "moved", server: str = "far", version: int = 4) -> Talk:
        ends = bound(client, version), bound(server, version)
        assert [arrives(*each) for each in permutations(ends)] == [True, True]
        return lambda: [arrives(*each) for each in permutations(ends)]

    with ExitStack() as stack:
        yield opened


def write(tool: str, *lines: str) -> None:
    sh(f"{tool}-restore -w --noflush <<'END'\n*filter\n" + "\n".join(lines) + "\nCOMMIT\nEND")


def packets_in_docker_s_chains(tool: str) -> str:
    return sh(f"{tool}-save -c | grep -e '-j {ISOLATION}'")


def takes_the_shortcut(tool: str, talk: Talk) -> bool:
    before = packets_in_docker_s_chains(tool)
    assert talk() == [True, True]
    return packets_in_docker_s_chains(tool) == before


@router
@pytest.mark.parametrize(
    ("tool", "docker"),
    [("iptables-nft", 20), ("iptables-nft", 28), ("iptables-legacy", 20), ("ip6tables-nft", 28)],
)
def test_an_established_connection_skips_docker_s_rules_until_docker_user_bans_it(
    converse, tool: str, docker: int
) -> None:
    write(tool, *DOCKERS[docker])
    assert reconcile() == {}
    version = 6 if "6" in tool else 4
    talk = converse(version=version)
    assert takes_the_shortcut(tool, talk)
    write(tool, *(f"-A DOCKER-USER {end} {address('far', version)} -j DROP" for end in ("-s", "-d")))
    assert talk() == [False, False]
    inside(HOST, firewalls.close_all)
    assert DEVICE not in sh(f"{tool}-save")


@router
@pytest.mark.parametrize(
    ("docker", "ban"),
    [
        (28, ["-I FORWARD 4 -s {} -j DROP"]),
        (28, ["-N f2b", "-A f2b -s {} -j REJECT", "-I FORWARD 3 -j f2b"]),
        (28, ["-I DOCKER-FORWARD -s {} -j DROP"]),
        (28, ["-N DOCKER-BANS", "-A DOCKER-BANS -s {} -j DROP", "-I DOCKER-CT -j DOCKER-BANS"]),
        (28, [f"-I {ISOLATION} ! -d 192.0.2.0/24 -i br-0a -j DROP"]),
        (20, ["-I FORWARD 5 -s {} -j DROP"]),
        (20, [f"-I {ISOLATION} -s {{}} -j DROP"]),
    ],
)
def test_a_refusal_among_docker_s_rules_ends_an_established_connection(converse, docker, ban) -> None:
    write("iptables", *DOCKERS[docker])
    reconcile()
    talk = converse("bridged", "moved")
    write("iptables", *(each.format(address("bridged", 4)) for each in ban))
    inside(HOST, lambda: firewalls._apply(listing.read(), partial(forward_rules.edit, probes=[])))
    assert not talk()[0], "the refusal waits for the shortcut's new place"
    reconcile()
    assert not talk()[0]
    settled = rules()
    reconcile()
    assert rules() == settled


@router
@pytest.mark.parametrize("docker", DOCKERS)
def test_the_shortcut_follows_a_restart_of_docker_and_then_rests(converse, docker: int) -> None:
    write("iptables", *DOCKERS[docker])
    reconcile()
    talk = converse()
    for name in (ISOLATION if docker == 20 else "DOCKER-FORWARD", "DOCKER-USER"):
        write("iptables", f"-D FORWARD -j {name}", f"-I FORWARD -j {name}")
    assert not takes_the_shortcut("iptables", talk)
    assert reconcile() == {}
    assert takes_the_shortcut("iptables", talk)
    settled = rules()
    assert reconcile() == {}
    assert (rules(), settled.count(DEVICE)) == (settled, 4)


@router
def test_a_docker_that_keeps_displacing_the_shortcut_is_no_fault(monkeypatch) -> None:
    def read(real=listing.read) -> list[listing.Table]:
        write("iptables", "-D FORWARD -j DOCKER-FORWARD", "-I FORWARD 2 -j DOCKER-FORWARD")
        return real()

    write("iptables", *DOCKERS[28])
    monkeypatch.setattr(listing, "read", read)
    assert reconcile() == {}


@router
def test_the_shortcut_leaves_with_docker_s_jumps() -> None:
    write("iptables", *DOCKERS[28])
    reconcile()
    write("iptables", "-D FORWARD -j DOCKER-USER", "-D FORWARD -j DOCKER-FORWARD")
    assert reconcile().keys() == {"firewall-drops-port"}
    assert f"{DEVICE} -m conntrack --ctstate" not in sh("iptables-save")
    assert {OUT, IN} & passing() == {OUT}


def test_the_shortcut_has_a_comment_by_which_earlier_versions_remove_it() -> None:
    write("iptables", *DOCKERS[28])
    reconcile()
    added = set(sh(f"iptables -S | grep {DEVICE}").splitlines()) - set(FORMER)
    assert ['comment "Plait: replies"' in rule for rule in added] == [True, True]


# -- the operator's chains

NO_MAIL = "tcp dport 25 drop"
OPERATORS = {
    "policy": lambda: nft(f"policy drop; {NO_MAIL}; log prefix dropped"),
    "resets": lambda: nft(f"{NO_MAIL}; meta l4proto tcp reject with tcp reset; counter reject"),
    "inner chain": lambda: nft("jump inner", f"chain inner {{ {NO_MAIL}; drop; }}"),
    "map": lambda: nft("policy drop; tcp dport vmap { 25 : drop, 26 : accept }"),
    "iptables": lambda: iptables("iptables", "-A FORWARD -p tcp --dport 25 -j DROP", *UFW),
    "legacy": lambda: iptables("iptables-legacy", "-A FORWARD -p tcp --dport 25 -j DROP", REJECT),
}


@router
@pytest.mark.parametrize("kind", OPERATORS)
def test_only_egress_passes_behind_the_operator_s_rules_until_the_printed_rule_is_added(kind: str) -> None:
    OPERATORS[kind]()
    before = rules()
    (fault,) = reconcile().values()
    assert "closes published port 443/tcp" in fault
    of_tcp = {each for each in passing() if each.endswith("/tcp v4")}
    assert of_tcp == {f"moved > {each} 443/tcp v4" for each in ("far", "vpn", "bridged")}
    settled = rules()
    assert reconcile().keys() == {"firewall-drops-port"}
    assert rules() == settled
    inside(HOST, firewalls.close_all)
    assert rules() == before
    paste(*reconcile().values())
    assert reconcile() == {}
    assert {each for each in passing() if "> moved" in each and "far" in each and "v4" in each} == {IN}


@router
def test_a_refusal_that_is_appended_later_comes_first() -> None:
    nft("policy drop")
    reconcile()
    sh("nft add rule inet own forward tcp dport 443 drop")
    faults = reconcile()
    assert OUT not in passing()
    paste(faults["firewall-drops-egress"])
    assert "firewall-drops-egress" not in reconcile()
    assert {OUT, IN} & passing() == {OUT}


@router
def test_a_port_for_chosen_clients_is_no_fault() -> None:
    nft(f"policy drop; ip saddr {address('vpn', 4)} tcp dport 443 accept")
    assert reconcile() == {}
    assert {IN, "vpn > moved 443/tcp v4"} & passing() == {"vpn > moved 443/tcp v4"}


@router
def test_a_chain_with_unlisted_verdicts_is_reported_and_gets_no_rule() -> None:
    nft("policy drop; iifname vmap @zones", "map zones { type ifname : verdict; }")
    before = rules()
    assert reconcile().keys() == {"firewall-unjudged"}
    assert (rules(), passing()) == (before, set())


@router
def test_rules_that_can_t_be_listed_are_reported(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    iptables("iptables-legacy", "-P FORWARD DROP")
    (tmp_path / "iptables-legacy-save").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert reconcile().keys() == {"firewall-unreadable"}
    assert OUT not in passing()


@router
@pytest.mark.parametrize("refusal", ["", 'iifname != "br-*" drop'])
def test_an_upgrade_closes_the_ports_and_keeps_egress(refusal: str) -> None:
    nft(f'policy drop; oifname "{DEVICE}" accept; iifname "{DEVICE}" accept; {refusal}')
    assert {OUT, IN} <= passing()
    for _ in range(2):
        faults = reconcile()
        assert {OUT, IN} & passing() == {OUT}
        assert ("firewall-will-drop-egress" in faults) == bool(refusal)
    if refusal:
        paste(faults["firewall-will-drop-egress"])
        assert reconcile().keys() == {"firewall-drops-port"}
        assert "until a reload" not in rules()
        assert {OUT, IN} & passing() == {OUT}


@router
@pytest.mark.parametrize("seed", range(sized(40, quick=2)))
def test_random_rules_decide_as_judged_and_plait_opens_nothing_but_egress(seed: int) -> None:
    prefixes = [prefix(name, version) for name in DEVICES for version in (4, 6) if name != "moved"]
    sh(random_firewall(seed, bridges="br-*", devices=["eth0", "wg0", "br-*"], prefixes=prefixes, ports=PORTS))
    before = passing()
    reconcile()
    after, tables = passing(), inside(HOST, listing.read)
    assert before <= after
    assert all(each.startswith("moved") for each in after - before)
    for probe in PROBES:
        version = 6 if ":" in probe.address else 4
        source = address(probe.sender, version)
        packet = Packet(probe.protocol, probe.port, DEVICES[probe.sender], source, version)
        packet = replace(
            packet, departure=DEVICES[probe.destination], destination=probe.address, original_port=probe.port
        )
        own = (table for table in tables if version in table.versions)
        verdicts = [decisions(table, base, packet) for table in own for base in table.at("forward")]
        certain = ([each for each in chain if "Plait: DNS" not in each.rule] for chain in verdicts)
        assert all(only.verdict == ACCEPT for (only,) in certain) == (probe.name in after), probe.name
    for version in (4, 6):
        subnet = moves.Subnet(
            DEVICES["bridged"], prefix("bridged", version), Unnamed(prefix("moved", version))
        )
        if not any(each.opens for each in moves.differences(tables, subnet)):
            moved = (each for each in after if "moved" in each and "bridged" not in each)
            assert {
                each.replace("moved", "bridged") for each in moved if each.endswith(str(version))
            } <= after


def test_a_long_legacy_table_shows_a_ban_at_once_and_a_policy_within_some_polls() -> None:
    def polls_after(change: str) -> list[bool]:
        snapshot = inside(HOST, legacy.Snapshot)
        sh(change)
        return [inside(HOST, snapshot.is_outdated) for _ in range(3)]

    bans = "\n".join(f"-A FORWARD -s 11.0.{number >> 8}.{number & 255} -j DROP" for number in range(1200))
    sh(f"iptables-legacy-restore -w <<END\n*filter\n{bans}\nCOMMIT\nEND")
    assert polls_after("true") == [False, False, False]
    assert polls_after("iptables-legacy -w -P FORWARD DROP") == [False, False, True]
    assert polls_after("iptables-legacy -w -A FORWARD -s 11.9.9.9 -j DROP") == [True, True, True]


# -- forwarding


def forward_for_plait() -> None:
    def work() -> None:
        nftables.Table(TABLE).write(*Ruleset(exits={}, guard=forwarding.guard((4, 6))).chains())
        forwarding.switch_on((4, 6))

    inside(HOST, work)


def unrelated() -> set[str]:
    return {each for each in passing() if "moved" not in each}


def test_a_host_routes_for_no_device_until_another_program_switches_forwarding_on() -> None:
    sh("ip link del wg0")
    forward_for_plait()
    connect("vpn")
    assert {OUT, OUT.replace("v4", "v6")} <= passing()
    assert unrelated() == set()
    sh("sysctl -w net.ipv6.conf.all.forwarding=1")
    forward_for_plait()
    of_v6 = {probe.name for probe in PROBES if ":" in probe.address and "moved" not in probe.name}
    assert unrelated() == of_v6
    inside(HOST, forwarding.switch_off)
    assert inside(HOST, forwarding.settings) == {4: "0", 6: "1"}


def test_the_guard_ends_an_established_connection_that_the_host_routes_no_more(converse) -> None:
    sh("sysctl -w net.ipv4.conf.wg0.forwarding=1 net.ipv4.conf.eth0.forwarding=1")
    forward_for_plait()
    talk = converse("vpn", "far")
    inside(HOST, lambda: nftables.Table(TABLE).write(*Ruleset(exits={}, guard=Guard(versions=(4,))).chains()))
    assert talk() == [False, False]


@pytest.mark.parametrize("ends", list(permutations(("moved", "far"))))
def test_both_ends_of_a_connection_get_the_segment_size_of_the_route(ends: tuple[str, str]) -> None:
    client, server = ends
    sh(f"""nft 'table ip own {{ chain in {{ type nat hook prerouting priority dstnat
        tcp dport 80 dnat to {address(server, 4)}:81; }}; }}'""")
    forward_for_plait()
    with (
        inside(MACHINES[server], partial(socket.create_server, ("", 81))) as listener,
        inside(MACHINES[client], partial(socket.create_connection, (address(server, 4), 80), 10)) as own,
        listener.accept()[0] as other,
    ):
        assert max(each.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) for each in (own, other)) <= 1360


def test_a_device_with_its_own_setting_keeps_forwarding() -> None:
    sh("sysctl -w net.ipv4.conf.wg0.forwarding=1")
    sh("sysctl --ignore -w net.ipv6.conf.wg0.force_forwarding=1")  # Linux 6.17 and later have it.
    before = unrelated()
    assert "vpn > far 25/udp v4" in before
    for change in (forward_for_plait, forward_for_plait, lambda: inside(HOST, forwarding.switch_off)):
        change()
        assert unrelated() == before


def test_a_bridge_passes_its_own_frames_and_routes_none() -> None:
    vpn, other = (MACHINES[name] for name in ("vpn", "bridged"))
    sh(f"""ip link add lan address 02:00:00:00:00:01 up type bridge; ip address add 192.0.2.1/24 dev lan
        ip link set wg0 master lan; ip link set br-0a master lan
        ip -n {other} link set eth0 address 02:00:00:00:00:03
        ip -n {vpn} address add 192.0.2.2/24 dev eth0; ip -n {other} address add 192.0.2.3/24 dev eth0
        ip -n {vpn} route add 192.0.2.4 via 192.0.2.1; ip -n {other} address add 192.0.2.4/24 dev eth0""")
    forward_for_plait()
    probes = [
        Probe("vpn", name, f"192.0.2.{number}", "udp", 25) for name, number in (("direct", 3), ("routed", 4))
    ]
    assert arriving(MACHINES, {"bridged": [25]}, probes, quiet_s=0.3) == {probes[0].name}
    sh("nft flush ruleset")
    assert len(arriving(MACHINES, {"bridged": [25]}, probes, quiet_s=0.3)) == 2


def test_the_guard_of_an_earlier_version_stays_until_the_reboot() -> None:
    sh(f"sysctl -w net.ipv4.ip_forward=1; ip link set {DEVICE} alias guards-v4=eth0")
    forward_for_plait()
    assert {"far > vpn 25/udp v4", "vpn > far 25/udp v4"} & unrelated() == {"vpn > far 25/udp v4"}
