"""A confined host's commit has exactly the records of its objects, takes only free claims, and is bounded."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    ACCEPTED,
    API,
    BANK,
    CONFINED,
    DB,
    DOCKER,
    NEW,
    OWN,
    PEER,
    PUBLISHED,
    SUBNETS,
    WEB,
    Removed,
    at,
    port,
    verdict,
)

from plait.cluster.confinement import checking
from plait.intent.commit import spares
from plait.model.codec import encode
from plait.model.engines.docker import DockerPool
from plait.model.entities import Network
from plait.store import keys
from plait.store.kinds import key_of, records_of


def spare(number: int, host: str = "h2", network: Network = WEB) -> dict[str, bytes | None]:
    (fixed,) = at(number, network=network)
    return {
        keys.spare(host, fixed.subnet, fixed.address): network.id.encode(),
        keys.address(fixed.subnet, fixed.address): spares.owner(host),
    }


async def test_a_type_without_a_check_is_refused():
    assert "create network 'mine'" in await verdict(Network(id="abababab", name="mine", vni=5009))
    assert "change network 'web'" in await verdict(replace(WEB, enabled=False))
    assert "change subnet 'web'" in await verdict(Removed(SUBNETS[WEB]))


async def test_a_network_is_written_again_only_if_it_is_granted_or_a_service_changes():
    lock, unused = {keys.network(WEB.id): encode(WEB)}, replace(API, is_auxiliary=True)
    assert await verdict(lock) == ACCEPTED
    assert await verdict(lock, Removed(unused), given=[unused, replace(CONFINED, grants=())]) == ACCEPTED
    assert "change network 'bank'" in await verdict({keys.network(BANK.id): encode(BANK)})


async def test_no_record_without_an_object_is_written_or_removed():
    for key in (keys.admitted("h2"), keys.confined("h2"), keys.mac(WEB.id, DB.mac)):
        for value in (b"{}", None):
            assert f"write {key!r}" in await verdict({key: value})
    assert "write" in await verdict({keys.health("m1"): b"{}"})
    assert await verdict({keys.health("h2"): b"{}"}, Removed(NEW)) == ACCEPTED


async def test_odd_keys_and_large_or_unreadable_records_are_refused():
    for key in ("elsewhere", f"{keys.ROOT}a\nb", keys.ROOT + "a" * 512):
        assert "may not write" in await verdict({key: None})
    assert "may not write" in await verdict(replace(NEW, namespace="/" * checking.MAX_RECORD_BYTES))
    assert "invalid record" in await verdict({key_of(NEW): b"{}"})


async def test_an_object_is_at_its_own_key_with_a_valid_id_and_no_unknown_field():
    assert "may not write" in await verdict(NEW, {keys.port(BANK.id, NEW.id): encode(NEW)})
    assert "may not write" in await verdict(replace(NEW, extra=(("newer", "1"),)))
    assert "use the id 'sql'" in await verdict(replace(API, id="sql"))


async def test_an_object_refers_to_nothing_that_is_missing():
    pool = DockerPool("pool", SUBNETS[BANK].id, SUBNETS[BANK].prefix)
    assert "refer to the missing" in await verdict(replace(DOCKER, pools=(pool,)))


async def test_claims_and_copies_are_exactly_those_of_the_object():
    for key in records_of(NEW).keys() - {key_of(NEW)}:
        without = {other: value for other, value in records_of(NEW).items() if other != key}
        assert "different from its object" in await verdict(without)
    assert "different from its object" in await verdict({key_of(OWN): None})
    copy = {keys.bound("h2", OWN.id): encode(replace(OWN, security=False))}
    assert "different from its object" in await verdict(OWN, copy)


async def test_a_host_takes_no_foreign_address_mac_or_name():
    for field in ("addresses", "mac", "name"):
        assert "from its owner" in await verdict(replace(NEW, **{field: getattr(PEER, field)}))
    assert "from its owner" in await verdict(NEW, given=[spare(5, "m1")])


async def test_a_claim_passes_from_one_port_to_the_next_but_is_never_shared():
    assert await verdict(Removed(OWN), replace(NEW, addresses=OWN.addresses)) == ACCEPTED
    assert "twice" in await verdict(NEW, replace(port("api-4", 6), addresses=NEW.addresses))


async def test_a_spare_address_is_free_and_in_a_granted_network():
    assert await verdict(spare(5)) == ACCEPTED
    assert "use network 'bank'" in await verdict(spare(5, network=BANK))
    assert "take the address" in await verdict(spare(1))
    assert "from its owner" in await verdict(spare(2))
    assert "from its owner" in await verdict(spare(4))
    assert "may not write" in await verdict(spare(5, "m1"))


async def test_an_address_passes_between_the_hosts_ports_and_its_spare_ones():
    listed, _ = spare(5)
    assert await verdict({listed: None}, NEW, given=[spare(5)]) == ACCEPTED
    assert await verdict(Removed(OWN), spare(4)) == ACCEPTED
    assert await verdict({listed: spares.RECALLED}, given=[spare(5)]) == ACCEPTED
    assert "may not write" in await verdict({listed: BANK.id.encode()}, given=[spare(5)])
    assert "may not write" in await verdict(dict.fromkeys(spare(2)))


async def test_another_hosts_spare_address_is_only_recalled_and_only_in_a_granted_network():
    given = [spare(5, "m1"), spare(5, "m1", BANK)]
    (in_web, _), (in_bank, _) = given
    assert await verdict({in_web: spares.RECALLED}, given=given) == ACCEPTED
    assert "may not write" in await verdict({in_web: spares.RECALLED})
    assert "may not write" in await verdict({in_web: BANK.id.encode()}, given=given)
    assert "may not write" in await verdict({in_bank: spares.RECALLED}, given=given)


async def test_a_cursor_is_a_number_in_a_granted_network():
    assert await verdict({keys.cursor(SUBNETS[WEB].id): b"7"}) == ACCEPTED
    for network, value in ((BANK, b"7"), (WEB, b"seven"), (WEB, b"7" * 40)):
        assert "may not write" in await verdict({keys.cursor(SUBNETS[network].id): value})


async def test_a_host_restores_only_a_true_copy_of_its_own_port():
    key = keys.bound("h2", OWN.id)
    assert await verdict({key: encode(OWN)}, given=[{key: None}]) == ACCEPTED
    for copy in (DB, NEW, replace(OWN, security=False)):
        assert "may not write" in await verdict({keys.bound("h2", copy.id): encode(copy)})


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (OWN, NEW),
        (spare(5), spare(6)),
        (DOCKER, replace(DOCKER, id="e" * 64)),
        (PUBLISHED, replace(PUBLISHED, id="ffffff02", name="other", number=8081)),
    ],
)
async def test_the_number_of_a_hosts_objects_is_limited(monkeypatch, first, second):
    monkeypatch.setattr(checking, "MAX_PER_HOST", 1)
    assert await verdict(first) == await verdict(first, given=[first, second]) == ACCEPTED
    assert "more than 1" in await verdict(second, given=[first])


async def test_the_last_addresses_of_a_subnet_stay_free_for_other_hosts():
    assert await verdict(NEW, given=[spare(number) for number in range(6, 27)]) == ACCEPTED
    assert "last addresses" in await verdict(NEW, given=[spare(number) for number in range(6, 29)])
