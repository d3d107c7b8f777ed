"""Who answers a query that a container has sent to Docker's resolver."""

import random
from typing import Any

import dns.edns
import dns.message
import dns.rcode
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.features.dns.world import WEB, Desk, change, world

from plait.features.dns.resolver.entries import Client, NamedEndpoint, Restriction, Sandbox
from plait.features.dns.resolver.forwarding import MAX_FLIGHTS
from plait.features.dns.resolver.held_queries import EARLY_PATIENCE_S
from plait.features.dns.resolver.resolver import BURST, Resolver, Settings
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.resolver.upstream import Open, Reply
from plait.model.engines.container_dns import ContainerDns, JoinedNetwork, Upstream

FRONT = JoinedNetwork("d1", "shop_front", "web", links=(("linked", "web-1"),))
BACK, BRIDGE = JoinedNetwork("d2", "shop_back", "db"), JoinedNetwork("d3", "proxy")
STRANGER = JoinedNetwork("d3", "proxy", names=("wiki", "www", "wiki.example.org"), ips=("172.18.0.2",))
WWW = "10.0.0.2 10.0.0.3"


class Container:
    def __init__(self, *joined: JoinedNetwork, default: Upstream = Upstream.HOST, **settings: Any) -> None:
        self.origin = Origin("box", default)
        self.resolver = Resolver(random.Random(0).getrandbits, Settings(servers=("192.0.2.53",)))
        rules = Restriction(frozenset(), "g", frozenset({"allowed.example"}))
        self.resolver.replace(
            [
                *world(),
                change(
                    "client", WEB, Client("web", restriction=rules if "is_restricted" in settings else None)
                ),
                change(
                    "endpoint", "a1", NamedEndpoint("web", ("app", "id.example.com"), ("10.0.0.8",), "h1")
                ),
                change("endpoint", "a2", NamedEndpoint("web", ("app",), ("10.0.0.9",), "H2.example.net")),
                change("container", "wiki", ContainerDns("wiki", "other", (STRANGER,))),
                change("sandbox", "box", Sandbox(WEB, ("web",), joined, **settings)),
            ]
        )
        self.after(0)

    def ask(self, name: str, type: str = "A") -> str:
        query = dns.message.make_query(name, type).to_wire()
        answer = self.resolver.first.ask(self.origin, query, token=0, now=0, by_tcp=False)
        return shown(answer) if isinstance(answer, bytes) else self.after(0)

    def after(self, now: float) -> str:
        self.resolver.tick(now)
        self.relayed, outputs = self.resolver.first.take_output(), self.resolver.take_output()
        if replies := [output for output in outputs if isinstance(output, Reply)]:
            return shown(replies[0].data)
        is_forwarded = any(isinstance(output, Open) for output in outputs)
        return "Docker" if self.relayed else "upstream" if is_forwarded else "waits"


def shown(answer: bytes) -> str:
    message = dns.message.from_wire(answer)
    values = sorted(record.to_text() for records in message.answer for record in records)
    return " ".join(values) or dns.rcode.to_text(message.rcode())


@pytest.mark.parametrize(
    ("order", "answer"),
    [((FRONT, BACK, BRIDGE), WWW), ((BACK, FRONT), "10.1.0.2"), ((BRIDGE, FRONT), "Docker")],
)
def test_the_first_network_with_a_name_wins(order: tuple[JoinedNetwork, ...], answer: str) -> None:
    assert Container(*order).ask("www") == answer


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("WWW.shop_front A", WWW),
        ("www.proxy A", "Docker"),
        ("wiki.example.org A", "Docker"),
        ("linked A", "10.0.0.2"),
        ("db A", "10.1.0.2"),
        ("app AAAA", "NOERROR"),
        ("app MX", "NOERROR"),
        ("app TXT", "Docker"),
        ("tasks.app A", "10.0.0.8 10.0.0.9"),
        ("app.h1.plait.internal A", "10.0.0.8"),
        ("app.h2.example.net.plait.internal A", "10.0.0.9"),
        ("app.h3.plait.internal A", "NXDOMAIN"),
        ("_http._tcp.shop SRV", "0 0 80 shop.plait.internal."),
        ("2.0.18.172.in-addr.arpa PTR", "wiki.proxy."),
        ("9.0.0.10.in-addr.arpa PTR", "app.shop_front."),
        ("2.0.1.10.in-addr.arpa PTR", "db.back.plait.internal."),
        ("id.example.com A", "10.0.0.8"),
        ("id.example.com TXT", "upstream"),
        ("example.com A", "upstream"),
        ("tasks.com A", "upstream"),
        ("front A", "Docker"),
        ("new.proxy A", "Docker"),
    ],
)
def test_plait_answers_its_names_and_hides_no_other(question: str, answer: str) -> None:
    assert Container(FRONT, BRIDGE).ask(*question.split()) == answer


@pytest.mark.parametrize(
    ("settings", "answers"),
    [
        ({}, "upstream upstream Docker Docker"),
        ({"default": Upstream.DAEMON}, "Docker Docker Docker Docker"),
        ({"upstream": Upstream.OWN}, "Docker Docker Docker Docker"),
        ({"prefers_docker": True}, "Docker Docker Docker Docker"),
        ({"prefers_docker": True, "is_restricted": True}, "upstream NXDOMAIN NXDOMAIN 172.18.0.2"),
        ({"default": Upstream.UNKNOWN}, "Docker Docker Docker Docker"),
        ({"is_internal": True}, "SERVFAIL SERVFAIL SERVFAIL 172.18.0.2"),
        ({"is_internal": True, "has_ndots": True}, "SERVFAIL SERVFAIL NOERROR 172.18.0.2"),
        ({"is_internal": True, "default": Upstream.DAEMON}, "Docker Docker Docker Docker"),
        ({"is_internal": True, "default": Upstream.UNKNOWN}, "SERVFAIL SERVFAIL SERVFAIL 172.18.0.2"),
        ({"is_restricted": True, "default": Upstream.UNKNOWN}, "upstream NXDOMAIN NXDOMAIN 172.18.0.2"),
        ({"is_restricted": True}, "upstream NXDOMAIN NXDOMAIN 172.18.0.2"),
        ({"is_restricted": True, "default": Upstream.DAEMON}, "upstream NXDOMAIN NXDOMAIN 172.18.0.2"),
        ({"is_restricted": True, "default": Upstream.PLAIT}, "upstream NXDOMAIN Docker Docker"),
        ({"is_restricted": True, "upstream": Upstream.OWN}, "upstream Docker Docker Docker"),
    ],
)
def test_docker_gets_no_forbidden_name_that_it_could_send_past_the_port(
    settings: dict[str, Any], answers: str
) -> None:
    names = "allowed.example", "secret.example", "printer", "wiki"
    assert list(map(Container(FRONT, BRIDGE, **settings).ask, names)) == answers.split()


@pytest.mark.parametrize("name", ["www", "www.shop_front", "id.example.com", "db"])
def test_a_search_for_a_neighbour_continues_in_an_internal_network(name: str) -> None:
    assert Container(FRONT, is_internal=True, has_ndots=True).ask(f"{name}.corp.example") == "NXDOMAIN"


def test_an_answer_by_udp_may_fill_the_buffer_of_its_client() -> None:
    container = Container(FRONT)
    many = NamedEndpoint("web", ("many",), tuple(f"10.0.0.{number}" for number in range(100, 200)))
    container.resolver.apply([change("endpoint", "m", many)])
    query = dns.message.make_query("many", "A", payload=4096).to_wire()
    answer = container.resolver.first.ask(container.origin, query, token=0, now=0, by_tcp=False)
    assert len(shown(answer).split()) == 100
    assert len(container.resolver.ask(WEB, query, token=0, now=0, by_tcp=False)) <= 1232


@pytest.mark.parametrize(("by_tcp", "options"), [(True, []), (False, [dns.edns.GenericOption(10, bytes(8))])])
def test_addresses_take_turns_also_by_tcp_and_with_a_cookie(by_tcp: bool, options: list[Any]) -> None:
    container, firsts = Container(FRONT), []
    for type in ("A", "AAAA") * 2:
        query = dns.message.make_query("www", type, use_edns=0, options=options).to_wire()
        answer = container.resolver.first.ask(container.origin, query, token=0, now=0, by_tcp=by_tcp)
        firsts.append(dns.message.from_wire(answer).answer[0][0].to_text())
    assert firsts[::2] == WWW.split()


@pytest.mark.parametrize(("code", "result"), [("NOTIMP", "NOTIMP"), ("REFUSED", "SERVFAIL")])
def test_only_servfail_and_refused_are_failures_of_a_server(code: str, result: str) -> None:
    container = Container(FRONT)
    query = dns.message.make_query("example.com", "A").to_wire()
    container.resolver.first.ask(container.origin, query, token=0, now=0, by_tcp=False)
    while isinstance(output := container.resolver.take_output()[-1], Open):
        response = dns.message.make_response(dns.message.from_wire(output.message))
        response.set_rcode(dns.rcode.from_text(code))
        container.resolver.forwarding.received(output.attempt, response.to_wire(), 0)
    assert shown(output.data) == result


def test_an_uninspected_restricted_container_sends_docker_only_the_names_of_containers() -> None:
    container = Container(is_restricted=True)
    assert (container.ask("secret"), container.after(EARLY_PATIENCE_S)) == ("waits", "SERVFAIL")
    assert (container.ask("wiki"), container.ask("wiki", "TXT")) == ("Docker", "SERVFAIL")


def test_an_alias_on_this_host_wins_over_a_load_balancer_but_not_in_the_zone() -> None:
    container = Container(FRONT)
    balancer, backends = container.ask("shop"), container.ask("tasks.shop")
    joined = (JoinedNetwork("d1", "shop_front", "web", ("shop",), ("10.0.0.7",)),)
    container.resolver.apply([change("container", "c", ContainerDns("c", "new", joined))])
    names = "shop", "shop.shop_front", "shop.plait.internal", "tasks.shop"
    assert list(map(container.ask, names)) == ["10.0.0.7", "10.0.0.7", balancer, backends]


@pytest.mark.parametrize(("name", "reverse"), [("new", "new.shop_front."), ("shop", "www.shop_front.")])
def test_a_neighbour_s_reverse_name_is_its_newest_unless_a_load_balancer_has_that(name, reverse) -> None:
    container = Container(FRONT)
    joined = (JoinedNetwork("d1", "shop_front", "web", (name,), ("10.0.0.3",)),)
    container.resolver.apply([change("container", "c", ContainerDns("c", "new", joined))])
    assert container.ask("3.0.0.10.in-addr.arpa", "PTR") == reverse


def test_the_names_of_other_hosts_are_the_same_where_docker_answers_first() -> None:
    desk = Desk([*world(), change("client", WEB, Client("web", joined=(FRONT,)))])
    assert desk.lookup(WEB, "3.0.0.10.in-addr.arpa", "PTR") == ["www.shop_front."]
    assert desk.lookup(WEB, "www.shop_front") == WWW.split()
    assert desk.lookup(WEB, "linked") == ["10.0.0.2"]


def test_a_query_waits_for_the_inspection_of_its_container() -> None:
    container = Container()
    assert container.ask("www") == "waits"
    container.resolver.apply([change("sandbox", "box", Sandbox(WEB, ("db", "web"), (BACK, FRONT)))])
    assert container.after(0) == "10.1.0.2"


@pytest.mark.parametrize("before", [(), (BACK,)])
def test_a_guarded_containers_query_waits_for_the_name_of_a_new_neighbour(before) -> None:
    container = Container(FRONT, is_internal=True)
    container.resolver.apply([change("sandbox", "new", Sandbox(9, ("web",), before))])
    assert container.ask("cache") == "waits"
    joined = (JoinedNetwork("d1", "shop_front", "web", ("cache",), ("10.0.0.7",)),)
    inspected = change("container", "c", ContainerDns("c", "new", joined))
    container.resolver.apply([inspected, change("sandbox", "new", Sandbox(9, ("web",), joined))])
    assert container.after(0) == "10.0.0.7"


@pytest.mark.parametrize(
    ("of_docker", "answer"), [("", WWW), ("10.0.0.7", "10.0.0.7"), ("172.18.0.2", "SERVFAIL")]
)
def test_without_an_inspection_docker_is_first_and_an_ambiguous_name_fails(
    of_docker: str, answer: str
) -> None:
    container = Container()
    assert (container.ask("www"), container.after(EARLY_PATIENCE_S), container.ask("www")) == (
        "waits",
        "Docker",
        "Docker",
    )
    (asked,) = container.relayed
    response = dns.message.make_response(dns.message.from_wire(asked.held.data))
    response.answer += [dns.rrset.from_text("www.", 600, "IN", "A", ip) for ip in of_docker.split()]
    assert shown(container.resolver.first.relayed(asked, response.to_wire(), 1)) == answer


@pytest.mark.ci
def test_no_query_of_a_busy_container_is_dropped_or_refused() -> None:
    container, query = Container(FRONT), dns.message.make_query("shop", "A").to_wire()
    ask = container.resolver.first.ask
    assert all(ask(container.origin, query, token=0, now=0, by_tcp=False) for _ in range(2 * int(BURST)))
    assert {container.ask(f"n{number}.example") for number in range(MAX_FLIGHTS + 1)} == {
        "upstream",
        "Docker",
    }


def test_a_restricted_container_has_as_many_open_queries_as_with_docker_and_is_reported_before() -> None:
    container, crowded = Container(FRONT, is_restricted=True), []
    for _ in range(1024):
        assert container.ask("allowed.example") in ("upstream", "waits")
        crowded.append(container.resolver.is_crowded(0))
    assert (crowded[700], crowded[900], container.resolver.is_crowded(61)) == (False, True, False)


@given(st.integers(0, 30), st.binary(max_size=30))
def test_a_damaged_query_of_a_guarded_container_goes_nowhere(kept: int, rest: bytes) -> None:
    container = Container(FRONT, BRIDGE, is_internal=True)
    damaged = dns.message.make_query("secret.example", "A", id=1).to_wire()[:kept] + rest
    container.resolver.first.ask(container.origin, damaged, token=0, now=0, by_tcp=False)
    assert container.after(0) == "waits"
