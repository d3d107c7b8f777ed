"""The table of kinds covers the whole layout of the store."""

import inspect
import re

import pytest

from plait.cluster.etcd.key_ranges import OF_HOSTS, OF_MANAGERS
from plait.diagnose.bundle.redaction import Redactor
from plait.model.entities import Entity, Port, Subnet
from plait.model.security.policy import AddressEntry
from plait.store import keys
from plait.store.kinds import (
    BUNDLED,
    CLAIM,
    COPY,
    OBJECT,
    RecordKind,
    Trait,
    all_kinds,
    key_of,
    kind_at,
    kinds_with,
    object_at,
    records_of,
    type_at,
)

OF_MEMBERS = {
    *("cursor", "elected", "exit", "gossip", "inventory", "leftover", "listed", "problems", "store"),
    *("swarm-catalog", "logs", "expected"),
    *("swarm", "swarm-labels", "spare", "forward", "reserved", "foreign", "accepted-problems", "alerts"),
}
"""The folders besides intent in which every member of a cluster may write (`cluster/etcd/roles.py`)."""
NO_KEYS = ("is_subnet",)


def test_every_key_of_the_layout_has_a_kind() -> None:
    patterns = (each for each in vars(keys).values() if isinstance(each, keys.KeyPattern))
    functions = (each for name, each in inspect.getmembers(keys, inspect.isfunction) if name not in NO_KEYS)
    made = [each(*["1"] * len(inspect.signature(each).parameters)) for each in functions]
    made += (each.pattern for each in patterns if each not in (keys.annex, keys.report))
    made += (each for name, each in vars(keys).items() if name.isupper() and isinstance(each, str))
    made += (keys.annex("metadata", "1"), keys.report("1", "devices"))
    records = [key for key in made if not key.endswith("/")]
    assert len(records) > 60
    assert [key for key in records if kind_at(key) is None] == []


@pytest.mark.parametrize("kind", list(all_kinds()), ids=lambda kind: kind.pattern.removeprefix(keys.ROOT))
def test_no_earlier_pattern_takes_the_keys_of_a_kind(kind: RecordKind) -> None:
    assert kind_at(kind.key("1", "2", "3")) is kind


def test_the_placeholders_of_an_object_are_its_attributes() -> None:
    assert [kind for kind in kinds_with(OBJECT) if set(kind.fields) - {*dir(kind.type)}] == []


def test_a_bundle_has_exactly_the_kinds_that_are_declared_for_it() -> None:
    kinds = {re.sub(r"{.*?}", "x", kind.pattern): kind for kind in all_kinds()}
    kept, _ = Redactor(()).records(dict.fromkeys(kinds, b"{}"))
    assert set(kept) == {key for key, kind in kinds.items() if BUNDLED in kind.traits}


def test_a_kind_that_is_released_from_ports_has_a_word_for_its_uses() -> None:
    words = [kind.used_as for kind in all_kinds() if kind.used_as or kind.release]
    assert all(words)
    assert len(set(words)) == len(words)


def test_every_kind_has_a_writer_in_the_roles_of_etcd() -> None:
    """Members may write all that the roles don't name, so a kind outside of intent needs a decision."""
    reserved = {kind.pattern for kind in all_kinds() if kind.prefix.startswith((*OF_MANAGERS, *OF_HOSTS))}
    of_intent = {kind.pattern for kind in kinds_with(Trait.OF_PROJECT | CLAIM | COPY)}
    assert not reserved & of_intent
    assert {kind.folder for kind in all_kinds() if kind.pattern not in reserved | of_intent} == OF_MEMBERS


def test_an_object_without_a_declaration_has_no_records() -> None:
    class Undeclared(Entity, frozen=True):
        pass

    with pytest.raises(KeyError):
        records_of(Undeclared())


def test_a_copy_has_a_type_but_is_no_object() -> None:
    assert (type_at(keys.bound("h1", "p")), object_at(keys.bound("h1", "p"))) == (Port, None)
    assert object_at(keys.subnet("n", "s")) is Subnet


@pytest.mark.parametrize("key", ["", "other/v1/port/n/p", keys.NETWORKS + "n", keys.NETWORKS + "n/newer/1"])
def test_a_foreign_short_or_newer_key_has_no_kind(key: str) -> None:
    assert kind_at(key) is None


def test_the_id_of_an_entry_keeps_its_prefix_through_its_key() -> None:
    entry = AddressEntry(group="a_b", prefix="10.0.0.0/8")
    key = key_of(entry)
    assert key == keys.address_entry("a_b", "10.0.0.0/8")
    assert kind_at(key).id_in_view(key) == entry.id
