"""The commands that the doctor prints for a firewall."""

from types import SimpleNamespace

import pytest
from tests.unit.net.test_firewall import DROP, iptables

from plait.agent.options.config import Config
from plait.cluster.files import Files
from plait.doctor import firewall
from plait.model.health.faults import FaultKind
from plait.net.firewall import listing
from plait.net.firewall.openings import Opening


@pytest.mark.parametrize(
    ("tables", "is_manager", "allowed"),
    [
        (iptables(policy="DROP"), False, "allow UDP 7948 on"),
        (iptables(policy="DROP"), True, "allow UDP 7948, TCP 7950, TCP 7954, TCP 7955 on"),
        (iptables(DROP), True, "allow UDP 7948 on"),
        (iptables("-A INPUT -p tcp -j DROP"), True, "ask the provider"),
    ],
)
async def test_the_remedy_for_lost_tunnels_also_opens_the_closed_ports_of_a_manager(
    monkeypatch, tables, is_manager, allowed
) -> None:
    monkeypatch.setattr(listing, "read", lambda: tables)
    monkeypatch.setattr(Files, "is_manager", is_manager)
    facts = SimpleNamespace(is_encrypted=False, config=Config(host="h1", underlay_address="127.0.0.1"))
    finding = await firewall.lost_between_hosts(
        facts, FaultKind("lost", "tunnels fail", "ask the provider")(), Opening("udp", 7948)
    )
    assert finding.remedy.startswith(allowed)


def test_a_port_at_another_address_is_judged_at_that_address_s_device(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(firewall, "device_with_address", {"10.99.0.1": "sites", "fd00::1": "lo"}.get)
    for address, arrival in (("10.99.0.1", ("sites", 4)), ("fd00::1", (None, 6)), ("10.99.0.2", (None, 4))):
        opening = Opening("tcp", 179, address=address)
        (packet,) = firewall.on_underlay(Config(host="h1", underlay_address="192.0.2.1"), [opening])[opening]
        assert (packet.device, packet.version) == arrival
