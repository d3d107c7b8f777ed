"""The values that one version of Plait reads in a release's folder and in `inputs.py`'s labels, as JSON.

This file also runs with the source of the last release. A later version has to read the same.
"""

import gzip
import json
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
from tests.releases import inputs

import plait
from plait.agent.replica.records import ReplicaRecords
from plait.agent.state_cache_journal import DiskView
from plait.cluster.admission import tokens
from plait.cluster.recovery import recovery_plan, standby
from plait.docker.adoption.records import Adoption
from plait.docker.compose.folder import ProjectFolder
from plait.docker.containers.data import HANDOVERS
from plait.docker.swarm.catalog import decode_catalogs
from plait.features.alerts.agent import _NOTE
from plait.features.alerts.model import Receivers
from plait.features.https import label as http_label
from plait.frontends.engines import labels, options
from plait.frontends.engines.containers import Container
from plait.model.entities import Port
from plait.plugin import Endpoint
from plait.store import keys

if plait.__version__ == "0.5.0":
    from plait.model.applications import DataCopy
    from plait.model.docker import DockerNetwork, MovedProject
else:
    from plait.model.compose.applications import DataCopy
    from plait.model.engines.docker import DockerNetwork, MovedProject


def unpacked(file: Path, scratch: Path) -> Path:
    (scratch / file.stem).write_bytes(gzip.decompress(file.read_bytes()))
    return scratch / file.stem


def replica(release: Path, scratch: Path) -> Any:
    file = unpacked(release / "host/replica.gz", scratch)
    return replica_in(file) | _data_alerts_and_swarm_in(file)


def _data_alerts_and_swarm_in(file: Path) -> Any:
    with closing(DiskView(file)) as disk:
        records = ReplicaRecords("h1", disk)
    return {
        "handovers": records.notes(HANDOVERS, DataCopy),
        "receivers": records.notes(_NOTE, Receivers),
        "swarms": decode_catalogs(records.stored.get(keys.SWARM_CATALOGS, {}).values()),
    }


def replica_in(file: Path) -> Any:
    with closing(DiskView(file)) as disk:
        records = ReplicaRecords("h1", disk)
    containers = records.notes("container", Container).values()
    return {
        "ports": {
            port.name: (port.id, port.ips, port.groups, port.workload)
            for port in records.find_all(Port, keys.bound.prefix("h1"))
        },
        "stored": {prefix: len(values) for prefix, values in records.stored.items()},
        "pending": {key: (each.value is None, each.is_new) for key, each in records.pending.items()},
        "containers": {each.members[0].name: each for each in containers},
        "moved": records.notes("moved project", MovedProject),
        "adopted": records.notes("adopted network", Adoption),
        "untidy": records.notes("removed network", DockerNetwork),
    }


def standby_copy(release: Path, scratch: Path) -> Any:
    copy = standby.read(unpacked(release / "cluster/standby.gz", scratch))
    return {
        "store": copy.store,
        "origin": copy.origin,
        "digest": copy.digest,
        "records": len(copy.records),
        "members": [(each.host, each.is_manager, each.public_key) for each in recovery_plan.members(copy)],
        "settings": recovery_plan.settings_of(copy),
    }


def join_tokens(release: Path, scratch: Path) -> Any:
    return [tokens.parse(text) for text in json.loads((release / "cluster/tokens.json").read_text())]


def folder_at(path: Path) -> ProjectFolder:
    """Return the folder for `--file compose.yaml`, without asking Compose."""
    return ProjectFolder(path, (path / "compose.yaml",), (), None, ":", False, True, False)


def moved_folder(release: Path, scratch: Path) -> Any:
    inputs.write_files(json.loads((release / "host/folder.json").read_text())["moved"], scratch)
    folder = folder_at(scratch)
    texts = folder.read()
    folder.write(texts.without_plait())
    undone = {file.name: file.read_bytes().decode() for file in scratch.iterdir()}
    return {"project": texts.project, "services": texts.services, "undone": sorted(undone.items())}


def container_labels(release: Path, scratch: Path) -> Any:
    def read(given: dict[str, str]) -> Any:
        site = given.get("plait.http")
        return labels.read(given), site and http_label.parse(site), http_label.parse_options(given)

    return {json.dumps(each): read(each) for each in inputs.LABELS}


def network_options(release: Path, scratch: Path) -> Any:
    return {json.dumps(each): options.read(each) for each in inputs.NETWORK_OPTIONS}


def plugin(release: Path, scratch: Path) -> Any:
    exec((release / "plugin.txt").read_text(), module := {})
    app = module["load"](inputs.PLUGIN_ARGUMENTS)
    return {
        workload: list(app(Endpoint(name="a", network="web", project="default", workload=workload)))
        for workload in ("shop/web", "shop/mailer")
    }


READERS: dict[str, Callable[[Path, Path], Any]] = {
    each.__name__: each
    for each in (replica, standby_copy, join_tokens, moved_folder, container_labels, network_options, plugin)
}


def reading(name: str, release: Path) -> Any:
    """Return what this process's Plait reads."""
    with TemporaryDirectory() as scratch:
        return json.loads(msgspec.json.encode(READERS[name](release, Path(scratch)), order="deterministic"))


def readings_of(source: Path, release: Path) -> Any:
    """Return all that the Plait in `source` reads."""
    env = os.environ | {"PYTHONPATH": f"{source}{os.pathsep}{Path(__file__).parents[2]}"}
    return json.loads(subprocess.check_output([sys.executable, "-m", __name__, str(release)], env=env))


if __name__ == "__main__":
    print(json.dumps({name: reading(name, Path(sys.argv[1])) for name in READERS}))
