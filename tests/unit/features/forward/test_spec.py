"""The argument of `plait forward`, and the local port that it opens."""

import os
import socket
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.features.forward.local_port import listening
from plait.features.forward.spec import LOOPBACK, ForwardSpec, parse
from plait.model.checks import Invalid


@pytest.mark.parametrize(
    ("text", "spec"),
    [
        ("db:5432", (LOOPBACK, 5432, "db", 5432)),
        (" db:5432/TCP ", (LOOPBACK, 5432, "db", 5432)),
        ("15432:svc/db.backend:5432", (LOOPBACK, 15432, "svc/db.backend", 5432)),
        ("0:db:1", (LOOPBACK, 0, "db", 1)),
        (":db:1", (LOOPBACK, 0, "db", 1)),
        ("localhost:2:db:1", (LOOPBACK, 2, "db", 1)),
        ("0.0.0.0::db:1", (("0.0.0.0",), 0, "db", 1)),
        ("[::1]:2:db:1", (("::1",), 2, "db", 1)),
        ("::1:2:db:1", (("::1",), 2, "db", 1)),
    ],
)
def test_usual_spellings_are_read(text: str, spec: tuple) -> None:
    assert parse(text) == spec


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("db", "write it like db:5432"),
        ("db:", "write it like db:5432"),
        ("d\x1bb:1", "write it like db:5432"),
        ("db:0", "'0' is no TCP port"),
        ("db:53/udp", "'53/udp' is no TCP port"),
        ("70000:db:1", "'70000' is no TCP port"),
        ("db:15432:5432", "no local port before its target"),
        ("laptop:1:db:1", "local address 'laptop'"),
    ],
)
def test_bad_arguments_are_refused_with_the_value(text: str, says: str) -> None:
    with pytest.raises(Invalid, match=says):
        parse(text)


@settings(derandomize=True, max_examples=200, deadline=None)
@given(
    st.lists(st.sampled_from(["", "0", "80", "65536", "db", "[", "::1", "٣", "\n", "/tcp", " "]), max_size=5)
)
@pytest.mark.ci
def test_any_text_is_read_or_refused(parts: list[str]) -> None:
    with suppress(Invalid):
        spec = parse(":".join(parts))
        assert 0 <= spec.local <= 65535
        assert 1 <= spec.number <= 65535
        assert parse(f"{spec.local}:{spec.remote}")[1:] == spec[1:]


def test_a_free_port_is_the_same_at_both_loopback_addresses() -> None:
    with listening(parse("0:db:1")) as listeners:
        port = listeners[0].getsockname()[1]
        assert [each.getsockname()[:2] for each in listeners] == [(address, port) for address in LOOPBACK]


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_a_port_that_is_taken_at_one_address_is_refused(family: socket.AddressFamily, address: str) -> None:
    with socket.create_server((address, 0), family=family) as other:
        spec = ForwardSpec(LOOPBACK, other.getsockname()[1], "db", 1)
        with pytest.raises(Invalid, match=rf"pid {os.getpid()}\) has it.*0:db:1"), listening(spec):
            pass
