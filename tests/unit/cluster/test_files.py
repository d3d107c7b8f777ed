"""What `plait cluster` writes on a machine."""

import os
import tomllib
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.agent.options import config
from plait.cluster import options
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, Paths, write
from plait.cluster.machine.addresses import Addresses
from plait.cluster.pki.certificates import Identity
from plait.runtime import input_file

OLD, NEW = Identity(b"old certificate", b"old key"), Identity(b"new certificate", b"new key")


def test_options_that_the_cluster_does_not_know_stay(tmp_path) -> None:
    files = Files(tmp_path)
    assert options.change(files, {"host": "h1", "store": options.store_url(files, ["192.0.2.1:2379"])})
    files.options.write_text(files.options.read_text() + "lease_ttl_s = 20\n")
    changed = {"store": options.store_url(files, ["[fd00::1]:2379", "192.0.2.2:2379"])}
    assert options.change(files, changed)
    assert not options.change(files, changed)
    assert tomllib.loads(files.options.read_text()) == {"host": "h1", "lease_ttl_s": 20, **changed}
    assert files.read().managers == ["fd00::1", "192.0.2.2"]


def test_the_agent_takes_the_clusters_options_before_the_operators(tmp_path, monkeypatch) -> None:
    files = Files(tmp_path)
    monkeypatch.setattr(config, "DEFAULT_FILE", tmp_path / "plait.toml")
    monkeypatch.setattr(config, "CLUSTER_FILE", files.options)
    (tmp_path / "plait.toml").write_text('store = "etcd://192.0.2.9"\nhost = "h9"\nlease_ttl_s = 20\n')
    options.change(files, {"host": "h1", "store": "etcds://192.0.2.1:2379"})
    loaded = config.load(environment={})
    assert (loaded.host, loaded.store, loaded.lease_ttl_s) == ("h1", "etcds://192.0.2.1:2379", 20)


@given(value=st.text(st.characters(exclude_categories=["Cs"])))
def test_any_text_comes_back(tmp_path_factory, value: str) -> None:
    files = Files(tmp_path_factory.mktemp("etc"))
    options.change(files, {"host": value})
    assert options.read(files) == {"host": value}


def test_a_file_that_can_not_be_written_is_left_as_it_was(tmp_path, monkeypatch) -> None:
    path = tmp_path / "key"
    write(path, b"old", mode=0o600)

    def full(_: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("plait.cluster.files.os.fsync", full)
    with pytest.raises(OSError, match="No space left"):
        write(path, b"new")
    assert [(each.name, each.read_bytes()) for each in tmp_path.iterdir()] == [("key", b"old")]


@pytest.fixture(params=["links", "plain files of an earlier version"])
def write_old(request):
    return lambda pair: (pair if request.param == "links" else Paths(pair.certificate, pair.key)).write(OLD)


def test_a_key_fits_its_certificate_wherever_a_renewal_is_interrupted(
    tmp_path, monkeypatch, write_old
) -> None:
    replace, steps_left = Path.replace, []

    def crashing(path: Path, target: Path) -> Path:
        steps_left.pop()
        return replace(path, target)

    for steps in count():
        pair = Files(tmp_path / str(steps)).host
        write_old(pair)
        steps_left[:] = range(steps)
        with monkeypatch.context() as patched, suppress(IndexError):
            patched.setattr(Path, "replace", crashing)
            pair.write(NEW)
            break
        assert pair.read() == OLD
        pair.write(NEW)
        assert pair.read() == NEW
    assert steps > 0
    assert pair.read() == NEW


@pytest.mark.parametrize("renewals", [1, 2])
def test_a_reader_gets_one_pair_when_renewals_come_between_its_two_reads(
    tmp_path, monkeypatch, write_old, renewals
) -> None:
    pair, read_pem, due = Files(tmp_path).host, input_file.read_pem, [NEW] * renewals
    write_old(pair)

    def overtaken(path: Path) -> bytes:
        content = read_pem(path)
        monkeypatch.undo()
        for identity in due:
            pair.write(identity)
        return content

    monkeypatch.setattr(input_file, "read_pem", overtaken)
    assert pair.read() == NEW


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_renewed_key_keeps_its_owner_and_its_secrecy(tmp_path, write_old) -> None:
    pair = Files(tmp_path).server
    write_old(pair)
    os.chown(pair.key, 1234, -1)
    pair.write(NEW)
    assert (pair.key.stat().st_uid, pair.key.stat().st_mode & 0o777) == (1234, 0o600)


def test_a_removed_pair_leaves_no_former_key(tmp_path, write_old) -> None:
    files = Files(tmp_path)
    write_old(files.administrator)
    files.administrator.write(NEW)
    files.administrator.remove()
    assert not any(files.pki.iterdir())


def test_a_taken_over_etcd_keeps_its_name_and_its_data(tmp_path) -> None:
    def names(*, keeps_data: bool) -> set[str]:
        text = etcd.settings(
            Files(tmp_path), "m1", Addresses.only("192.0.2.1"), members={"m1": ["https://192.0.2.1:2380"]},
            is_first=True, keeps_data=keeps_data,
        )  # fmt: skip
        return {line.partition("=")[0] for line in text.splitlines() if not line.startswith("#")}

    assert names(keeps_data=False) - names(keeps_data=True) == {"ETCD_NAME", "ETCD_DATA_DIR"}
