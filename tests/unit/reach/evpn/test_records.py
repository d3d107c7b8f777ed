"""An endpoint's record fits into a BGP message, and the host reports what it lacks for that."""

import base64
import zlib
from hashlib import sha256

import pytest
from msgspec.structs import replace

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Endpoint
from plait.reach.evpn.own_routes import OwnRoutes
from plait.reach.evpn.records import decode_record, encode_record

from .routes import RED, endpoint


def proxy(count: int) -> Endpoint:
    sites = (f"www.{sha256(b'%d' % number).hexdigest()[:12]}.example.com" for number in range(count))
    return replace(endpoint("p", "a"), names=("shop-proxy-1", *sorted((*sites, "zproxy"))))


def test_two_hundred_names_fit_and_the_last_release_reads_the_shortest() -> None:
    record = encode_record(proxy(200), 2)
    assert (decode_record(record.value), record.lacks, record.lost_names) == (proxy(200), (), ())
    assert {"shop-proxy-1", "zproxy"} <= set(codec.decode(Endpoint, record.value).names)


@pytest.mark.parametrize("targets", [2, 300])
def test_each_name_is_sent_or_lost(targets: int) -> None:
    record = encode_record(proxy(500), targets)
    assert len(record.value) + 8 * targets <= 3700
    assert sorted((*decode_record(record.value).names, *record.lost_names)) == sorted(proxy(500).names)


def test_a_host_reports_what_a_record_lacks_until_it_fits() -> None:
    own = OwnRoutes("172.16.0.1")
    groups = tuple(f"239.1.{number // 250}.{number % 250}" for number in range(500))
    for announced, lacks in (
        (proxy(500), ["of its names, such as 'www."]),
        (replace(proxy(1), multicast=groups), ["its field 'multicast'"]),
        (proxy(1), []),
    ):
        own.announce([announced])
        own.difference({"red": RED})
        for fault, text in zip(own.cut.values(), lacks, strict=True):
            assert "'shop-proxy-1'" in fault.text
            assert text in fault.text


@pytest.mark.parametrize(
    "packed", [b"", b"no stream", zlib.compress(b"\xff"), zlib.compress(b"a " * 10**6)], ids=len
)
def test_bad_or_endless_names_are_refused(packed: bytes) -> None:
    extra = (("packed_names", f'"{base64.b85encode(packed).decode()}"'),)
    with pytest.raises(Invalid, match="its names"):
        decode_record(codec.encode(replace(endpoint("p", "a"), extra=extra)))
