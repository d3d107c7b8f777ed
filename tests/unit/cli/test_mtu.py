"""A network that asks for a larger MTU than the hosts carry."""

from tests.unit.cli.conftest import Cli

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put

NOTICE = "get an MTU of 1450 instead of 1500"


def test_the_mtu_in_force_is_shown_while_it_is_less_than_the_network_s(plait: Cli) -> None:
    plait.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="100.64.0.1", underlay_mtu_bytes=1500))))
    plait.ok("network", "create", "web", "--mtu", "1500", "--subnet", "10.0.0.0/24")
    shown = plait.ok("network", "show", "web", "-o", "json").json
    assert (shown["mtu"], shown["capped_mtu"]) == (1500, 1450)
    assert "1450" in plait.ok("network", "list").out
    assert NOTICE in " ".join(plait("status").out.split())

    plait.ok("network", "set", "web", "--mtu", "1450")
    assert plait.ok("network", "show", "web", "-o", "json").json["capped_mtu"] is None
    assert "an MTU" not in " ".join(plait("status").out.split())
