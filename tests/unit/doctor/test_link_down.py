"""The check of endpoints' devices that are set down."""

from types import SimpleNamespace
from unittest.mock import Mock

from plait.doctor.checks import devices
from plait.doctor.facts import Finding
from plait.net.devices import links
from plait.net.devices.links import LinkState


async def test_only_a_port_s_link_into_a_namespace_is_reported_when_it_is_down(tmp_path, monkeypatch):
    states = {
        "down": LinkState(1, "veth", leads_away=True, mtu_bytes=1500, is_up=False),
        "up": LinkState(2, "veth", leads_away=True, mtu_bytes=1500, is_up=True),
        "tap": LinkState(3, "tun", leads_away=False, mtu_bytes=1500, is_up=False),
        "foreign": LinkState(4, "veth", leads_away=True, mtu_bytes=1500, is_up=False),
    }
    monkeypatch.setattr(devices, "NAMED", tmp_path)
    facts = Mock(config=SimpleNamespace(ovsdb="db", bridge="br-int", host="h1"), is_userspace=lambda: False)
    facts.until_change = lambda read, *_: states if read is links.states else set()
    facts.need_database().on_bridge.return_value = [
        SimpleNamespace(name=name, port_id=name, is_device=True, is_attached=True)
        for name in ("down", "up", "tap")
    ]
    faults = [result.fault async for result in devices.endpoints(facts) if isinstance(result, Finding)]
    assert faults == [devices.faults.ENDPOINT_LINK_DOWN(device="down")]
