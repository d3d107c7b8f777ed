"""A faithful copy has its source's digest, and a look tells a service's write from the user's new file."""

import os
import socket
import subprocess
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest

from plait.docker.compose.folder import LINK
from plait.model.compose.applications import WatchedFiles
from plait.model.compose.watched_files import Disk
from plait.model.engines.docker import OVERRIDE_FILE
from plait.net.disk import folders

DISK = Disk(folders.contents_at, folders.is_older, folders.inode)


def fill(folder, seed: int, size_bytes: int) -> None:
    random = Random(seed)
    for number in range(30):
        file = folder.joinpath(
            *random.choices(["a", "a b", "ü", "a.b"], k=random.randrange(3)), f"{number}.db"
        )
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(random.randbytes(random.randrange(2000)))
        os.utime(file, ns=(0, 1_800_000_000 * 10**9 + random.choice([0, 500_000_000, 999_999_999])))
    (folder / "link").symlink_to("nowhere")
    os.link(file, folder / "twin")
    with (folder / "sparse").open("wb") as sparse:
        sparse.truncate(size_bytes)


@pytest.mark.parametrize("size_bytes", [1, 17 << 20])
@pytest.mark.parametrize("seed", range(3))
def test_a_copy_by_tar_is_equal_unless_it_was_cut(tmp_path, seed, size_bytes):
    fill(tmp_path / "source", seed, size_bytes)
    archive = subprocess.run(
        ["tar", "-cSC", tmp_path / "source", "."], capture_output=True, check=True
    ).stdout
    for name, part in (("whole", archive), ("cut", archive[: len(archive) // 2])):
        (tmp_path / name).mkdir()
        subprocess.run(
            ["tar", "-xC", tmp_path / name], input=part, capture_output=True, check=name == "whole"
        )
    source, whole, cut = (folders.contents_at(str(tmp_path / name)) for name in ("source", "whole", "cut"))
    assert (source.files, source.digest == whole.digest, source.digest == cut.digest) == (33, True, False)


def test_a_text_file_has_a_digest_of_its_bytes(tmp_path):
    for name, text in (("a", "{1}"), ("b", "{1}"), ("c", "{2}")):
        (tmp_path / name).write_text(text)
    a, b, c = (folders.contents_at(str(tmp_path / name)).digest for name in "abc")
    assert a == b != c


def test_the_files_of_a_move_are_no_part_of_a_mounted_project(tmp_path):
    for name in (OVERRIDE_FILE, LINK, "app.py"):
        (tmp_path / name).write_text("a")
    assert folders.contents_at(str(tmp_path)).files == 1


def test_a_new_file_differs_although_it_gets_the_number_of_a_deleted_one():
    with TemporaryDirectory(dir="/var/tmp") as folder:  # tmpfs uses no number twice.
        seen, file = set(), Path(folder, "nginx.conf")
        for _ in range(5):
            file.write_text("a")
            seen.add(folders.inode(str(file)))
            file.unlink()
    assert len(seen - {0}) == 5


def test_a_socket_has_no_files(tmp_path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path := str(tmp_path / "control"))
    assert (folders.is_special(path), folders.contents_at(path).is_empty) == (True, True)
    assert not any(map(folders.is_special, (tmp_path, tmp_path / "missing", __file__)))


def test_a_folder_on_another_machines_file_system_is_remote(tmp_path, monkeypatch):
    (tmp_path / "my nas/local").mkdir(parents=True)
    (table := tmp_path / "mounts").write_text(
        f"sda / ext4 rw 0 0\nnas:/ {tmp_path}/my\\040nas nfs4 rw 0 0\n"
        f"sdb {tmp_path}/my\\040nas/local xfs rw 0 0\n"
    )
    monkeypatch.setattr(folders, "_MOUNTS", table)
    paths = ("", "my nas", "my nas/local")
    assert [folders.contents_at(str(tmp_path / path)).is_remote for path in paths] == [False, True, False]


def test_a_write_in_place_counts_and_a_replaced_file_does_not(tmp_path):
    def look(known: WatchedFiles, created_at: float = 2000) -> WatchedFiles:
        return DISK.look(known, str(file), created_at=created_at)

    (file := tmp_path / "db.json").write_text("{}")
    os.utime(file, (0, 1000))
    assert look(WatchedFiles(source="a"), created_at=999).is_written
    first = look(WatchedFiles(source="a"))
    assert (look(first), first.is_written) == (first, False)
    (tmp_path / "new").write_text("{1}")
    file.unlink()
    assert look(first) == first
    (tmp_path / "new").replace(file)
    replaced = look(first)
    assert (replaced.is_written, replaced.digest in ("", first.digest)) == (False, False)
    file.write_text("{2}")
    written = look(replaced)
    file.write_text("{1}")
    assert (written.is_written, look(written)) == (True, written)
