"""Neutron's and Octavia's drivers find the cluster's store, and follow it."""

import asyncio
import os
import struct
from pathlib import Path

import pytest
from tests.unit.agent.scene import running, until

from plait.cluster import member_store, options
from plait.cluster.files import Files
from plait.cluster.member_store import MemberStore
from plait.cluster.pki.certificates import Identity
from plait.intent import Intent
from plait.store.api import Store, StoreError


async def test_the_store_is_opened_when_that_works_and_again_after_each_change(
    tmp_path: Path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(member_store, "POLL_S", 0.01)
    files, counts = Files(tmp_path), []

    async def work(store: Store) -> None:
        await Intent(store).hosts.create(f"h{len(counts)}")
        counts.append(len(await Intent(store).hosts.list()))
        await asyncio.Event().wait()

    options.change(files, {"store": f"sqlite://{tmp_path}/first.db"})
    async with running(MemberStore(None, tmp_path).run(work)):
        await until(lambda: "setfacl -m u:" in caplog.text)
        files.host.write(Identity(b"certificate", b"key"))
        await until(lambda: counts == [1])
        files.host.write(Identity(b"renewed", b"key"))
        await until(lambda: counts == [1, 2])
        options.change(files, {"store": f"sqlite://{tmp_path}/second.db"})
        await until(lambda: counts == [1, 2, 1])


async def test_the_default_store_is_logged_and_not_used_after_the_host_has_left(
    tmp_path: Path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(member_store, "POLL_S", 0.01)
    monkeypatch.setattr(member_store, "WITHOUT_CLUSTER", "memory:")
    files, opened = Files(tmp_path), []

    async def work(store: Store) -> None:
        opened.append(store)
        await asyncio.Event().wait()

    async with running(MemberStore(None, tmp_path).run(work)):
        await until(lambda: len(opened) == 1)
        assert "Plait's store is memory:, because" in caplog.text
        files.host.write(Identity(b"certificate", b"key"))
        options.change(files, {"store": f"sqlite://{tmp_path}/cluster.db"})
        await until(lambda: len(opened) == 2)
        files.remove()
        await until(lambda: "has left its cluster" in caplog.text)
        assert len(opened) == 2


@pytest.mark.parametrize("content", ["store = ", 'host = "h1"'])
async def test_a_damaged_file_is_an_error_unless_the_store_is_named(tmp_path: Path, content: str) -> None:
    Files(tmp_path).options.write_text(content)
    with pytest.raises(StoreError, match=r"cluster\.toml can't be read"):
        MemberStore(None, tmp_path).open()
    assert await Intent(MemberStore("memory:", tmp_path).open()).hosts.list() == []


def test_renewals_keep_the_readers_of_a_key_until_they_are_removed(tmp_path: Path) -> None:
    pair, name = Files(tmp_path).host, "system.posix_acl_access"
    # As `setfacl -m u:UID:r` writes it: owner, user, group, mask, others (linux/posix_acl_xattr.h).
    entries = (1, 6, -1), (2, 4, os.getuid()), (4, 0, -1), (16, 4, -1), (32, 0, -1)
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    pair.write(Identity(b"certificate", b"first"))
    os.setxattr(pair.key, name, acl)
    pair.write(Identity(b"certificate", b"second"))
    assert os.getxattr(pair.key, name) == acl
    os.removexattr(pair.key, name)
    pair.write(Identity(b"certificate", b"third"))
    assert name not in os.listxattr(pair.key)
