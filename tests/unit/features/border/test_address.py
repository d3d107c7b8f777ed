"""The option `border_address`, and the faults about it."""

import pytest

from plait.agent.options.option import ConfigError
from plait.features.border import faults
from plait.features.border.model import BgpNeighbour
from plait.features.border.options import BorderOptions
from plait.features.border.tunnel_device import MAX_UNUSED_ROUTES, route_changes, route_command
from plait.model.entities import LiveHost
from plait.model.view.records import Change
from plait.model.view.view import View


@pytest.mark.parametrize(
    "text",
    ["", "wg0", "10.99.0.1/33", "127.0.0.1/8", "10.99.0.256", "127.0.0.1", "0.0.0.0", "224.0.0.1", "fe80::1"],
)
def test_the_option_refuses_an_address_that_no_neighbour_can_reach(text: str) -> None:
    with pytest.raises(ConfigError, match="option border_address") as refusal:
        BorderOptions(border_address=text).check()
    assert text in str(refusal.value)
    assert refusal.value.remedy


def test_the_address_may_have_its_prefix_length() -> None:
    options = BorderOptions(border_address="10.77.0.2/24")
    options.check()
    assert options.address == "10.77.0.2"


def test_the_address_is_spelled_as_in_routes() -> None:
    options = BorderOptions(border_address="FD00:99:0::01")
    options.check()
    assert options.address == "fd00:99::1"


@pytest.mark.parametrize(("source", "is_named"), [("10.99.0.1", True), ("192.0.2.11", False), (None, False)])
def test_a_missing_session_names_the_option_only_if_the_route_has_another_source(
    source: str | None, is_named: bool
) -> None:
    neighbour = BgpNeighbour(address="10.99.0.5", asn=65000, local_asn=65001)
    fault = faults.no_session(neighbour, None, vtep="192.0.2.11", is_alone=True, source=source)
    assert ("border_address" in fault.remedy) == is_named


def test_only_another_host_with_the_same_address_is_reported() -> None:
    view = View("h1")
    borders = {"h1": "10.99.0.1", "h2": "10.99.0.2", "h3": "10.99.0.1", "h4": ""}
    view.apply(
        Change(LiveHost, name, LiveHost(name=name, vtep=f"192.0.2.{name[1]}", border=border))
        for name, border in borders.items()
    )
    assert [fault.problem for fault in faults.shared_address(view, "10.99.0.1")] == [
        "host 'h3' has the same border address 10.99.0.1"
    ]
    assert not [*faults.shared_address(view, None)]


def test_no_deletion_is_the_last_change_of_routes_that_are_in_use() -> None:
    assert route_changes({"10.99.0.2", "10.99.0.3"}, {"10.99.0.2"}) == []
    many = {f"10.98.{number // 256}.{number % 256}" for number in range(MAX_UNUSED_ROUTES + 1)}
    *deletions, last = route_changes({"10.99.0.2", *many}, {"10.99.0.2"})
    assert (len(deletions), last) == (len(many), route_command("10.99.0.2"))
    assert route_changes({"10.99.0.2"}, set()) == [("ovs/route/del", "10.99.0.2/32")]
