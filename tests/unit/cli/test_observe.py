"""`plait observe` without agents: bad input, bounds, and hosts that can't answer."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.features.observe import inquiry
from plait.features.observe.inquiry import selector
from plait.intent import NotFound
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Health, Host, LiveHost
from plait.model.health.observation import MAX_OBSERVATIONS, MAX_OF_PROJECT, Observation
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

from .conftest import Cli


@pytest.mark.parametrize(
    ("line", "code", "says"),
    [
        ("observe --from nobody", 1, "has no port, security group or network 'nobody'"),
        ("observe --from web", 1, "'web' is a group and a network: write group:web or network:web"),
        ("observe --to port:web", 1, "port 'web'"),
        ("observe --to theirs", 1, "has no port, security group or network 'theirs'"),
        ("observe --to 10.0.0.256", 1, "'10.0.0.256' is not an IPv4 or IPv6 address"),
        ("observe --to 10.0.0.5/24", 1, "did you mean 10.0.0.0/24?"),
        ("observe --port 70000", 1, "port 70000 does not exist"),
        ("observe --port 80 --protocol icmp", 1, "icmp has no ports"),
        ("observe --verdict maybe", 2, "choose allow or drop"),
        ("observe --for 2h", 2, "add --follow"),
        ("observe -p nobody", 1, "there is nothing in project 'nobody'"),
        ("trace a b --live --sctp 1", 2, "choose --icmp, --tcp or --udp"),
        ("trace a b --live --tcp 1 --size 100", 2, "leave out --size"),
        ("trace a --live --from-outside 192.0.2.1", 2, "--live sends from a port"),
    ],
)
def test_bad_input_is_refused(
    plait: Cli, refused: Callable[..., None], line: str, code: int, says: str
) -> None:
    plait.ok("network", "create", "web")
    plait.ok("group", "create", "web")
    plait.ok("group", "create", "theirs", "-p", "other")
    refused(*line.split(), code=code, says=says)


def test_each_silent_host_is_named_with_its_reason(plait: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inquiry, "PATIENCE_S", 0.01)
    plait.put(Put(keys.inventory("dead"), encode(Host(name="dead"))))
    living = LiveHost(name="stuck", vtep="192.0.2.1")
    plait.put(
        Put(keys.host("stuck"), encode(living)), Put(keys.health("stuck"), encode(Health(host="stuck")))
    )
    before = plait.stored()
    answer = plait.ok("observe", "--for", "0", "--verdict", "DROPPED", "--to", "[FD00::1]", "-o", "json").json
    assert {each["host"]: each["reason"] for each in answer["hosts"]["silent"]} == {
        "dead": "its agent is not running",
        "stuck": "its agent gives no answer",
    }
    assert answer["drops"]["incomplete"] == ["dead", "stuck"]
    assert plait.stored() == before


@pytest.mark.parametrize(
    ("project", "count", "says"),
    [("default", MAX_OF_PROJECT, "project 'default' has 8"), ("other", MAX_OBSERVATIONS, "cluster has 32")],
)
def test_observations_are_bounded(
    plait: Cli, refused: Callable[..., None], project: str, count: int, says: str
) -> None:
    records = (Observation(id=f"o{each}", number=each, project=project) for each in range(count))
    last, *others = (Put(keys.observation(each.number), encode(each)) for each in records)
    plait.put(*others)
    plait.ok("observe", "--for", "0")
    plait.put(last)
    refused("observe", says=says)


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.text() | st.text("0129af.:/[]% ") | st.text().map("port:{}".format))
@pytest.mark.ci
def test_any_text_is_an_address_or_is_refused(text: str) -> None:
    with suppress(NotFound, Invalid):
        assert len(asyncio.run(selector(MemoryStore(), "default", [text])).prefixes) == 1
