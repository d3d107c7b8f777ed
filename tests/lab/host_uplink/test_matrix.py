"""The judge of a host with Plait is the same host with Docker alone: the same packets have to arrive.

    far -- NIC --.                   .-- app     a Compose project, which moves to Plait
    lan, lan2 -- a bridge --.        |-- other   a container that stays on a bridge of Docker's
    vlan, vpn, guest ------- host ---'

At a boot, the neighbours' devices appear after the agent has started. Veths stand for the VLAN and the VPN.
"""

import json
import sys
from collections.abc import Callable, Iterator
from functools import partial
from itertools import permutations, product
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import OPTIONS, problems
from tests.lab.host_uplink.packaged import Packages, needs_packages
from tests.lab.reference.test_move import Folder
from tests.support import power
from tests.support.reachability import KINDS, Probe, arriving
from tests.support.rulesets import random_firewall

from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.networks.host_address import RESOLVERS

pytestmark = pytest.mark.slow

NEIGHBOURS = {"lan": (1, 2), "lan2": (1, 3), "vlan": (2, 2), "vpn": (3, 2), "guest": (4, 2)}
"""The numbers of each machine's subnet and address. The host has the first address."""
DEVICES = {1: "lan0", 2: "trunk.7", 3: "vpn0", 4: "vm0"}
PUBLISHED = {8080: 80, 5432: 5432}
OF_OTHER, UNPUBLISHED, OF_HOST, OF_MACHINES = 8081, 81, (2222, 7001), (25, 443)
PROJECT = {
    "services": {
        "app": {
            "image": IMAGE,
            "command": ["sleep", "3000"],
            "stop_signal": "SIGKILL",
            "restart": "always",
            "ports": [f"{outer}:{inner}/{kind}" for outer, inner in PUBLISHED.items() for kind in KINDS],
        }
    },
    "networks": {"default": {"enable_ipv6": True, "ipam": {"config": [{"subnet": "fd00:a::/64"}]}}},
}
_PURGE = """
from plait.cli.cluster import removal, steps
config = steps.options_with({})
removal.leave_mesh(config)
removal.clear_switch(config)
"""
"""The part of a purge that concerns the host's network."""


def addresses(subnet: int, number: int) -> tuple[str, str]:
    return f"192.168.{subnet}.{number}", f"fd99:{subnet}::{number}"


class Trial:
    """One host through the stages of its life. `load_firewall` runs at each boot."""

    def __init__(self, lab: Lab, folder: Path, load_firewall: Callable[["Trial"], object], patch) -> None:
        self.lab, self.host = lab, lab.host("h1")
        self.engine = Engine(self.host)
        self.project = Folder(self.engine, folder / "docker/shop")
        self._load_firewall = load_firewall
        self.packages = partial(Packages, self.host, folder, patch)
        self._neighbours = {name: lab.settings.namespace(name) for name in NEIGHBOURS}
        lab.provider.remove_filter()
        inner = (("192.168.0.0/16", "172.16.0.0/12", "10.0.0.0/8"), ("fd00::/8",))
        routes = (
            f"route add {each} via {at}" for at, own in zip(self._public, inner, strict=True) for each in own
        )
        netns.ip_batch(routes, namespace=lab.settings.fabric)
        for namespace in self._neighbours.values():
            lab.journal.namespace(namespace)

    def sh(self, commands: str) -> str:
        return self.host.run("sh", "-ec", commands)

    def boot(self, *, with_plait: bool) -> None:
        """Start everything in systemd's order."""
        netns.configure(self.host.namespace, {"ipv6/conf/default/disable_ipv6": 0})  # As on a server.
        self._load_firewall(self)
        if with_plait:
            self.start_agent()
        # Before version 27, Docker has rules for IPv6 only on request.
        self.engine.start("--experimental", "--ip6tables")
        self._connect_neighbours()

    def start_agent(self) -> None:
        self.lab.start_agents(timeout_s=90, **OPTIONS)

    def deploy(self) -> None:
        self.engine.docker("network", "create", "--ipv6", "--subnet=fd00:b::/64", "stays")
        ports = (f"-p{OF_OTHER}:80/{kind}" for kind in KINDS)
        options = "--name=other", "--network=stays", "--restart=always", "--stop-signal=KILL", *ports
        self.engine.docker("run", "--detach", *options, IMAGE, "sleep", "3000")
        self.project.write({"compose.yaml": json.dumps(PROJECT)})
        self.project.compose("up", "--detach")

    def reboot(self) -> None:
        power.cut(self.lab, "h1")
        netns.ip_batch(f"netns del {each}" for each in self._neighbours.values())
        power.restore(self.lab, "h1")
        self.boot(with_plait=True)
        wait_until(lambda: len(self.engine.ask("GET", "/containers/json")) == 2, "both run", timeout_s=60)

    def purge(self) -> None:
        self.project.move("--undo")
        self.host.kill_agent()
        self.host.run("env", f"PLAIT_CONFIG={self.host.agent_options}", sys.executable, "-c", _PURGE)

    def measure(self) -> set[str]:
        """Return the probes that arrive in one round."""
        of_engine = self.engine.namespaces()
        containers = {"app": "shop-app-1", "other": "other"}
        namespaces = {"far": self.lab.provider.far, "host": self.host.namespace, **self._neighbours}
        namespaces |= {name: of_engine[container] for name, container in containers.items()}
        machines = {"far": (FAR_V4, FAR_V6)} | {name: addresses(*at) for name, at in NEIGHBOURS.items()}
        inner = {name: self._addresses_of(container) for name, container in containers.items()}
        wanted = [(a, b, machines[b], OF_MACHINES) for a, b in permutations(machines, 2)]
        wanted += ((a, b, machines[b], OF_MACHINES) for a, b in product(inner, machines))
        wanted += ((a, b, inner[b], [UNPUBLISHED]) for a, b in product({*machines, *inner}, inner) if a != b)
        wanted += ((a, "host", self._public, OF_HOST) for a in (*machines, *inner))
        # Docker serves its own containers by its proxy, which the input rules judge: see the manual's limits.
        wanted += ((a, "host", self._public, [*PUBLISHED, OF_OTHER]) for a in machines)
        probes = (
            Probe(sender, destination, address, kind, port)
            for sender, destination, at, ports in wanted
            for address, kind, port in product(at, KINDS, ports)
        )
        listening = dict.fromkeys(machines, OF_MACHINES) | {"host": OF_HOST}
        listening |= dict.fromkeys(inner, (*PUBLISHED.values(), UNPUBLISHED))
        return arriving(namespaces, listening, probes, quiet_s=0.3)

    def baseline(self) -> set[str]:
        """Return the probes that arrive, once three further rounds have added none."""
        rounds = [self.measure()]
        while len(rounds) < 4 or rounds[-1] != rounds[-4]:
            rounds.append(rounds[-1] | self.measure())
        return rounds[-1]

    def holds(self, expected: set[str], stage: str) -> None:
        """No other probe may arrive in any round, and each expected one has to in some round."""
        arrived = self.measure()
        try:
            wait_until(lambda: arrived.update(self.measure()) or arrived >= expected, stage, timeout_s=30)
        except WaitedInVain:
            pytest.fail(
                f"{stage}, these are closed: {sorted(expected - arrived)}\n{self.sh('nft list ruleset')}"
            )
        assert sorted(arrived - expected) == [], f"{stage}, these are open\n{self.sh('nft list ruleset')}"

    @property
    def _public(self) -> tuple[str, str]:
        return self.host.address, self.lab.settings.public_v6(self.host.index)

    def _addresses_of(self, container: str) -> tuple[str, str]:
        (at,) = self.engine.ask("GET", f"/containers/{container}/json")["NetworkSettings"][
            "Networks"
        ].values()
        return at["IPAddress"], at["GlobalIPv6Address"]

    def _connect_neighbours(self) -> None:
        netns.ip_batch(f"netns add {each}" for each in self._neighbours.values())
        lines = ["link add lan0 up type bridge"]
        ends = {"lan": "port1", "lan2": "port2", "vlan": "trunk.7", "vpn": "vpn0", "guest": "vm0"}
        for name, end in ends.items():
            lines.append(f"link add {end} up type veth peer name eth0 netns {self._neighbours[name]}")
        lines += "link set port1 master lan0", "link set port2 master lan0"
        for subnet, device in DEVICES.items():
            lines += _addressed(device, *addresses(subnet, 1))
        netns.ip_batch(lines, namespace=self.host.namespace)
        for name, (subnet, number) in NEIGHBOURS.items():
            routes = (f"route add default via {each}" for each in addresses(subnet, 1))
            lines = ["link set eth0 up", *_addressed("eth0", *addresses(subnet, number)), *routes]
            netns.ip_batch(lines, namespace=self._neighbours[name])


def _addressed(device: str, v4: str, v6: str) -> list[str]:
    return [f"addr add {v4}/24 dev {device}", f"addr add {v6}/64 dev {device} nodad"]


# -- the firewalls


def in_both_versions(*rules: str) -> str:
    return "\n".join(f"{tool} -w {rule}" for tool in ("iptables", "ip6tables") for rule in rules)


def own_table(forward: str, incoming: str = "") -> str:
    chains = (
        f"chain {hook} {{ type filter hook {hook} priority 0; {rules}\n}}"
        for hook, rules in (("forward", forward), ("input", incoming))
    )
    return "nft -f - <<'END'\ntable inet filter {\n" + "\n".join(chains) + "\n}\nEND\n"


GUEST = in_both_versions(
    "-A FORWARD -o vm0 -j ACCEPT", "-A FORWARD -i vm0 -m conntrack --ctdir REPLY -j ACCEPT"
)
DENY_LIST = own_table("""policy drop;
    meta l4proto { tcp, udp } ct original proto-dst 5432 ip saddr != 192.168.3.2 ct direction original drop
    meta l4proto { tcp, udp } ct original proto-dst 5432 ip6 saddr != fd99:3::2 ct direction original drop
    ct state established,related accept
    tcp dport 25 reject
    iifname "br-*" accept
    meta l4proto { tcp, udp } ct original proto-dst { 8080, 8081, 5432 } accept""")
ALLOW_LIST = own_table(
    """policy accept;
    ct state vmap { established : accept, related : accept, invalid : drop }
    iifname { "lan0", "vpn0" } oifname { "lan0", "vm0" } accept
    iifname "br-*" accept
    meta l4proto tcp ct original proto-dst 8080 accept
    meta l4proto tcp reject with tcp reset
    counter reject""",
    """policy drop;
    ct state established,related accept
    iif lo accept
    meta l4proto ipv6-icmp accept
    tcp dport 2222 accept""",
)
DOCKER_USER = in_both_versions(
    "-N DOCKER-USER",
    "-A DOCKER-USER -i vpn0 -j RETURN",
    "-A DOCKER-USER -p tcp -m conntrack --ctorigdstport 5432 --ctdir ORIGINAL -j DROP",
    "-A DOCKER-USER -p udp --dport 25 -j DROP",
    "-A FORWARD -p udp --dport 80 -j DROP",
)
OTHER_HOOKS = in_both_versions(
    "-t nat -I PREROUTING -i vpn0 -p tcp --dport 5432 -j REDIRECT --to-ports 9",
    *(f"-t raw -A PREROUTING -i {device} -p tcp --dport 25 -j DROP" for device in ("br-+", "plait-host")),
    "-t mangle -A PREROUTING -p udp --dport 25 -j MARK --set-mark 7",
)
"""`tests/lab/adoption/test_operators_rules.py` also compares source addresses and DNS."""


def ufw(trial: Trial) -> None:
    trial.packages().shell("ufw allow 2222/tcp; ufw route allow in on vpn0 out on vm0; ufw --force enable")


def firewalld(trial: Trial) -> None:
    (packages := trial.packages()).start_firewalld()
    packages.shell("firewall-cmd --add-port=2222/tcp; firewall-cmd --zone=trusted --add-interface=vpn0")


def nftables_backend(trial: Trial) -> None:
    """With this backend, Docker leaves forwarding and its policy to the operator."""
    if "--firewall-backend" not in trial.sh("dockerd --help"):
        pytest.skip("this Docker has no nftables backend")
    trial.engine.configuration.write_text(json.dumps({"dns": RESOLVERS, "firewall-backend": "nftables"}))
    trial.sh(f"sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1\n{DENY_LIST}")


def commands(*texts: str) -> Callable[[Trial], object]:
    return lambda trial: trial.sh("\n".join(texts))


def seeded(seed: int) -> Callable[[Trial], object]:
    prefixes = [FAR_V4, FAR_V6, "192.168.0.0/23", "192.168.3.2", "fd99:2::/64", "fd99:4::2"]
    ports = [*PUBLISHED, 80, OF_OTHER, *OF_MACHINES]
    return commands(
        GUEST,
        random_firewall(seed, bridges="br-*", devices=[*DEVICES.values()], prefixes=prefixes, ports=ports),
    )


FIREWALLS = [
    pytest.param(commands(GUEST), "", id="none"),
    pytest.param(commands(GUEST, DENY_LIST), "", id="deny-list"),
    pytest.param(commands(GUEST, ALLOW_LIST), "closes published port 5432/tcp", id="allow-list"),
    pytest.param(commands(GUEST, DOCKER_USER), "", id="docker-user"),
    pytest.param(commands(GUEST, OTHER_HOOKS, "ip rule add fwmark 7 blackhole"), "", id="other-hooks"),
    pytest.param(ufw, "", id="ufw", marks=needs_packages),
    pytest.param(firewalld, "", id="firewalld", marks=needs_packages),
    pytest.param(nftables_backend, "", id="nftables-backend"),
    *(pytest.param(seeded(seed), None, id=f"seed-{seed}") for seed in (1, 2)),
]
"""Each with the words of `plait status` about it: "" for none, None if they are not known."""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, provider=True, cluster=True) as lab:
        yield lab


@pytest.mark.parametrize(("firewall", "warning"), FIREWALLS)
def test_plait_leaves_the_host_as_closed_as_docker_alone(
    lab: Lab, tmp_path, monkeypatch, firewall, warning
) -> None:
    trial = Trial(lab, tmp_path, firewall, monkeypatch)
    trial.boot(with_plait=False)
    trial.deploy()
    operators_own = trial.sh("nft list ruleset").count("plait-host")
    expected = trial.baseline()
    print(f"{len(expected)} probes arrive with Docker alone")
    assert "far > other 81/tcp v4" not in expected
    if warning is not None:
        assert {f"{way}/tcp v{ip}" for way in ("far > host 8080", "app > far 443") for ip in "46"} <= expected

    trial.start_agent()
    trial.holds(expected, "after the agent's start")
    trial.project.move()
    trial.holds(expected, "after the move")
    if warning is not None:
        wait_until(lambda: warning in problems(trial.host), "the status names the closed port", timeout_s=60)
        assert warning or "firewall" not in (shown := problems(trial.host)), shown
    trial.reboot()
    trial.holds(expected, "after a cold boot")
    trial.purge()
    trial.holds(expected, "after the purge")
    assert trial.sh("nft list ruleset").lower().count("plait") == operators_own
