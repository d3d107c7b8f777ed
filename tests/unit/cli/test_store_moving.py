"""`plait store dump`, `load`, `copy` and `reopen`."""

import io
import sqlite3
from contextlib import closing

import pytest


@pytest.fixture
def new(plait, tmp_path):
    """The URL of an empty store, while that of `plait` has a port."""
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("port", "create", "web-1", "--network", "web")
    return f"sqlite://{tmp_path}/new.db"


def test_a_dump_is_private_and_loads_only_whole_and_into_an_empty_store(plait, refused, new, tmp_path):
    file, cut = tmp_path / "backup", tmp_path / "cut"
    plait.ok("store", "dump", str(file))
    assert file.stat().st_mode & 0o777 == 0o600
    assert plait.ok("store", "dump").out == file.read_text()
    refused("store", "dump", str(file), "--store", new, says="there is no store")
    refused("store", "dump", str(tmp_path / "missing" / "backup"), says="can't be written")
    refused("store", "load", str(file), says="name an empty database")
    cut.write_text("".join(file.read_text().splitlines(keepends=True)[:3]))
    refused("store", "load", str(cut), "--store", new, says="has 2 of")
    refused("store", "load", str(plait.file), "--store", new, says="is not a dump")
    plait.ok("store", "load", str(file), "--store", new)
    assert plait.ok("port", "list", "--store", new).out == plait.ok("port", "list").out
    plait.ok("audit", "--store", new)


@pytest.mark.parametrize("line", [b"a log\n", b'{"log": "in JSON"}\n', b"\0"])
def test_a_file_that_is_no_dump_is_refused_at_its_first_line(refused, monkeypatch, line: bytes) -> None:
    monkeypatch.setattr("plait.store.moving.dump_file._MAX_HEADER_BYTES", 100)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(piped := io.BytesIO(line * 1000)))
    refused("store", "load", "-", says="is not a dump: name a whole file")
    assert piped.tell() <= 100


def test_no_rollback_replaces_a_dump_only_by_a_later_one_of_the_same_store(plait, refused, new, tmp_path):
    file, older = tmp_path / "backup", tmp_path / "older.db"
    dump = ("store", "dump", "--no-rollback", str(file))
    plait.ok("store", "dump", str(tmp_path / "first"))
    plait.ok("store", "load", str(tmp_path / "first"), "--store", new)  # That gives it an identity.
    plait.ok(*dump, "--store", new)
    plait.ok(*dump, "--store", new)
    with closing(sqlite3.connect(tmp_path / "new.db")) as source, closing(sqlite3.connect(older)) as target:
        source.backup(target)
    plait.ok("port", "delete", "web-1", "--store", new)
    plait.ok(*dump, "--store", new)
    good = file.read_text()
    assert "web-1" not in good
    refused(*dump, "--store", f"sqlite://{older}", says="has gone back from revision")
    for number in range(9):  # The other store is further than the dump.
        plait.ok("group", "create", f"group{number}")
    refused(*dump, says="was emptied, restored or replaced")
    refused(*dump, says="since that dump: rename the file if the store is right")
    assert file.read_text() == good
    plait.ok("store", "dump", str(file))


def test_no_rollback_needs_a_file_that_is_absent_or_a_dump(plait, refused, new):
    for file in ("-", "/dev/null"):
        refused("store", "dump", "--no-rollback", file, code=2, says="name a regular file")
    refused("store", "dump", "--no-rollback", str(plait.file), says="is not a dump")


def test_a_copied_store_refuses_writes_until_it_is_reopened(plait, refused, new):
    refused("store", "copy", plait.url, plait.url, says="name an empty database")
    refused("store", "copy", new, plait.url, says="there is no store")
    refused("store", "copy", plait.url, "memory:", code=2, says="ends with this command")
    assert plait.ok("store", "copy", plait.url, new, "-o", "json").json["name"] == new
    refused("port", "delete", "web-1", says=f"has moved to {new}")
    assert "has moved to" in plait("status").out
    plait.ok("port", "delete", "web-1", "--store", new)
    plait.ok("store", "reopen")
    plait.ok("port", "delete", "web-1")
