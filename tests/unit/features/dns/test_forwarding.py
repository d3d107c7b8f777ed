"""Questions to others in virtual time: losses, liars, floods and loops."""

import heapq
import random
from collections.abc import Callable
from itertools import count

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.features.dns.resolver import forwarding
from plait.features.dns.resolver.forwarding import GIVEN_UP_AFTER_S, STAND_IN_TTL_S, Forwarding
from plait.features.dns.resolver.server_checks import ROUND_EVERY_S
from plait.features.dns.resolver.upstream import Cache, CachedAnswer, Close, Open, Reply
from plait.wire.dns import decode_query, labels_of
from plait.wire.resolv_conf import ServerOptions

Behaviour = Callable[[dns.message.Message, bool], list[tuple[float, bytes | None]]]
"""(question, by TCP) -> what comes back, each after so many seconds; None: an error."""


def records(question: dns.message.Message, *values: str, ttl: int = 300) -> dns.message.Message:
    answer = dns.message.make_response(question, recursion_available=True)
    asked = question.question[0]
    if values:
        answer.answer.append(dns.rrset.from_text(asked.name, ttl, "IN", "A", *values))
    return answer


def says(*values: str, after: float = 0.01, ttl: int = 300) -> Behaviour:
    return lambda question, by_tcp: [(after, records(question, *values, ttl=ttl).to_wire())]


def says_code(code: str, after: float = 0.01, ttl: int = 300) -> Behaviour:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        answer = records(question)
        answer.set_rcode(dns.rcode.from_text(code))
        if code == "NXDOMAIN":
            soa = f"ns.example. me.example. 1 2 3 4 {ttl}"
            answer.authority.append(dns.rrset.from_text("example.", ttl, "IN", "SOA", soa))
        return [(after, answer.to_wire())]

    return behave


def silent(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
    return []


def refuses(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
    return [(0.001, None)]


class World:
    """Servers that behave, and a clock that only we move."""

    def __init__(self, **servers: Behaviour) -> None:
        self.now = 0.0
        self.servers = dict(servers)
        self.core = Forwarding(tuple(servers), random.Random(5).getrandbits)
        self.replies: dict[object, dns.message.Message] = {}
        self.asked: list[tuple[str, bool, bytes]] = []
        self.open: set[int] = set()
        self._events: list[tuple[float, int, int, bytes | None]] = []
        self._order = count()
        # Most tests don't concern the questions that find loops.
        self.core._loops.due = float("inf")

    def ask(self, name: str, token: object, *, client: int = 1, **options: object) -> bytes | None:
        question = dns.message.make_query(name, "A", **options)  # type: ignore[arg-type]
        return self.send(question.to_wire(), token, client=client)

    def send(self, data: bytes, token: object, *, client: int = 1, is_near: bool = False) -> bytes | None:
        query = decode_query(data)
        answer = self.core.ask(query, client=client, token=token, now=self.now, by_tcp=False, is_near=is_near)
        self._carry_out()
        return answer

    def run(self, until: float) -> None:
        while True:
            due = self.core.next_deadline()
            event = self._events[0][0] if self._events else float("inf")
            self.now = min(due, event)
            if self.now > until:
                self.now = until
                return
            if event <= due:
                _, _, attempt, data = heapq.heappop(self._events)
                if data is None:
                    self.core.failed(attempt, self.now)
                else:
                    self.core.received(attempt, data, self.now)
            else:
                self.core.tick(self.now)
            self._carry_out()

    def answer_to(self, token: object) -> list[str] | str:
        answer = self.replies[token]
        if answer.rcode() != dns.rcode.NOERROR:
            return dns.rcode.to_text(answer.rcode())
        return [item.to_text() for rrset in answer.answer for item in rrset]

    def _carry_out(self) -> None:
        for output in self.core.take_output():
            match output:
                case Open(attempt, server, message, by_tcp):
                    assert attempt not in self.open
                    self.open.add(attempt)
                    self.asked.append((server, by_tcp, message))
                    for after, data in self.servers[server](dns.message.from_wire(message), by_tcp):
                        event = (self.now + after, next(self._order), attempt, data)
                        heapq.heappush(self._events, event)
                case Close(attempt):
                    self.open.remove(attempt)
                case Reply(token, data):
                    assert token not in self.replies
                    self.replies[token] = dns.message.from_wire(data)

    def assert_nothing_is_left(self) -> None:
        core = self.core
        assert self.open <= core._silent_servers._server_of.keys()
        assert not any((core._flights, core._by_question, core._tries, core._waiting))


def asked_of(world: World) -> list[str]:
    """The servers that questions for names went to, in their order."""
    return [
        server
        for server, _, message in world.asked
        if str(dns.message.from_wire(message).question[0].name) != "."
    ]


def lives(behaviour: Behaviour) -> Behaviour:
    """A server that knows what it is, however it deals with names."""

    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        is_check = str(question.question[0].name) == "."
        return says_code("REFUSED")(question, by_tcp) if is_check else behaviour(question, by_tcp)

    return behave


def test_a_company_s_server_that_is_first_decides_that_a_name_exists() -> None:
    world = World(company=says("10.0.0.1", after=0.5), public=says_code("NXDOMAIN", after=0.01))
    assert world.ask("intranet.example.", "t") is None
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]
    assert asked_of(world) == ["company"]
    world.assert_nothing_is_left()


@pytest.mark.parametrize("code", ["SERVFAIL", "REFUSED", "NOTIMP"])
def test_the_next_server_is_asked_at_once_when_one_can_not_answer(code: str) -> None:
    world = World(bad=says_code(code), good=says("10.0.0.2"), spare=says("10.0.0.3"))
    world.ask("www.example.", "t")
    world.run(0.1)
    assert world.answer_to("t") == ["10.0.0.2"]
    assert set(asked_of(world)) == {"bad", "good"}


def test_a_slow_server_that_lives_decides_that_a_name_exists() -> None:
    """It may have to ask elsewhere first; the public server is asked meanwhile, and knows nothing."""
    world = World(company=lives(says("10.0.0.1", after=3)), public=says_code("NXDOMAIN"))
    world.ask("intranet.example.", "t")
    world.run(2.9)
    assert asked_of(world)[:2] == ["company", "public"]
    assert "t" not in world.replies
    world.run(3.1)
    assert world.answer_to("t") == ["10.0.0.1"]
    world.assert_nothing_is_left()


def test_the_next_server_s_addresses_count_when_one_is_slow() -> None:
    world = World(company=lives(silent), public=says("192.0.2.1"))
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["192.0.2.1"]


def test_a_dead_server_costs_a_wait_once_and_is_asked_again_when_it_is_back() -> None:
    world = World(dead=silent, public=says_code("NXDOMAIN"))
    world.ask("one.example.", 1)
    world.run(2)
    assert world.answer_to(1) == "NXDOMAIN"
    assert world.core.silent == {"dead"}
    world.asked.clear()
    world.ask("two.example.", 2)
    world.run(2.1)
    assert world.answer_to(2) == "NXDOMAIN"
    assert asked_of(world) == ["public"]
    world.servers["dead"] = says("10.0.0.1")
    world.run(8)
    assert world.core.silent == set()
    world.ask("three.example.", 3)
    world.run(8.1)
    assert world.answer_to(3) == ["10.0.0.1"]


def test_an_answer_in_place_of_an_earlier_server_is_kept_for_a_short_time() -> None:
    world = World(company=refuses, public=says_code("NXDOMAIN"))
    world.ask("intranet.example.", 1)
    world.run(0.1)
    assert world.replies[1].authority[0].ttl == STAND_IN_TTL_S
    world.servers["company"] = says("10.0.0.1")
    world.run(STAND_IN_TTL_S + 0.2)
    assert world.ask("intranet.example.", 2) is None
    world.run(world.now + 0.1)
    assert world.answer_to(2) == ["10.0.0.1"]


def test_an_answer_is_kept_as_long_as_it_holds_when_earlier_servers_refuse_the_question() -> None:
    world = World(company=says_code("REFUSED"), public=says("192.0.2.1"))
    world.ask("www.example.", 1)
    world.run(0.1)
    assert world.replies[1].answer[0].ttl == 300


def test_forwarder_accepts_that_a_name_does_not_exist() -> None:
    world = World(one=says_code("NXDOMAIN"), other=silent)
    world.ask("www.example.", "t")
    world.run(0.1)
    assert world.answer_to("t") == "NXDOMAIN"


def test_servfail_is_sent_at_once_and_kept_for_a_second_when_all_servers_are_bad() -> None:
    world = World(a=says_code("REFUSED"), b=refuses, c=says_code("SERVFAIL"))
    world.ask("www.example.", "t")
    world.run(0.1)
    assert world.answer_to("t") == "SERVFAIL"
    assert world.ask("www.example.", "again") is not None
    assert len(world.asked) == 3
    world.run(1.2)
    assert world.ask("www.example.", "later") is None
    world.run(1.3)
    assert len(world.asked) == 6


def test_a_client_gets_servfail_before_it_gives_up_when_all_servers_are_silent() -> None:
    world = World(dead=silent)
    world.ask("www.example.", "t")
    world.run(3.9)
    assert "t" not in world.replies
    assert asked_of(world) == ["dead"] * ServerOptions().attempts
    world.run(4.1)
    assert world.answer_to("t") == "SERVFAIL"
    world.assert_nothing_is_left()


def test_all_servers_are_asked_when_those_before_them_fail() -> None:
    world = World(a=refuses, b=refuses, c=refuses, d=says("10.0.0.4"))
    world.ask("www.example.", "t")
    world.run(0.1)
    assert world.answer_to("t") == ["10.0.0.4"]


def test_options_of_resolv_conf_are_followed() -> None:
    world = World(a=lives(silent), b=lives(silent))
    servers = tuple(world.servers)
    world.core.use(servers, ServerOptions(next_after_s=0.3, attempts=1), 0.0)
    world.ask("www.example.", "t")
    world.run(0.4)
    assert asked_of(world) == ["a", "b"]
    world.run(GIVEN_UP_AFTER_S + 0.1)
    assert asked_of(world) == ["a", "b"]
    world.core.use(servers, ServerOptions(next_after_s=30.0), world.now)
    world.asked.clear()
    world.ask("patient.example.", "t2")
    world.run(world.now + GIVEN_UP_AFTER_S)
    assert set(asked_of(world)) == {"a", "b"}
    world.servers.update(a=says("10.0.0.1"), b=says("10.0.0.1"))
    world.core.use(servers, ServerOptions(rotates=True, uses_tcp=True), world.now)
    world.asked.clear()
    for number in range(4):
        world.ask(f"n{number}.example.", number)
        world.run(world.now + 0.1)
    assert sorted(asked_of(world)) == ["a", "a", "b", "b"]
    assert all(by_tcp for _, by_tcp, _ in world.asked)
    # Servers that take turns are equal: any of them may say that there is no such name.
    world.servers.update(a=lives(silent), b=says_code("NXDOMAIN"))
    for number in range(2):
        world.ask(f"m{number}.example.", f"m{number}")
    world.run(world.now + 1)
    assert [world.answer_to(f"m{number}") for number in range(2)] == ["NXDOMAIN", "NXDOMAIN"]


def test_a_lost_question_is_asked_again() -> None:
    lost = iter([True])

    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        return [] if next(lost, False) else says("10.0.0.1")(question, by_tcp)

    world = World(lossy=lives(behave))
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]
    assert asked_of(world) == ["lossy", "lossy"]


def test_an_answer_that_was_cut_is_fetched_by_tcp() -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        if by_tcp:
            return [(0.1, records(question, *(f"10.0.1.{n}" for n in range(60))).to_wire(max_size=65535))]
        answer = records(question)
        answer.flags |= dns.flags.TC
        return [(0.01, answer.to_wire())]

    world = World(big=behave)
    world.ask("www.example.", "t", use_edns=0, payload=1232)
    world.run(1)
    assert len(world.answer_to("t")) == 60
    assert [by_tcp for _, by_tcp, _ in world.asked] == [False, True]
    world.assert_nothing_is_left()
    kept = world.ask("www.example.", "short", use_edns=False)
    assert kept is not None
    assert dns.message.from_wire(kept).flags & dns.flags.TC
    assert len(dns.message.from_wire(kept).answer[0]) == 30
    assert len(kept) <= 512


def test_a_server_that_does_not_keep_the_case_is_asked_by_tcp() -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        wire = records(question, "10.0.0.1").to_wire()
        return [(0.01, wire if by_tcp else wire.lower())]

    world = World(old=behave)
    world.ask("abcdefghijklmnopqrstuvwxyz.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]
    assert [by_tcp for _, by_tcp, _ in world.asked] == [False, True]


def test_a_server_from_before_edns_is_asked_without() -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        return (
            says_code("FORMERR")(question, by_tcp)
            if question.edns == 0
            else says("10.0.0.1")(question, by_tcp)
        )

    world = World(old=behave)
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]


def test_forged_answers_are_no_answers() -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        forged = records(question, "6.6.6.6").to_wire()
        other_id = bytes([forged[0] ^ 1]) + forged[1:]
        other_name = dns.message.make_query("other.example.", "A")
        other_name.id = question.id
        no_answer = question.to_wire()
        lies = [other_id, records(other_name, "6.6.6.6").to_wire(), no_answer, b"", forged[:11], b"\xff" * 40]
        return [*((0.01, lie) for lie in lies), *says("10.0.0.1", after=0.2)(question, by_tcp)]

    world = World(watched=behave)
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]


def test_an_answer_that_breaks_its_format_is_a_bad_one() -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        return [(0.01, records(question, "10.0.0.1").to_wire()[:-3])]

    world = World(broken=behave, good=says("10.0.0.2", after=0.1))
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.2"]


def test_an_answer_about_edns_says_nothing_of_the_name() -> None:
    world = World(strange=says_code("BADVERS"))
    world.ask("www.example.", "t")
    world.run(1)
    assert world.answer_to("t") == "SERVFAIL"


@pytest.mark.parametrize(("soa", "kept_s"), [("60 20", 20), ("10 20", 10), ("9000 9000", 300), (None, 0)])
def test_negative_answer_is_cached_as_long_as_its_soa_allows(soa: str | None, kept_s: int) -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        answer = records(question)
        answer.set_rcode(dns.rcode.NXDOMAIN)
        if soa is not None:
            ttl, minimum = soa.split()
            value = f"ns.example. me.example. 1 2 3 4 {minimum}"
            answer.authority.append(dns.rrset.from_text("example.", int(ttl), "IN", "SOA", value))
        return [(0.0, answer.to_wire())]

    world = World(one=behave)
    world.ask("www.example.", 1)
    world.run(kept_s - 0.1 if kept_s else 0.0)
    assert (world.ask("www.example.", 2) is None) == (kept_s == 0)
    world.run(kept_s + 0.1)
    assert world.ask("www.example.", 3) is None


def test_an_answer_is_kept_for_its_ttl_and_grows_old_meanwhile() -> None:
    world = World(one=says("10.0.0.1", ttl=30))
    world.ask("WWW.example.", 1)
    world.run(10.2)
    data = world.ask("www.EXAMPLE.", 2)
    assert data is not None
    kept = dns.message.from_wire(data)
    assert kept.question[0].name.to_text() == "www.EXAMPLE."
    assert kept.answer[0].name.to_text() == "www.EXAMPLE."
    assert kept.answer[0].ttl == 20
    assert not kept.flags & dns.flags.AA
    world.run(30.2)
    assert world.ask("www.example.", 3) is None
    assert len(world.asked) == 2


def test_foreign_answer_expires_soon_when_the_name_may_become_ours() -> None:
    world = World(one=says("10.0.0.1", ttl=3000))
    data = dns.message.make_query("www.shop.example.", "A").to_wire()
    world.send(data, "t", is_near=True)
    world.run(1)
    assert world.replies["t"].answer[0].ttl == 5


def test_equal_questions_are_asked_once_and_each_gets_its_own_answer() -> None:
    world = World(one=says("10.0.0.1", after=0.3))
    for client in range(50):
        assert world.ask("wWw.example." if client % 2 else "www.EXAMPLE.", client, client=client) is None
    world.run(1)
    assert len(world.asked) == 1
    assert all(world.answer_to(client) == ["10.0.0.1"] for client in range(50))
    assert len({world.replies[client].id for client in range(50)}) > 40
    assert world.replies[0].question[0].name.to_text() == "www.EXAMPLE."
    world.assert_nothing_is_left()


@pytest.mark.ci
def test_one_client_that_asks_for_much_takes_nothing_from_another() -> None:
    world = World(dead=silent, good=says("10.0.0.1", after=3))
    refused = [world.ask(f"n{n}.example.", f"flood{n}", client=1) for n in range(1100)]
    assert refused.count(None) == forwarding.MAX_WAITING_OF_CLIENT
    second = [world.ask(f"m{n}.example.", f"second{n}", client=3) for n in range(100)]
    assert second.count(None) == forwarding.SHARE_OF_CLIENT
    assert world.ask("www.example.", "other", client=2) is None
    world.run(5)
    assert world.answer_to("other") == ["10.0.0.1"]
    world.assert_nothing_is_left()
    assert world.ask("again.example.", "t", client=1) is None


@pytest.mark.ci
def test_more_questions_than_there_is_room_for_fail_at_once() -> None:
    world = World(dead=silent)
    answers = [world.ask(f"n{n}.example.", n, client=n) for n in range(forwarding.MAX_FLIGHTS + 10)]
    assert answers.count(None) == forwarding.MAX_FLIGHTS
    assert dns.message.from_wire(answers[-1] or b"").rcode() == dns.rcode.SERVFAIL


def test_nothing_is_forwarded_without_servers_or_without_a_request_for_recursion() -> None:
    assert dns.message.from_wire(World().ask("www.example.", 1) or b"").rcode() == dns.rcode.SERVFAIL
    question = dns.message.make_query("www.example.", "A", flags=0)
    answer = World(one=says("10.0.0.1")).send(question.to_wire(), 1)
    assert dns.message.from_wire(answer or b"").rcode() == dns.rcode.REFUSED


def test_a_server_that_leads_back_to_us_is_found_and_left_out() -> None:
    world = World(good=says("10.0.0.1"))

    def leads_back(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        came = world.core.ask(
            decode_query(question.to_wire()), client=9, token=object(), now=world.now, by_tcp=False
        )
        return [] if came is None else [(0.01, came)]

    world.servers["loop"] = leads_back
    world.core.use(("loop", "good"), ServerOptions(), 0.0)
    world.run(1)
    assert world.core.looping == {"loop"}
    world.run(10)
    assert world.core.looping == {"loop"}
    world.asked.clear()
    world.ask("www.example.", "t")
    world.run(11)
    assert world.answer_to("t") == ["10.0.0.1"]
    assert [server for server, _, _ in world.asked] == ["good"]
    # Once it leads somewhere else, it is asked again.
    world.servers["loop"] = says("10.0.0.2")
    world.run(2 * ROUND_EVERY_S)
    assert world.core.looping == set()


def test_a_question_that_comes_back_before_the_loop_is_found_multiplies_nothing() -> None:
    world = World()

    def leads_back(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        world.core.ask(
            decode_query(question.to_wire()), client=9, token=object(), now=world.now, by_tcp=False
        )
        return []

    world.servers["loop"] = leads_back
    world.core.servers = ("loop",)
    world.ask("www.example.", "t")
    world.run(5)
    assert world.answer_to("t") == "SERVFAIL"
    assert asked_of(world) == ["loop"] * ServerOptions().attempts
    world.assert_nothing_is_left()


@given(st.data())
@pytest.mark.ci
def test_every_client_gets_one_answer_for_any_behaviour_of_the_servers(data: st.DataObject) -> None:
    def behave(question: dns.message.Message, by_tcp: bool) -> list[tuple[float, bytes | None]]:
        after = st.floats(0, 5)
        kinds = data.draw(
            st.lists(st.sampled_from(["good", "bad", "cut", "garbage", "error", "broken"]), max_size=3)
        )
        replies: list[tuple[float, bytes | None]] = []
        for kind in kinds:
            at = data.draw(after)
            whole = bytearray(records(question, "10.0.0.1").to_wire())
            if kind == "bad":
                whole[3] |= 2
            elif kind == "cut":
                whole[2] |= 2
            elif kind == "garbage":
                whole = bytearray(data.draw(st.binary(max_size=80)))
            elif kind == "broken":
                for _ in range(3):
                    whole[data.draw(st.integers(2, len(whole) - 1))] = data.draw(st.integers(0, 255))
            replies.append((at, None if kind == "error" else bytes(whole)))
        return replies

    world = World(a=behave, b=behave)
    tokens = []
    for number in range(data.draw(st.integers(1, 5))):
        name = data.draw(st.sampled_from(["a.example.", "b.example."]))
        if world.ask(name, number) is None:
            tokens.append(number)
        world.run(world.now + data.draw(st.floats(0, 2)))
    world.run(world.now + 10)
    assert world.replies.keys() == set(tokens)
    world.assert_nothing_is_left()


def kept(size: int, ttl_s: int = 10) -> CachedAnswer:
    return CachedAnswer(0, (1, 0, 0), bytes(size), (), ttl_s)


def test_a_cache_keeps_no_more_than_fits_and_lets_the_oldest_go() -> None:
    cache: Cache[str] = Cache(max_entries=3, max_bytes=10_000)
    for name in "abc":
        cache.put(name, kept(10), 0)
    assert cache.get("a", 1) is not None
    cache.put("d", kept(10), 1)
    assert cache.get("b", 1) is None
    assert cache.get("a", 1) is not None
    cache.put("large", kept(9_000), 1)
    assert cache.get("large", 1) is None
    cache.put("e", kept(2_000), 1)
    assert cache.size_bytes <= 10_000
    assert cache.get("e", 11) is None
    for name in "acd":
        cache.get(name, 100)
    assert (len(cache), cache.size_bytes) == (0, 0)


def test_a_cache_of_large_answers_keeps_few() -> None:
    cache: Cache[int] = Cache(max_entries=100, max_bytes=10_000)
    for number in range(20):
        cache.put(number, kept(1_500), 0)
        assert cache.size_bytes <= 10_000
    assert [number for number in range(20) if cache.get(number, 1) is not None] == [15, 16, 17, 18, 19]


@pytest.mark.parametrize("ttl_s", [0, -1])
def test_cache_ignores_an_answer_without_a_lifetime(ttl_s: int) -> None:
    cache: Cache[str] = Cache(max_entries=3, max_bytes=10_000)
    cache.put("a", kept(1, ttl_s), 0)
    assert len(cache) == 0


def test_a_question_for_the_root_is_asked_too() -> None:
    world = World(one=says("10.0.0.1"))
    world.ask(".", "t")
    world.run(1)
    assert world.answer_to("t") == ["10.0.0.1"]
    assert labels_of("x") is not None


def test_a_client_s_own_servers_share_no_answer_and_no_fault_with_the_host_s() -> None:
    world = World(host=says("192.0.2.1"))
    world.servers |= {"dead": silent, "own": says("192.0.2.2")}
    query = decode_query(dns.message.make_query("a.example", "A").to_wire())
    for token, servers in (("own", ("dead", "own")), ("host", ())):
        world.core.ask(query, client=1, token=token, now=world.now, by_tcp=False, servers=servers)
        world._carry_out()
        world.run(world.now + 30)
    assert (world.answer_to("own"), world.answer_to("host")) == (["192.0.2.2"], ["192.0.2.1"])
    assert not world.core.silent
