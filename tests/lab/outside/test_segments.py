"""One network in two racks, each with a VLAN of its own: what joins the VLANs is outside of Plait.

h1, h3: rack1, VLAN 100 --.
                           +-- a router, or a bridge
h2:     rack2, VLAN 200 --'
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.ways import lead_network_out, lead_out
from tests.lab.test_trace import plait
from tests.support.outside import outside_machine, outside_router

from plait.intent import Intent, IntentError
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import OUTSIDE_BRIDGE
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Ipv6Mode, Network
from plait.model.security.policy import Direction

pytestmark = pytest.mark.lab

RACKS = {"h1": "rack1", "h2": "rack2", "h3": "rack1"}
SPARE = "br-spare"
VLANS = {"rack1": 100, "rack2": 200}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three hosts, each with an uplink to its rack's physical network; h3 has one to that of rack2, too."""
    with Lab.up(lab_name(), hosts=3, outside=True) as lab:
        spare = f"add-br {SPARE} -- set bridge {SPARE} datapath_type={lab.settings.datapath}"
        lab.host("h3").switch.vsctl(*spare.split())
        more = {"h3": f"rack2:{SPARE},"}
        for name, rack in RACKS.items():
            mappings = f"{more.get(name, '')}{rack}:{OUTSIDE_BRIDGE}"
            lab.host(name).start_agent(bridge_mappings=mappings)
        lab.wait_ready(*lab.hosts)
        yield lab


@pytest.fixture(scope="module")
def routed(lab: Lab) -> Iterator[Network]:
    """A network with subnets of their own in each rack."""

    async def make(intent: Intent) -> Network:
        made = await intent.networks.create(
            "racks", physical="rack1", vlan=100, other_segments=("rack2/200",)
        )
        for rack, vlan in VLANS.items():
            place = {"network": made.id, "physical": rack}
            await intent.subnets.create(prefix=f"10.{vlan}.0.0/24", **place)
            await intent.subnets.create(prefix=f"fd00:{vlan}::/64", ipv6_mode=Ipv6Mode.OFF, **place)
        return made

    made = lab.frontend.run(make)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture(scope="module")
def ends(lab: Lab, routed: Network) -> Iterator[dict[str, Endpoint]]:
    """An endpoint on each host, with a default route to its rack's router."""
    made = {host: lab.endpoint(f"on-{host}", network=routed.id, host=host) for host in RACKS}
    for end in made.values():
        lead_out(end)
    yield made
    for end in made.values():
        end.delete()


@contextmanager
def spine(lab: Lab) -> Iterator[str]:
    """Put a router there that is the gateway of both racks; yields its namespace."""
    gateways = {vlan: (f"10.{vlan}.0.1/24", f"fd00:{vlan}::1/64") for vlan in VLANS.values()}
    with outside_router(lab.outside, "spine", gateways) as namespace:
        yield namespace


def reaches(one: Endpoint, other: Endpoint) -> bool:
    return all(one.ping(address, count=2).lost == 0 for address in other.addresses)


@pytest.mark.slow
def test_a_port_has_addresses_of_its_host_s_rack(ends: dict[str, Endpoint]) -> None:
    for host, end in ends.items():
        vlan = VLANS[RACKS[host]]
        assert [address.startswith((f"10.{vlan}.0.", f"fd00:{vlan}::")) for address in end.addresses] == [
            True
        ] * 2


@pytest.mark.slow
def test_endpoints_of_a_rack_reach_each_other_and_those_of_another_by_its_router(
    lab: Lab, ends: dict[str, Endpoint]
) -> None:
    assert reaches(ends["h1"], ends["h3"])
    assert not reaches(ends["h1"], ends["h2"])
    with spine(lab) as router:
        for one, other in (("h1", "h2"), ("h2", "h3")):
            wait_until(partial(reaches, ends[one], ends[other]), f"the new router joins {one} and {other}")
        passed = run(("ip", "netns", "exec", router, "cat", "/proc/net/snmp")).splitlines()
        counts = dict(zip(*(line.split() for line in passed if line.startswith("Ip:")), strict=True))
        assert int(counts["ForwDatagrams"]) >= 8, "each request and answer took the router"


@pytest.mark.slow
def test_a_rack_gets_another_vlan(lab: Lab, routed: Network, ends: dict[str, Endpoint]) -> None:
    with outside_machine(lab.outside, "printer", "10.100.0.200/24", vlan=110):
        assert not ends["h1"].reaches("10.100.0.200")
        lab.frontend.run(lambda on: on.networks.set(routed.id, segments=("rack1/110", "rack2/200")))
        for host in ("h1", "h3"):
            wait_until(lambda end=ends[host]: end.reaches("10.100.0.200"), f"{host} is in the new VLAN")
    lab.frontend.run(lambda on: on.networks.set(routed.id, segments=routed.segments))
    with outside_machine(lab.outside, "scanner", "10.100.0.201/24", vlan=100):
        wait_until(lambda: ends["h1"].reaches("10.100.0.201"), "it is in the former VLAN again")


@pytest.mark.slow
def test_a_group_means_its_members_in_all_racks(lab: Lab, routed: Network) -> None:
    async def make(intent: Intent) -> None:
        await intent.groups.create("db", isolated=True)
        await intent.rules.add("db", Direction.INGRESS, remote_group="db")

    lab.frontend.run(make)
    one, other = (
        lab.endpoint(f"db-{host}", network=routed.id, host=host, groups=("db",)) for host in ("h1", "h2")
    )
    stranger = lab.endpoint("stranger", network=routed.id, host="h1")
    try:
        for end in (one, other, stranger):
            lead_out(end)
        with spine(lab):
            wait_until(lambda: reaches(one, other), "a member reaches a member of the other rack")
            assert not stranger.reaches(other.v4)
        for sender, passes in ((one, True), (stranger, False)):
            assert plait(lab, "h1", "why", sender.name, other.name)[1]["passes"] == passes
    finally:
        for end in (one, other, stranger):
            end.delete()
        lab.frontend.run(lambda intent: intent.groups.delete("db"))


@pytest.mark.slow
def test_why_and_trace_name_the_router_between_the_racks(lab: Lab, ends: dict[str, Endpoint]) -> None:
    one, other = ends["h1"], ends["h2"]
    code, answer = plait(lab, "h1", "why", one.name, other.name)
    assert (code, answer["passes"]) == (0, True), answer
    assert any("via 10.100.0.1, a router on the physical network" in note for note in answer["notes"])
    code, answer = plait(lab, "h1", "trace", one.name, other.name)
    left = [{"host": "h1", "physical": "rack1/100"}]
    assert (code, answer["packets"][1]["out_to"], answer["switch_agrees"]) == (0, left, True), answer


@pytest.mark.slow
def test_a_port_that_moves_to_another_rack_names_what_is_wrong(lab: Lab, routed: Network) -> None:
    end = lab.endpoint("mover", network=routed.id, host="h1")
    try:
        reason = f"{end.v4} is only on physical network 'rack1', but this host uses rack2/200: give"
        with pytest.raises(IntentError, match=reason):
            end.move("h2")
    finally:
        end.delete()


@pytest.mark.slow
def test_joined_segments_are_one_network_with_floating_addresses_on_every_host(lab: Lab) -> None:
    async def make(intent: Intent) -> Network:
        made = await intent.networks.create(
            "office", physical="rack1", vlan=101, other_segments=("rack2/201",)
        )
        await intent.subnets.create(made.id, "10.101.0.0/24", pool=("10.101.0.10", "10.101.0.99"))
        return made

    office, inside = lab.frontend.run(make), lab.network("inside", "10.102.0.0/24")
    one, other = (lab.endpoint(f"office-{host}", network=office.id, host=host) for host in ("h1", "h2"))
    hidden = lab.endpoint("hidden", network=inside.id, host="h2")
    router = lead_network_out(lab, inside, office)
    floating = lab.frontend.run(lambda intent: intent.floating.create(office.id, port=hidden.record.port))
    try:
        lead_out(hidden)
        assert not one.reaches(other.v4)
        with outside_router(lab.outside, "joint", {101: (), 201: ()}) as joint:
            # The lab's own bridge knows no VLANs, and would see the same MACs in both.
            netns.ip_batch([f"link set {BRIDGE} type bridge ageing_time 0"], namespace=lab.outside.namespace)
            bridge = ["link add joint type bridge", "link set joint up"]
            netns.ip_batch([*bridge, *(f"link set eth{i} master joint" for i in (0, 1))], namespace=joint)
            wait_until(lambda: one.ping(other.v4, count=1).lost == 0, "the segments are joined")
            for end in (one, other):
                wait_until(partial(end.reaches, floating.address), f"{end.name} reaches the floating address")
            code, answer = plait(lab, "h1", "trace", one.name, other.name)
            by = [leg["by"] for leg in answer["packets"][1]["hosts"]]
            assert (code, answer["switch_agrees"], by) == (0, True, [None, {"physical": "rack2/201"}]), answer
    finally:

        async def remove(intent: Intent) -> None:
            await intent.floating.delete(floating.id)
            await intent.gateways.unset(router.id)
            await intent.routers.delete(router.id, cascade=True)

        lab.frontend.run(remove)
        for end in (one, other, hidden):
            end.delete()
        for network in (office, inside):
            lab.frontend.run(lambda intent, id=network.id: intent.networks.delete(id, cascade=True))
