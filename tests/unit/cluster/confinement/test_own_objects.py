"""A confined host changes only its own ports, Docker networks and addresses, and only within its grants."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    ACCEPTED,
    API,
    API_GROUP,
    BANK,
    CONFINED,
    DB,
    DB_GROUP,
    DOCKER,
    NEW,
    OWN,
    OWN_BACKEND,
    PEER,
    PUBLISHED,
    SUBNETS,
    UPLINK,
    WEB,
    Removed,
    at,
    port,
    verdict,
)

from plait.model.entities import AddressPair, FixedAddress, Host, Port, Subnet
from plait.model.routing.external import FloatingAddress, HostSnatAddresses
from plait.model.security.policy import PERSONAL, Direction, Group, Rule
from plait.model.underlay.mesh import MeshHost

MESH = MeshHost(name="h2", address="198.19.0.2", public_key="A" * 43 + "=")
OTHER_MESH = MeshHost(name="m1", address="198.19.0.1", public_key="E" * 43 + "=")
WITHOUT_GRANTS = replace(CONFINED, grants=())


async def test_a_host_creates_changes_and_removes_its_ports():
    assert await verdict(replace(NEW, groups=(API_GROUP.id,), workload="shop/api", sequence=1)) == ACCEPTED
    assert await verdict(replace(OWN, aliases=("api-blue",), addresses=at(6))) == ACCEPTED
    assert await verdict(Removed(OWN)) == ACCEPTED


async def test_a_host_changes_no_foreign_port():
    for change in (
        replace(DB, device="eth9"),
        replace(DB, host="h2"),
        replace(NEW, host="m1"),
        Removed(DB),
        DB,
    ):
        assert "which is not its own" in await verdict(change)


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"is_auxiliary": True}, "run a proxy"),
        ({"address_pairs": (AddressPair("10.9.0.0/24"),)}, "route for other addresses"),
        ({"security": False}, "set 'security'"),
        ({"sequence": 2}, "take over port"),
        ({"id": f"{BANK.id}00000005"}, "take over port"),
        ({"project": "bank"}, "use project 'bank'"),
        ({"workload": "shop/db"}, "--name shop/db"),
        ({"aliases": ("db",)}, "--name db"),
        ({"aliases": (*(f"{number:012x}" for number in range(20)), "db")}, "--name db"),
        ({"groups": (DB_GROUP.id,)}, "--group db"),
        ({"addresses": at(*range(5, 14))}, "more than 8 addresses"),
    ],
)
async def test_a_new_port_has_only_granted_properties(fields, refusal):
    assert refusal in await verdict(replace(NEW, **fields))


async def test_a_host_may_keep_its_own_port_from_its_host_uplink():
    assert await verdict(replace(NEW, lacks_host_uplink=True)) == "accepted"


async def test_a_host_may_start_a_container_that_is_disabled():
    assert await verdict(replace(NEW, enabled=False)) == "accepted"


@pytest.mark.parametrize(
    ("selector", "is_granted"),
    [("shop/api", True), ("shop-api-7@h2:web", True), ("shop/api@h1", False), ("shop-db-1", False)],
)
async def test_a_port_may_join_the_groups_that_name_the_host_s_own_containers(selector, is_granted):
    group = Group(id="0000abce", name="named", added=(selector,))
    assert (await verdict(replace(NEW, groups=(group.id,)), given=[group]) == "accepted") == is_granted


async def test_an_existing_port_gains_only_granted_properties():
    assert "--name shop/db" in await verdict(replace(OWN, workload="shop/db"))
    assert "take the address" in await verdict(replace(OWN, addresses=at(1)))
    assert "set 'sequence'" in await verdict(replace(OWN, sequence=1))
    assert "set 'enabled'" in await verdict(OWN, given=[replace(OWN, enabled=False)])


async def test_a_port_needs_the_grant_of_its_network_even_without_an_address():
    assert "use network 'bank'" in await verdict(replace(port("api-3", 5, network=BANK), addresses=()))
    assert "unknown network" in await verdict(NEW, given=[Removed(WEB)])


async def test_a_host_keeps_and_removes_its_ports_after_its_grant_has_ended():
    running = replace(OWN, workload="shop/api", groups=(API_GROUP.id,), sequence=3)
    for change in (replace(running, device="eth9"), Removed(running)):
        assert await verdict(change, given=[running, WITHOUT_GRANTS]) == ACCEPTED


async def test_a_port_leaves_a_granted_group_but_not_an_operators():
    assert await verdict(OWN, given=[replace(OWN, groups=(API_GROUP.id,))]) == ACCEPTED
    assert "an operator's group" in await verdict(OWN, given=[replace(OWN, groups=(DB_GROUP.id,))])


async def test_a_port_takes_no_address_that_is_in_use_without_a_claim():
    shared = replace(DB, address_pairs=(AddressPair("10.0.0.9/32"),))
    gateway, resolver, broadcast, outside = at(1), at(30), at(31), at(99)
    for addresses in (gateway, resolver, broadcast, outside, at(9), at(5, network=BANK)):
        assert "take the address" in await verdict(replace(NEW, addresses=addresses), given=[shared])


async def test_a_port_takes_no_address_in_another_spelling():
    subnet = Subnet(id=f"{WEB.id}eeeeeeee", name="six", network=WEB.id, prefix="fd00::/64")
    for address, expected in (("fd00::a", ACCEPTED), ("fd00::A", "take the address")):
        new = replace(NEW, addresses=(FixedAddress(subnet.id, address),))
        assert expected in await verdict(new, given=[subnet])


FLOATING = FloatingAddress(
    id="ffffff02",
    name="public",
    network=UPLINK.id,
    subnet=SUBNETS[UPLINK].id,
    address="10.0.2.9",
    mac="02:00:00:00:02:09",
    port=OWN.id,
    port_network=WEB.id,
    inside=OWN.ips[0],
)


@pytest.mark.parametrize("use", [OWN_BACKEND, PUBLISHED, FLOATING], ids=lambda use: use.kind)
async def test_a_port_releases_no_address_to_which_an_object_forwards(use):
    for change in (Removed(OWN), replace(OWN, addresses=at(6))):
        assert "while it is in use" in await verdict(change, given=[API, use])
    assert await verdict(replace(OWN, addresses=at(4, 6)), given=[API, use]) == ACCEPTED


async def test_a_floating_ip_is_only_released_and_only_with_its_port():
    released = replace(FLOATING, port=None, port_network=None, inside=None)
    assert await verdict(Removed(OWN), released, given=[FLOATING]) == ACCEPTED
    assert await verdict(replace(OWN, addresses=()), released, given=[FLOATING]) == ACCEPTED
    assert "change floating" in await verdict(released, given=[FLOATING])
    assert "change floating" in await verdict(Removed(OWN), Removed(FLOATING), given=[FLOATING])
    assert "change floating" in await verdict(released, given=[replace(FLOATING, port=DB.id)])


def connection(client: Port, server: Port) -> tuple[Rule, list[Group], list[Port]]:
    """Return a rule between two single ports, their own groups, and the ports as members of these."""
    groups = [Group(id=PERSONAL + end.id, name=PERSONAL + end.id) for end in (client, server)]
    rule = Rule(
        id="r1", name="r1", group=groups[1].id, direction=Direction.INGRESS, remote_group=groups[0].id
    )
    return rule, groups, [replace(end, groups=(PERSONAL + end.id,)) for end in (client, server)]


async def test_the_rules_and_groups_of_single_ports_end_only_with_the_hosts_port():
    rule, groups, (own, db) = connection(OWN, DB)
    given = [rule, *groups, own, db]
    assert await verdict(*map(Removed, (rule, *groups, own)), DB, given=given) == ACCEPTED
    assert "change rules" in await verdict(Removed(rule), given=given)
    assert "change rules" in await verdict(Removed(own), replace(rule, remote_group=None), given=given)
    assert "not its own" in await verdict(DB, given=given)
    assert "change security groups" in await verdict(Removed(groups[1]), DB, given=given)
    assert "change security groups" in await verdict(Removed(groups[0]), OWN, given=given)
    assert "change security groups" in await verdict(Removed(groups[1]), given=[*groups, db])


async def test_a_host_changes_no_other_rule_or_group():
    rule, groups, ports = connection(PEER, DB)
    assert "change rules" in await verdict(rule, given=[*groups, *ports])
    assert "change rules" in await verdict(Removed(rule), given=[rule, *groups, *ports])
    for change in (Group(id="dddddd03", name="new"), Removed(DB_GROUP), replace(groups[0], stateful=False)):
        assert "change security groups" in await verdict(change, given=[*groups])


async def test_a_docker_network_is_the_hosts_own_and_within_its_grants():
    foreign = replace(DOCKER, host="m1")
    assert await verdict(replace(DOCKER, groups=(API_GROUP.id,))) == ACCEPTED
    assert await verdict(Removed(DOCKER), given=[DOCKER, WITHOUT_GRANTS]) == ACCEPTED
    assert "of host 'm1'" in await verdict(foreign)
    assert "of host 'm1'" in await verdict(Removed(foreign), given=[foreign])
    assert "a swarm" in await verdict(replace(DOCKER, id="s" * 25))
    assert "use network 'bank'" in await verdict(replace(DOCKER, network=BANK.id))
    assert "--group db" in await verdict(replace(DOCKER, groups=(DB_GROUP.id,)))


async def test_only_an_unconfined_host_marks_a_network_for_removal():
    made = replace(DOCKER, is_made=True)
    assert await verdict(made, given=[replace(made, host="m1")]) == ACCEPTED
    assert "for removal" in await verdict(made, given=[replace(DOCKER, host="m1")])
    assert "for removal" in await verdict(made, given=[replace(made, id="e" * 64)])


async def test_a_host_takes_only_its_own_snat_addresses_on_an_external_network():
    snat = HostSnatAddresses(host="h2", network=UPLINK.id, mac=NEW.mac, addresses=at(5, network=UPLINK))
    assert await verdict(snat) == await verdict(Removed(snat), given=[snat]) == ACCEPTED
    assert "of host 'm1'" in await verdict(replace(snat, host="m1"))
    assert "these SNAT" in await verdict(replace(snat, network=WEB.id, addresses=at(5)))
    assert "these SNAT" in await verdict(replace(snat, addresses=at(5, 6, 7, network=UPLINK)))
    assert "take the address" in await verdict(replace(snat, addresses=at(1, network=UPLINK)))


async def test_a_host_reports_only_its_own_state_in_the_list_of_hosts():
    host = Host(name="h2")
    assert await verdict(replace(host, is_unattended=True), given=[host]) == ACCEPTED
    assert "set 'labels'" in await verdict(replace(host, labels={"zone": "safe"}))
    for change in (Host(name="h3"), Removed(host)):
        assert "list of hosts" in await verdict(change, given=[host])


async def test_a_host_joins_the_mesh_at_a_free_address_of_its_prefix():
    assert await verdict(MESH, given=[OTHER_MESH]) == ACCEPTED
    for address in (OTHER_MESH.address, "198.19.0.0", "198.19.0.254", "192.0.2.1"):
        assert f"take {address} in" in await verdict(replace(MESH, address=address), given=[OTHER_MESH])


async def test_a_host_keeps_its_address_in_the_mesh_and_uses_no_foreign_key():
    given = [MESH, OTHER_MESH]
    assert await verdict(replace(MESH, public_key="I" * 43 + "="), given=given) == ACCEPTED
    assert "change its address" in await verdict(replace(MESH, address="198.19.0.9"), given=given)
    for field in ("public_key", "detour_key", "first_key"):
        assert "host's key" in await verdict(replace(MESH, **{field: OTHER_MESH.public_key}), given=given)
    for change in (Removed(MESH), replace(OTHER_MESH, device="eth9")):
        assert "members of the mesh" in await verdict(change, given=given)
