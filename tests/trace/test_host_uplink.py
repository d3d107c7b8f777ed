"""A port from before its host had the host uplink stays without it. The world is `outside_scene`'s."""

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    NETWORKS,
    PREFIXES,
    ROUTER_MAC,
    UPLINK,
    A,
    Hosts,
    of,
    view_of,
)

from plait.flows.trace import Delivered
from plait.model.entities import Network, Port
from plait.model.routing.host_uplink import PHYSICAL
from plait.model.view.records import Change, RoutedSubnet, Uplinks

from .test_outside import address, both, from_inside, from_outside, tcp


@both
@pytest.mark.parametrize("is_routed", [False, True])
@pytest.mark.parametrize("is_earlier", [False, True])
def test_only_a_later_port_exchanges_packets_with_the_host(version, is_routed, is_earlier):
    wan, web, *_ = NETWORKS
    prefix, own, client = of(version, PREFIXES["web"]), address(A, version), of(version, CLIENT)
    subnet = RoutedSubnet(
        f"web{version}", "web", prefix, prefix.split("/")[0].removesuffix("0") + "1", "wan", ROUTER_MAC
    )
    changes = (
        Change(Network, wan.id, replace(wan, physical=PHYSICAL)),
        Change(Network, web.id, replace(web, is_host_routed=is_routed)),
        Change(Uplinks, "", Uplinks(((PHYSICAL, UPLINK),))),
        Change(RoutedSubnet, subnet.id, subnet),
        Change(Port, "x", None),  # Its IPv6 is routed to an external network, and equals that of A.
        Change(Port, "a", replace(view_of("h1").get(Port, "a"), lacks_host_uplink=is_earlier)),
    )
    hosts = Hosts({"h1": changes})
    _, egress = hosts.sent("h1", A.ofport, from_inside(A, tcp(own, 6000, client, 80)))
    assert isinstance(egress, Delivered) != is_earlier, egress
    _, ingress = hosts.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], tcp(client, 5000, own, 22)))
    assert isinstance(ingress, Delivered) == (is_routed and not is_earlier), ingress
