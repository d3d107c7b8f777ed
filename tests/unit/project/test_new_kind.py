"""The walk "How to add a kind of record" of CONTRIBUTING.md, in a copy of the source."""

import json
from pathlib import Path

import pytest
from tests.support.walks import follow_walk, run_on_copy

TYPE = """
class Note(Entity, frozen=True, kw_only=True, gc=False):
    kind: ClassVar[str] = "note"

    id: str
    network: str
"""

STEPS = {
    "model/entities.py": {"ANNEX_FLAGS = ": TYPE},
    "store/keys.py": {"NETWORKS = ": 'note = KeyPattern[str, str]("net/{network}/note/{id}")'},
    "store/kinds.py": {
        "from plait.model.entities ": "from plait.model.entities import Note",
        "_CORE = (": 'RecordKind(keys.note.pattern, INTENT | BUNDLED, Note, view_id="{id}", '
        'view_set="notes", needs=refers_to(keys.network("{network}"))),',
    },
    "model/view/records.py": {"_CoreKey = ": '"note", "notes",'},
    "model/view/kinds.py": {
        "from plait.model.entities ": "from plait.model.entities import Note",
        "_CORE: ": 'Note: ViewKind("note", "note", _by("notes", "network")),',
    },
}

USE = """
import asyncio, json
from plait.intent import Intent, PortSpec, audit
from plait.intent.commit.transactions import born
from plait.intent.lookup.reading import read_of_host
from plait.model.entities import Note
from plait.store.kinds import object_at, records_of_all
from plait.store.memory import MemoryStore
from plait.store.moving.transfer import dump

async def main():
    intent = Intent(store := MemoryStore())
    await intent.hosts.create("h1")
    network = await intent.networks.create("web")
    await intent.ports.create(PortSpec(network="web", host="h1"))
    records = records_of_all([Note(id="here", network=network.id), Note(id="orphan", network="gone")])
    await store.commit(*born(records))
    view = (await read_of_host(store, "h1")).view("h1")
    return {
        "faults": await audit(store),
        "checked as": [object_at(key).kind for key in records],
        "missing in the backup": list(records.keys() - (await dump(store)).records.keys()),
        "in the view": [list(view.ids(Note)), list(view.members("notes", network.id))],
    }

print(json.dumps(asyncio.run(main())))
"""


@pytest.mark.ci
def test_a_new_kind_of_record_is_audited_backed_up_and_read_by_hosts(tmp_path: Path) -> None:
    follow_walk("How to add a kind of record", STEPS, tmp_path)

    [printed] = run_on_copy(USE, tmp_path)

    assert json.loads(printed) == {
        "faults": ["note orphan needs plait/v1/net/gone/info, which does not exist"],
        "checked as": ["note", "note"],
        "missing in the backup": [],
        "in the view": [["here"], ["here"]],
    }
