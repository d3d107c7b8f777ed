"""The histories of containers on a confined host: managers accept each commit, and no forgery of it."""

import random
from collections import Counter

import pytest
from msgspec.structs import replace
from tests.histories import test_containers, test_docker
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.agent.replica.own_ports import OwnPorts
from plait.cluster.confinement.committing import Committer
from plait.intent.errors import NotGranted
from plait.model.cluster.grants import Confinement, Grant
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.entities import AddressPair, Port
from plait.store import keys
from plait.store.api import Committed, KeyAt, Put
from plait.store.kinds import CLAIM, COPY, has_trait, records_of
from plait.store.reads import read_below

GRANT = Grant(networks=("web", "front", "back"), groups=("jail",), names=("?", "c*"), services=("shop",))
H1 = Admission(
    host="h1", public_key="00", permit="", address="192.0.2.1", expires_at=0, signed_by="", grants=(GRANT,)
)
FOREIGN = {
    "host": "h2",
    "project": "bank",
    "name": "db",
    "hostname": "db",
    "aliases": ("db",),
    "workload": "shop/db",
    "groups": ("0000abcd",),
    "security": False,
    "sequence": 9,
    "address_pairs": (AddressPair("0.0.0.0/0"),),
    "migration": ("h1", "h2"),
    "has_unknown_addresses": True,
    "extra": (("newer", "1"),),
}


def forgeries(changes, stored):
    """Yield the commit with one key or field changed. A forged port has all its claims and copies."""
    for key, value in changes.items():
        if has_trait(key, CLAIM | COPY) and value != (stored[key].value if key in stored else None):
            yield f"without {key}", {other: changes[other] for other in changes.keys() - {key}}
            yield f"another value at {key}", changes | {key: b"spare/h2"}
        if key.startswith(keys.PORTS) and value is not None:
            port = decode(Port, value)
            for field, foreign in FOREIGN.items():
                yield (
                    field,
                    changes | dict.fromkeys(records_of(port)) | records_of(replace(port, **{field: foreign})),
                )
    for key in stored:
        if "/h2/" in key or key.startswith((keys.GROUPS, keys.ROUTERS, keys.ADMITTED)):
            yield f"removing {key}", changes | {key: None}


class Checked:
    """The store of h1, which is confined once its networks exist. Each commit follows some forgeries."""

    def __init__(self, store, results, chance):
        self.store, self.results, self.chance = store, results, chance

    def __getattr__(self, name):
        return getattr(self.store, name)

    async def commit(self, compares, writes):
        stored = (await self.store.snapshot(keys.ROOT)).items
        if keys.admitted("h1") not in stored:
            if not any(write.key.startswith(keys.PORTS) for write in writes):
                return await self.store.commit(compares, writes)
            await self.store.commit([], [Put(keys.admitted("h1"), encode(H1))])
        changes = {write.key: getattr(write, "value", None) for write in writes}
        is_current = isinstance(await self.store.commit(compares, []), Committed)
        for what, forged in self.chance.sample([*forgeries(changes, stored)], 6) if is_current else ():
            # Removing a key that h2 has removed meanwhile is no forgery.
            removed = [key for key in forged.keys() - changes.keys() if key in stored and forged[key] is None]
            guards = [*compares, *(KeyAt(key, stored[key].revision) for key in removed)]
            try:
                outcome = await Committer().commit(self.store, "h1", guards, forged)
                self.results[f"accepted {what}" if isinstance(outcome, Committed) else "forged"] += 1
            except NotGranted:
                self.results["forged"] += 1
        try:
            outcome = await Committer().commit(self.store, "h1", compares, changes)
        except NotGranted as error:
            self.results[str(error)] += 1
            raise
        if isinstance(outcome, Committed):
            self.results["honest" if await self.lists_its_addresses() else "wrong addresses"] += 1
        return outcome

    async def lists_its_addresses(self):
        (confinement,) = await read_below(self.store, Confinement, keys.CONFINED)
        holders = test_containers.holders(await self.store.snapshot(keys.ROOT))
        listed = {address for network in confinement.networks.values() for address in network.addresses}
        return listed == {address for address, holder in holders.items() if holder == b"spare/h1"}


@pytest.mark.parametrize("histories", [test_containers, test_docker])
@pytest.mark.ci
def test_managers_accept_an_agent_s_commits_and_no_forgery_of_them(histories, monkeypatch):
    results = Counter()

    def own_ports(link, host, *more, **options):
        if host == "h1" and not isinstance(link._store, Checked):
            link._store = Checked(link._store, results, random.Random(results.total()))
        return OwnPorts(link, host, *more, **options)

    monkeypatch.setattr(histories, "OwnPorts", own_ports)
    for seed in range(sized(40, quick=1)):
        try:
            rush(histories.history(seed))
        finally:
            assert results.keys() <= {"honest", "forged"}, seed
    assert results.keys() == {"honest", "forged"}
