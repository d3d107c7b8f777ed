"""The database of a podman that is not there, with what Plait reads in it."""

import base64
import json
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path


def write_database(storage: Path, containers: Mapping[str, Mapping[str, object]]) -> None:
    """Have podman's storage folder know containers: their configurations by id."""
    storage.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(storage / "db.sql")) as database, database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute(
            "CREATE TABLE IF NOT EXISTS ContainerConfig (ID TEXT PRIMARY KEY, Name TEXT, JSON TEXT)"
        )
        rows = [(id, f"name-{id}", json.dumps(config)) for id, config in containers.items()]
        database.executemany("INSERT OR REPLACE INTO ContainerConfig VALUES (?, ?, ?)", rows)
        database.execute("CREATE TABLE IF NOT EXISTS ContainerDependency (ID TEXT, DependencyID TEXT)")
        guests = [(id, config["netNsCtr"]) for id, config in containers.items() if "netNsCtr" in config]
        database.executemany("INSERT INTO ContainerDependency VALUES (?, ?)", guests)


def write_image(storage: Path, id: str, labels: Mapping[str, str] | bytes) -> None:
    """Bytes are the image's whole configuration."""
    (folder := storage / "overlay-images" / id).mkdir(parents=True)
    name = "=" + base64.b64encode(f"sha256:{id}".encode()).decode()
    written = labels if isinstance(labels, bytes) else json.dumps({"config": {"Labels": labels}}).encode()
    (folder / name).write_bytes(written)
