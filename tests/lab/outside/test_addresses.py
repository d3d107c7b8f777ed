"""Hosts' own addresses outside, and how the outside hears where addresses are."""

import pytest
from tests.lab.outside.ways import Inside, exit_of, lead_out, wait_leads_out
from tests.lab.test_address_pairs import pair_of
from tests.support.outside import neighbour_mac
from tests.support.traffic.wire import Wire

from plait.intent import Intent, audit
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE as OUTSIDE
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.routing.external import FloatingAddress, HostSnatAddresses
from plait.wire.announcement import Announcement, encode_announcement

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def a(inside: Inside) -> Endpoint:
    """On h1; the way to what is far is open."""
    end = inside.endpoint("h1")
    wait_leads_out(end)
    return end


def has_exit(lab: Lab, host: str, network: Network) -> HostSnatAddresses:
    """Wait until the host has addresses outside, and return them."""
    wait_until(lambda: exit_of(lab, host, network) is not None, f"{host} has addresses outside")
    found = exit_of(lab, host, network)
    assert found is not None
    return found


def wait_hears(wire: Wire, *announced: tuple[str, str]) -> None:
    """All of these (MAC, address) are announced outside from when the wire was opened on."""
    missing = {encode_announcement(Announcement(*each)) for each in announced}

    def is_last(frame: bytes) -> bool:
        missing.discard(frame)
        return not missing

    wire.until(is_last, timeout_s=20)


def faults(lab: Lab) -> list[str]:
    return lab.frontend.run(lambda intent: audit(intent.store))


def test_an_agent_that_starts_again_keeps_its_addresses_and_says_them(
    lab: Lab, internet: Network, a: Endpoint
) -> None:
    before, host = has_exit(lab, "h1", internet), lab.host("h1")
    with Wire(lab.outside.namespace, OUTSIDE) as wire:
        host.kill_agent()
        lab.start_agents()
        wait_hears(wire, *((before.mac, each.address) for each in before.addresses), (before.mac, a.v6))
    assert has_exit(lab, "h1", internet) == before
    assert exit_of(lab, "h2", internet) is None, "nobody there needs one"
    assert lab.differences() == {}
    assert faults(lab) == []


def test_neighbours_outside_learn_where_an_endpoint_moved(lab: Lab, internet: Network, a: Endpoint) -> None:
    floating = lab.frontend.run(lambda intent: intent.floating.create(internet.id, port=a.record.port))
    first = has_exit(lab, "h1", internet)
    for address in (floating.address, a.v6):
        wait_until(lambda address=address: lab.outside.ping(address, count=1).lost == 0, f"{address} answers")
    assert neighbour_mac(lab.outside, a.v6) == first.mac
    with Wire(lab.outside.namespace, OUTSIDE) as wire:
        a.move("h2")
        second = has_exit(lab, "h2", internet)
        wait_hears(wire, (floating.mac, floating.address), (second.mac, a.v6))
    lead_out(a)
    wait_until(lambda: neighbour_mac(lab.outside, a.v6) == second.mac, "the gateway knows where it is")
    assert neighbour_mac(lab.outside, floating.address) == floating.mac
    for address in (floating.address, a.v6):
        assert lab.outside.ping(address).received > 0
    wait_leads_out(a)
    lab.frontend.run(lambda intent: intent.floating.delete(floating.id))


def test_a_host_whose_uplink_is_configured_no_more_gives_its_addresses_back(
    lab: Lab, internet: Network, a: Endpoint
) -> None:
    host = lab.host(a.host.name)
    before = has_exit(lab, host.name, internet)
    host.kill_agent()
    host.start_agent(bridge_mappings="")
    wait_until(lambda: exit_of(lab, host.name, internet) is None, "its addresses are free")
    lab.wait_ready(host.name)
    patches = host.switch.vsctl("--bare", "--columns=name", "find", "interface", "type=patch")
    assert patches.split() == []
    assert lab.differences() == {}
    assert faults(lab) == []
    host.kill_agent()
    lab.start_agents()
    after = has_exit(lab, host.name, internet)
    assert after.mac == before.mac
    wait_leads_out(a)
    assert faults(lab) == []


def test_a_floating_address_for_a_shared_one_is_answered_by_the_endpoint_that_has_it(
    lab: Lab, internet: Network, inside: Inside, a: Endpoint
) -> None:
    shared = inside.prefixes[0].replace(".0/24", ".200")
    ends = a, inside.endpoint("h1")

    async def share(intent: Intent) -> FloatingAddress:
        for end in ends:
            await intent.ports.set(end.record.port or "", address_pairs=pair_of(shared))
        return await intent.floating.create(internet.id, port=a.record.port, inside=shared)

    floating = lab.frontend.run(share)
    for end in ends:
        with Wire(end.namespace) as wire:
            end.exec("ip", "address", "add", f"{shared}/24", "dev", "eth0")
            wire.send(encode_announcement(Announcement(end.mac, shared)))
            wait_until(lambda: lab.outside.ping(floating.address, count=1).lost == 0, f"{end.name} answers")
            end.exec("ip", "address", "del", f"{shared}/24", "dev", "eth0")
    lab.frontend.run(lambda intent: intent.floating.delete(floating.id))
