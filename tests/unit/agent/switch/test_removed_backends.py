"""Connections that clients' trackers flush when backends are removed."""

import msgspec
from tests.trace.scenes.outside_scene import A, B
from tests.trace.test_published_services import SHOP, backend

from plait.apps.mappings import ServiceState, removed_backend_connections
from plait.wire.internet import PROTO_TCP
from plait.wire.openflow.mods import FlushConnections, OneWay

BOTH = ServiceState(SHOP, (backend(A, 0), backend(B, 1)))
ONLY_A = ServiceState(SHOP, (backend(A, 0),))


def leading_to(*addresses: str) -> set[FlushConnections]:
    """From the shop's address of the same family, whichever client's zone it is."""
    ips = {":" in ip: ip for ip in SHOP.ips}
    return {
        FlushConnections(None, PROTO_TCP, original=OneWay(dst=ips[":" in own]), reply=OneWay(src=own))
        for own in addresses
    }


def test_a_backend_that_is_removed_takes_its_connections_and_no_others() -> None:
    assert set(removed_backend_connections(BOTH, ONLY_A, [ONLY_A])) == leading_to(B.ip, B.ip6)
    assert set(removed_backend_connections(ONLY_A, BOTH, [BOTH])) == set()


def test_a_service_that_is_deleted_takes_all() -> None:
    assert set(removed_backend_connections(BOTH, None, [])) == leading_to(A.ip, A.ip6, B.ip, B.ip6)


def test_another_tenant_with_the_same_addresses_keeps_his() -> None:
    other = ServiceState(msgspec.structs.replace(SHOP, id="theirs", network="twin"), BOTH.backends)
    assert set(removed_backend_connections(BOTH, ONLY_A, [ONLY_A, other])) == set()
