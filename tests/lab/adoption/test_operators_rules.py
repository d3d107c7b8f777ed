"""A server with settings of its own ends as it was on the bridge, or is refused with nothing changed."""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

import pytest
from tests.lab.adoption.server import Server
from tests.lab.container_names.conftest import Stub, exchange
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES
from tests.lab.host_uplink.servers import ask, serving
from tests.support.tiers import sized

from plait.lab import netns
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

SUBNET = "172.29.0.0/24"
SECOND = "192.0.2.51"
"""Another address of the host."""


class Setting(NamedTuple):
    """Shell commands. $BRIDGE is the network's device."""

    do: str
    undo: str


def iptables(*rules: str) -> Setting:
    do = "\n".join(f"iptables -w {rule}" for rule in rules)
    return Setting(
        do, "\n".join(reversed(re.sub(" -[IA] ", " -D ", do).replace(" -N ", " -X ").splitlines()))
    )


def nft(name: str, hook: str, rule: str, more: str = "") -> Setting:
    table = f"table inet {name} {{ {more}\nchain own {{ type filter hook {hook} priority -1; {rule}; }}; }}"
    return Setting(f"nft -f - <<END\n{table}\nEND", f"nft delete table inet {name}")


def routing(selector: str) -> Setting:
    return Setting(*(f"ip rule {verb} {selector} unreachable" for verb in ("add", "del")))


HOLDING = {
    "source": iptables(f"-t nat -I POSTROUTING -s {SUBNET} ! -o $BRIDGE -j SNAT --to {SECOND}"),
    "redirect": iptables("-t nat -I PREROUTING -p tcp --dport 8080 -j REDIRECT --to-ports 7001"),
    "raw by subnet": iptables(f"-t raw -I PREROUTING -s {SUBNET} -p tcp --dport 25 -j DROP"),
    "DNS": iptables(f"-I DOCKER-USER -s {SUBNET} -p udp --dport 53 -j REJECT"),
    "mark by subnet": iptables(
        f"-t mangle -I PREROUTING -s {SUBNET} -p tcp --dport 443 -j MARK --set-mark 7"
    ),
    "routing by subnet": routing(f"from {SUBNET} ipproto tcp dport 25"),
}
REFUSED = {
    "raw": iptables("-t raw -I PREROUTING -i br-+ -p tcp --dport 25 -j DROP"),
    "exception": iptables(
        "-t nat -I PREROUTING -p tcp --dport 5432 -j RETURN", "-I INPUT -p tcp --dport 5432 -j DROP"
    ),
    "no NAT": iptables("-t nat -I POSTROUTING -p tcp --dport 443 -j RETURN"),
    "mark": iptables("-t mangle -I PREROUTING -i $BRIDGE -p tcp --dport 443 -j MARK --set-mark 7"),
    "kill switch": routing("iif $BRIDGE"),
    "ban": iptables(f"-I DOCKER -s {FAR_V4} -p tcp --dport 80 -j DROP"),
    "comparison": nft("low", "forward", 'iifname "br-*" tcp dport < 100 drop'),
    "set": nft(
        "named",
        "forward",
        "iifname @dockers tcp dport 443 drop",
        'set dockers { type ifname; elements = { "$BRIDGE" }; }',
    ),
}
DELETED = {
    "jump": Setting(*reversed(iptables("-t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER"))),
    "NAT": Setting(*reversed(iptables(f"-t nat -A POSTROUTING -s {SUBNET} ! -o $BRIDGE -j MASQUERADE"))),
}
"""Rules of Docker's that the operator has deleted."""
USUAL = {
    "fail2ban": iptables(
        "-N f2b", "-A f2b -s 192.0.2.7 -j REJECT", "-A f2b -j RETURN", "-I DOCKER-USER -p tcp -j f2b"
    ),
    "its sets": nft(
        "f2b", "forward", "tcp dport { 80, 443 } ip saddr @web reject", "set web { type ipv4_addr; }"
    ),
    "CrowdSec": nft("crowdsec", "forward", "ip saddr @bans drop", "set bans { type ipv4_addr; }"),
    "ufw-docker": iptables(
        "-I DOCKER-USER -d 172.16.0.0/12 -p tcp --syn -j DROP",
        "-I DOCKER-USER -s 172.16.0.0/12 -j RETURN",
        "-I DOCKER-USER -d 172.29.0.2 -p tcp --dport 80 -j ACCEPT",
    ),
    "Tailscale": iptables(
        "-N ts-forward",
        "-A ts-forward -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000",
        "-A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT",
        "-A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP",
        "-A ts-forward -o tailscale0 -j ACCEPT",
        "-I FORWARD -j ts-forward",
        "-t nat -N ts-postrouting",
        "-t nat -A ts-postrouting -m mark --mark 0x40000/0xff0000 -j MASQUERADE",
        "-t nat -I POSTROUTING -j ts-postrouting",
    ),
}
"""Rules like those of these programs."""


class Operator:
    """A server with one container, which has the ports 8080 and 5432."""

    def __init__(self, server: Server) -> None:
        server.network("web", f"--subnet={SUBNET}")
        server.run("app", "web", "-p8080:80", "-p5432:80", command=("sleep", "3000"))
        self.server, self.host, self.far = server, server.engine.host, server.lab.provider.far
        self.app = Stub(server.engine, "app")
        self._bridge = f"br-{server.networks()['web']['Id'][:12]}"

    @contextmanager
    def having(self, *settings: Setting):
        shell = partial(self.host.run, "env", f"BRIDGE={self._bridge}", "sh", "-ec")
        with ExitStack() as stack:
            for setting in settings:
                shell(setting.do)
                stack.callback(shell, setting.undo)
            yield

    def observe(self) -> dict:
        """Return by port who answers, and as whom it sees the client; for 53, whether a name resolves."""
        ways = {port: (self.app.namespace, FAR_V4, port) for port in (25, 443)}
        ways |= {port: (self.far, self.host.address, port) for port in (8080, 5432)}
        with ThreadPoolExecutor(5) as pool:
            seen = {port: pool.submit(ask, *way, patience_s=2.5) for port, way in ways.items()}
            return {53: self._resolves()} | {port: future.result() for port, future in seen.items()}

    def _resolves(self) -> bool:
        with self.app.connect() as client:
            client.settimeout(2.5)
            try:
                return exchange(client, OWN_NAMES[0]) == {OWN_ANSWER}
            except TimeoutError:
                return False

    def is_as(self, before: dict) -> None:
        def is_equal() -> bool:
            now = self.observe()
            assert all(seen == before[port] for port, seen in now.items() if seen), (before, now)
            return now == before

        wait_until(is_equal, "all works as on the bridge", timeout_s=30)

    def refusal(self) -> str:
        before = self.server.networks(), self.server.settings()
        output = self.server.adopt("web", status=1)
        assert "--accept" in output
        assert (self.server.networks(), self.server.settings(), self.server.in_plait()) == (*before, {})
        return output


@pytest.fixture
def operator(h1: Server):
    made = Operator(h1)
    h1.lab.provider.allow([SECOND])
    netns.ip_batch([f"route replace {SECOND} via {made.host.address}"], namespace=h1.lab.settings.fabric)
    address = Setting(*(f"ip address {verb} {SECOND}/32 dev lo" for verb in ("add", "del")))
    with (
        made.having(address, routing("fwmark 7")),
        serving(made.far, "far", 25, 443),
        serving(made.app.namespace, "app", 80),
        serving(made.host.namespace, "host", 7001),
    ):
        wait_until(lambda: all(made.observe().values()), "all is open", timeout_s=30)
        yield made


def test_the_operators_nat_and_filters_hold_after_an_adoption(operator: Operator):
    with operator.having(*USUAL.values(), *map(HOLDING.get, ("source", "redirect", "raw by subnet", "DNS"))):
        before = operator.observe()
        assert (before[443].client, before[8080].server, before[25]) == (SECOND, "host", None)
        assert before[53] == (operator.server.version >= 28)
        with operator.having(*REFUSED.values()):
            assert f"these {len(REFUSED)} obstacles" in operator.refusal()
        assert "warning" not in operator.server.adopt("web")
        operator.is_as(before)
        assert "firewall" not in operator.server.status()


@pytest.mark.slow
@pytest.mark.parametrize("name", REFUSED)
def test_an_accepted_obstacle_opens_what_it_had_closed(operator: Operator, name):
    everything = operator.observe()
    with operator.having(REFUSED[name]):
        assert operator.observe() != everything
        (id,) = re.findall(r"--accept (\w+)", operator.refusal())
        assert "(accepted)" in operator.server.adopt("web", "--accept", id)
        operator.is_as(everything)


@pytest.mark.slow
@pytest.mark.parametrize("name", DELETED)
def test_a_deleted_rule_of_docker_s_refuses_the_adoption(operator: Operator, name):
    everything = operator.observe()
    with operator.having(DELETED[name]):
        assert operator.observe() != everything
        assert "restart Docker" in operator.refusal()


@pytest.mark.slow
def test_the_printed_equivalents_end_their_obstacles(operator: Operator):
    with operator.having(REFUSED["raw"], REFUSED["mark"]):
        with operator.having(REFUSED["exception"]):
            before, output = operator.observe(), operator.refusal()
        twins = [f"-t {table} {rule}" for table, rule in re.findall(r"table (\w+)\).* add '(.*?)'", output)]
        with operator.having(iptables(*twins, *re.findall(r"by 'iptables (.*?)'", output))):
            operator.server.adopt("web")
            operator.is_as(before)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(8)))
def test_a_random_server_ends_equal_or_is_refused(operator: Operator, seed):
    settings = HOLDING | USUAL | (REFUSED if seed % 2 else {})
    print(names := random.Random(seed).sample(sorted(settings), 4))
    with operator.having(*map(settings.get, names)):
        before = operator.observe()
        if REFUSED.keys().isdisjoint(names):
            operator.server.adopt("web")
        else:
            operator.refusal()
        operator.is_as(before)
