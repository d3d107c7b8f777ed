"""Each transport carries tenants' packets between hosts, and nothing that need not cross."""

from tests.lab.conftest import MakeEndpoint, MakeNetwork, judged
from tests.support.traffic.capture import Capture

from plait.lab.lab import Lab
from plait.model.entities import Transport


def test_tunnels_carry_no_arp_no_nd_no_broadcast_and_no_unknown_unicast(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    capture = Capture.start(lab)
    for transport in Transport:
        of = network(transport)
        one, two = endpoint(of, "h1"), endpoint(of, "h2")
        assert one.ping(two.v4).lost == one.ping(two.v6).lost == 0
    tallies = judged(capture, lab)
    for host in ("h1", "h2"):
        assert all(tallies[host].transports[each] >= 6 for each in Transport), tallies
        assert tallies[host].unicast > 0
