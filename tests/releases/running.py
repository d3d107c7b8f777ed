"""The store of a running cluster, as a release's agents and Docker engines have filled it."""

import gzip
import json
from pathlib import Path

from tests.unit.cli.conftest import Cli

from plait.lab.lab import Lab
from plait.store import keys
from plait.store.api import Put
from plait.store.reads import portions


def store_as_json(lab: Lab) -> bytes:
    """Return all records of a lab's store, with those under a lease."""
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    return json.dumps({key: item.value.decode() for key, item in stored.items()}).encode()


def restore_store(release: Path, plait: Cli, *, part: str = "host") -> None:
    """Fill an empty store. No record has a lease, so the hosts stay alive."""
    records = json.loads(gzip.decompress((release / part / "store.json.gz").read_bytes()))
    for portion in portions(sorted(records), 100):
        plait.put(*(Put(key, records[key].encode()) for key in portion))
