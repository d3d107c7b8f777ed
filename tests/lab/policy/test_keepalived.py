"""keepalived with a minimal configuration, in a group that lets in nobody but its members."""

import signal
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from tests.lab.assignment.clients import Client
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeGroup
from tests.lab.test_address_pairs import V4, V6, pair_of
from tests.support.traffic.wire import Wire

from plait.lab.endpoint import Endpoint
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

_INSTANCE = """vrrp_instance %s {
    interface eth0
    virtual_router_id 51
    virtual_ipaddress {
        %s
    }
}
"""
_VRRP = 112
_NEXT_HEADER = {b"\x08\x00": 14 + 9, b"\x86\xdd": 14 + 6}
_MISSED = 3
"""Advertisements of a master without which a backup becomes master, too."""


def keepalived(end: Endpoint, directory: Path) -> AbstractContextManager[Client]:
    own = directory / end.name
    own.mkdir()
    (own / "conf").write_text(_INSTANCE % ("v4", V4) + _INSTANCE % ("v6", V6))
    pids = ("-p", "DIR/pid", "-r", "DIR/vrrp.pid")
    return Client(end, own, "keepalived", "-n", "-l", "-P", "-f", "DIR/conf", *pids)


def shared_by(end: Endpoint) -> set[str]:
    """Which of the shared addresses an endpoint has."""
    output = end.exec("ip", "address", "show", "dev", "eth0")
    return {address for address in (V4, V6) if f" {address}/" in output}


def is_advertisement(frame: bytes) -> bool:
    place = _NEXT_HEADER.get(frame[12:14])
    return place is not None and frame[place] == _VRRP


def test_one_of_two_is_master_until_it_ends(
    network: MakeNetwork, endpoint: MakeEndpoint, group: MakeGroup, tmp_path: Path
) -> None:
    of, groups, pairs = network(), (group(isolated=False).id,), (*pair_of(V4), *pair_of(V6))
    one, two = (endpoint(of, on, groups=groups, address_pairs=pairs) for on in ("h1", "h2"))
    client = endpoint(of, "h3", groups=groups)
    with keepalived(one, tmp_path) as first:
        wait_until(lambda: shared_by(one) == {V4, V6}, "the first is master", timeout_s=20)
        with keepalived(two, tmp_path), Wire(two.namespace) as wire:
            for _ in range(2 * (_MISSED + 2)):
                wire.until(is_advertisement)
            assert not shared_by(two)
            for address in (V4, V6):
                assert client.ping(address).lost == 0
            first.signal(signal.SIGTERM)
            wait_until(lambda: shared_by(two) == {V4, V6}, "the second is master", timeout_s=20)
            for address in (V4, V6):
                wait_until(lambda: client.ping(address).lost == 0, f"{address} leads to the second")  # noqa: B023
            assert not shared_by(one)
