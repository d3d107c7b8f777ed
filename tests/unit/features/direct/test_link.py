"""A host's options for the transport `direct`, and its link in the view."""

import pytest

from plait.agent.engine import Engine
from plait.agent.options.config import Config, load
from plait.agent.options.option import ConfigError
from plait.agent.state_cache import from_disk, to_disk
from plait.features.direct.agent import LinkPresence
from plait.model.view.records import Change, DirectHere

USUAL = {"host": "h1", "bridge_mappings": "underlay:br-ex", "direct_ranges": "192.0.2.64/26"}


def config(**options: str) -> Config:
    return load(USUAL | options, environment={})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"direct_ranges": "192.0.2.65/26"}, "did you mean 192.0.2.64/26?"),
        ({"direct_ranges": "192.0.2.64/30"}, "range 192.0.2.64/30 is too small for endpoints: choose a /29"),
        ({"direct_ranges": "224.0.0.0/26"}, "not a unicast address"),
        ({"direct_ranges": "192.0.2.64/26,192.0.2.128/26"}, "have the same IP version: leave one out"),
        ({"direct_gateways": "192.0.2.65"}, "gateway 192.0.2.65 lies in range 192.0.2.64/26"),
        ({"direct_gateways": "2001:db8::1"}, "option direct_gateways: 2001:db8::1 belongs to no range"),
        ({"direct_gateways": "192.0.2.1,192.0.2.2"}, "option direct_gateways: 192.0.2.2 belongs to no range"),
        ({"direct_gateways": "router"}, "option direct_gateways: address 'router' is not"),
        ({"direct_nat": "198.51.100.1"}, "can't be behind a NAT: choose one address, and a gateway"),
        ({"direct_nat": "2001:db8::1"}, "option direct_nat: 2001:db8::1 belongs to no range"),
        ({"direct_physical": "rack"}, "add rack:BRIDGE to bridge_mappings"),
        ({"reach": "watch,evpn"}, "does not work with reach = 'evpn'"),
        ({"underlay_address": "192.0.2.70"}, "contains the underlay address 192.0.2.70"),
    ],
)
def test_wrong_options_are_refused_with_the_way_out(options: dict[str, str], message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        config(**options)

    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("options", "is_kept"),
    [({}, True), ({"encryption": "wireguard"}, False), ({"encryption": "migrate"}, False)],
    ids=str,
)
def test_the_link_of_the_last_view_ends_when_the_host_encrypts(
    options: dict[str, str], is_kept: bool
) -> None:
    link = config(direct_gateways="192.0.2.1").direct_link
    assert link is not None
    before = DirectHere(link, (("192.0.2.1", "02:00:00:00:00:01"),))
    engine = Engine("h1")
    engine.change(from_disk({key: value or b"" for key, value in to_disk([Change(DirectHere, "", before)])}))

    async def send(frame: bytes, actions: bytes) -> None: ...

    LinkPresence(engine, config(direct_gateways="192.0.2.1", **options).direct_link, send)

    assert engine.view.get(DirectHere, "") == (before if is_kept else None)
