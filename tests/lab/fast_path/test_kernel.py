"""The fast path beside the kernel's datapath, with the features that need packets in the switch."""

import re
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.fast_path.histories.busy import wait_learning
from tests.lab.observe.conftest import Observer, do, plait
from tests.net.kernel_fast_path.router import Pair

from plait.lab import netns
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.skipif(
    not uses_kernel_datapath(), reason="it needs the kernel's datapath: see `make kernel`"
)
ALLOW = "rule add db --name sql --protocol tcp --port 5432 --wait"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True, fast_path=True) as lab:
        lab.start_agents()
        do(lab, "network create web --subnet 10.1.0.0/24", "group create db", ALLOW)
        lab.endpoint("db", network="web", host="h1", groups=("db",))
        for name, host in (("near", "h1"), ("far", "h2"), ("spy", "h1")):
            lab.endpoint(name, network="web", host=host)
        do(lab, "service create sql --network web --port 5432", "backend add sql db")
        yield lab


@pytest.fixture(params=["near", "far"])
def pair(lab: Lab, request: pytest.FixtureRequest) -> Iterator[Pair]:
    client, server = lab.find_endpoint(request.param), lab.find_endpoint("db")
    (address,) = lab.frontend.run(lambda intent: intent.services.get("sql")).ips

    def connect() -> socket.socket | None:
        with suppress(ConnectionRefusedError):
            return netns.inside(client.namespace, partial(socket.create_connection, (address, 5432), 20))
        return None

    with (
        netns.inside(server.namespace, partial(socket.create_server, ("", 5432))) as listener,
        wait_until(connect, "the service has its backend") as own,
        listener.accept()[0] as accepted,
    ):
        wait_fast(lab, opened := Pair(own, accepted))
        yield opened


def fast_packets(lab: Lab, pair: Pair) -> int:
    """Return how many of 200 packets go past the server's switch."""

    def counted() -> int:
        past = lab.host("h1").ask("drop_counters", port=lab.find_endpoint("db").record.port)["past_switch"]
        return past["sent_packets"] + past["received_packets"] if past else 0

    before = counted()
    pair.chat(100)
    return counted() - before


def wait_fast(lab: Lab, pair: Pair) -> None:
    wait_until(lambda: fast_packets(lab, pair) > 150, "the connection is fast", timeout_s=60, every_s=0.5)


def test_no_packet_passes_once_a_removed_rule_is_in_force(lab: Lab, pair: Pair) -> None:
    do(lab, "rule remove db sql --wait")
    try:
        assert not pair.delivers(pair.client)
        assert not pair.delivers(pair.server)
    finally:
        do(lab, ALLOW)


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("mirror create copy --port db --to spy", "mirror delete copy"),
        ("qos set port db --ingress 1gbit", "qos unset port db"),
    ],
)
def test_a_feature_gets_all_packets(lab: Lab, pair: Pair, begin: str, end: str) -> None:
    do(lab, begin)
    try:
        wait_until(lambda: not fast_packets(lab, pair), "the flows have changed")
        wait_learning(lab.find_endpoint("db"))
        assert fast_packets(lab, pair) == 0
    finally:
        do(lab, end)
    wait_fast(lab, pair)


def test_rules_and_devices_count_fast_packets(lab: Lab, pair: Pair) -> None:
    (rule,) = (
        each for each in lab.frontend.run(lambda intent: intent.rules.list("db")) if each.name == "sql"
    )

    def counted() -> tuple[int, int]:
        received = lab.find_endpoint("db").exec("cat", "/sys/class/net/eth0/statistics/rx_packets")
        return lab.host("h1").ask("rule_counters")["rules"][rule.id]["packets"], int(received)

    by_rule, received = counted()
    pair.chat(2000)
    assert counted()[0] - by_rule == pytest.approx(4000, abs=500)
    assert counted()[1] - received == pytest.approx(2000, abs=50)


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_it_is_turned_off_under_traffic_without_a_lost_packet(
    lab: Lab, pair: Pair, end: signal.Signals
) -> None:
    def restart(fast_path: str) -> None:
        for host in lab.hosts.values():
            host.kill_agent(end)
        lab.start_agents(fast_path=fast_path)

    def retransmissions() -> list[bytes]:  # tcpi_total_retrans
        return [
            each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)[100:]
            for each in (pair.client, pair.server)
        ]

    before = retransmissions()
    assert re.search(r"FAST.*\nh1 .* on\b", plait(lab, "status")[1])
    try:
        with ThreadPoolExecutor() as pool:
            turning_off = pool.submit(restart, "auto")
            wait_until(lambda: pair.chat(1) or turning_off.done(), "it is off", timeout_s=120, every_s=0.005)
            turning_off.result()
        assert retransmissions() == before
        for host in lab.hosts.values():
            assert "FIXED_TIMEOUT" not in host.switch.appctl("dpctl/dump-conntrack", "-m")
        assert "from_port" not in lab.host("h1").run(
            "tc", "filter", "show", "dev", lab.find_endpoint("db").device, "ingress"
        )
    finally:
        restart("on")
    wait_fast(lab, pair)
    assert "FIXED_TIMEOUT" in lab.host("h1").switch.appctl("dpctl/dump-conntrack", "-m")


def test_observe_shows_a_fast_connection(lab: Lab, pair: Pair) -> None:
    with ExitStack() as stack:
        observer = Observer(lab, "--to port:db", stack)
        wait_fast(lab, pair)
        wait_until(lambda: any(" db 5432: " in flow for flow in observer.flows), "the connection is shown")


def test_a_reset_arrives_after_a_change_of_the_transport(lab: Lab, pair: Pair) -> None:
    do(lab, "network set web --transport geneve", "rule add db --name barrier --protocol icmp --wait")
    try:
        wait_until(partial(lab.find_endpoint("far").reaches, lab.find_endpoint("db").v4), "Geneve works")
        pair.reset(pair.server)
        with pytest.raises(ConnectionResetError):
            pair.client.recv(1)
    finally:
        do(lab, "network set web --transport vxlan", "rule remove db barrier --wait")
