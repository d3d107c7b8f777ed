"""Recordings and expectations are either understood, or refused in one line."""

import json
from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec
import pytest
from tests.unit.features.suggest.test_rules import RULES, SHOP
from tests.unit.manifest.stores import project

from plait.features.suggest.recording import decoded, merged
from plait.features.suggest.replay import replay
from plait.features.suggest.rules import Suggestion
from plait.manifest.applying import Applier, validate
from plait.manifest.kinds.expectations import ExpectedEnd, parse_end
from plait.manifest.text.reading import read
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol

VALUES = (
    *(None, True, -1, 0, 6, 65535, 65536, 1e11, 2**63, [], {}, ["2001:db8::1"], [0, 0], [1, 65535]),
    *("", "*", "a\nb: {c}", "\u2028", "x" * 300, "10.0.0.1", "shop/db", "icmp", "any", "47", "udp"),
    *("group", "port", "service", "domain", "address", "internet", ["port", "a b", "c"]),
)
PIECES = (
    *("shop/db", "shop-web", "internet", "api.example.com", "*.example.com", "10.0.0.0/8", "2001:db8::1"),
    *("group:", "port:", ":", ":", ":80", ":0", ":65536", "-90", "/udp", "/icmp", ":icmp", ":gre", ":any"),
    *("[", "]", ",", "/", " ", "\n", ":\u00b2", "\u00fc", "%eth0", "::"),
)


def places(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each list or mapping within a value, with each of its indexes."""
    if isinstance(value, dict | list):
        for index in value if isinstance(value, dict) else range(len(value)):
            yield value, index
            yield from places(value[index])


def damaged(random: Random) -> bytes:
    document = json.loads(msgspec.json.encode(SHOP))
    within, index = random.choice(list(places(document)))
    within[index] = random.choice(VALUES)
    content = json.dumps(document).encode()
    at = random.randrange(len(content))
    return content if random.random() < 0.9 else content[:at] + random.randbytes(1) + content[at + 1 :]


@pytest.mark.slow
async def test_a_damaged_recording_is_refused_or_gives_readable_rules_and_verdicts() -> None:
    random, accepted = Random(1), 0
    plan = await Applier(await project(), read([("rules.yaml", RULES)], "default")).plan()
    for content in (damaged(random) for _ in range(1500)):
        try:
            whole = merged([decoded(content, "file")])
        except Invalid as error:
            assert str(error).isprintable(), content  # noqa: PT017
            continue
        accepted += 1
        assert decoded(msgspec.json.encode(whole), "file") == whole
        read([("rules.yaml", "\n".join(Suggestion(whole).lines()))], "default")
        replay([whole], plan.before, plan.after())
    assert 100 < accepted < 1400


@pytest.mark.parametrize("addresses", [[], ["2001:db8::1"]])
def test_a_connection_that_no_replay_could_judge_is_refused(addresses: list[str]) -> None:
    document = json.loads(msgspec.json.encode(SHOP))
    document["connections"][1]["addresses"] = addresses
    with pytest.raises(Invalid, match="is not a recording"):
        decoded(json.dumps(document).encode(), "file")


def test_an_end_is_read_as_it_was_written() -> None:
    random = Random(1)
    for _ in range(500):
        kind, name = random.choice(("", "group", "port")), random.choice(PIECES[:7])
        first = random.randint(1, 65535)
        last, protocol = random.randint(first, 65535), random.choice((Protocol.TCP, Protocol.UDP))
        text = f"{kind and kind + ':'}{f'[{name}]' if ':' in name else name}:{first}-{last}/{protocol}"
        assert parse_end(text) == ExpectedEnd(kind, name, protocol, (first, last))


@pytest.mark.slow
async def test_any_expectation_is_refused_or_gets_a_verdict() -> None:
    random, judged = Random(1), 0
    for _ in range(200):
        text = "".join((random.choice(PIECES[:9]), *random.choices(PIECES, k=random.randrange(3))))
        stated = {"from": "shop/web", random.choice(("reaches", "never")): [text]}
        try:
            files = [("rules.yaml", RULES), ("expect.json", json.dumps({"expect": [stated]}))]
            report = await validate(read(files, "default"), "default")
        except Invalid as error:
            assert str(error).isprintable(), text  # noqa: PT017
        else:
            judged += 1
            assert report["expectations"], text
    assert 20 < judged < 180


def test_a_damaged_byte_in_a_name_is_refused() -> None:
    content = msgspec.json.encode(SHOP).replace(b'"project":"', b'"project":"\xff')
    with pytest.raises(Invalid, match=r"'file' is not a recording \('utf-8' codec can't decode byte 0xff"):
        decoded(content, "file")
