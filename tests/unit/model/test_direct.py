"""Ranges of the transport `direct`, and the numbers of endpoints in them."""

import random
from itertools import product

import pytest

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Network
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.routing.topology import span
from plait.model.view.direct import conflicts, numbers_of


def link(*prefixes: str) -> DirectLink:
    return DirectLink("underlay", "02:00:00:00:00:01", tuple(map(DirectRange, prefixes)))


def test_ports_get_the_numbers_that_all_ranges_have_until_none_is_left() -> None:
    numbers = numbers_of(link("192.0.2.8/29", "2001:db8::/64"), {}, set("abcdefg"))

    assert sorted(numbers.values()) == [2, 3, 4, 5, 6]


def test_a_port_keeps_its_number_unless_the_range_has_shrunk() -> None:
    numbers = numbers_of(link("192.0.2.0/28"), {"a": 9, "b": 200, "gone": 3}, {"a", "b", "c"})

    assert numbers.keys() == {"a", "b", "c"}
    assert numbers["a"] == 9
    assert len(set(numbers.values()) & set(range(2, 15))) == 3


def test_the_number_of_a_port_that_left_is_seldom_given_next() -> None:
    numbers = [numbers_of(link("192.0.2.0/24"), {}, {f"p{each}"})[f"p{each}"] for each in range(100)]

    assert len(set(numbers)) > 70


@pytest.mark.parametrize("seed", range(20))
def test_conflicts_are_those_that_comparing_all_pairs_finds(seed: int) -> None:
    chance = random.Random(seed)
    hosts = []
    for number in range(6):
        size = chance.choice([3, 4, 6])
        prefix = f"192.0.2.{chance.randrange(256) >> size << size}/{32 - size}"
        hosts.append(
            LiveHost(name=f"h{number}", vtep=f"192.0.2.{chance.randrange(256)}", direct=link(prefix))
        )
    ranges = {each.name: span(each.direct.ranges[0].prefix) for each in hosts if each.direct}

    assert set(conflicts(hosts)) == {
        (one.name, other.name)
        for one, other in product(hosts, hosts)
        if ranges[one.name].covers(span(other.vtep))
        or (one is not other and ranges[one.name].overlaps(ranges[other.name]))
    }


def test_older_versions_can_read_the_records() -> None:
    """They keep the new fields, and use the tunnel."""
    network = Network(id="n", name="n", vni=5, is_direct=True)
    host = LiveHost(name="h", vtep="192.0.2.1", direct=link("192.0.2.8/29"))

    for record in (network, host):
        assert codec.encode(record).startswith(b'{"schema":1,')
        assert codec.decode(type(record), codec.encode(record)) == record
    assert b"transport" not in codec.encode(network)


def test_a_record_with_an_impossible_range_is_refused() -> None:
    record = codec.encode(LiveHost(name="h", vtep="192.0.2.1", direct=link("192.0.2.8/29")))

    with pytest.raises(Invalid, match=r"did you mean 192\.0\.2\.0/24"):
        codec.decode(LiveHost, record.replace(b"/29", b"/24"))
