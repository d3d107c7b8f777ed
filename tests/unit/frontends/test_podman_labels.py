"""Labels in podman's database: those of its tables in SQLite, as podman 4.8 and newer make them.

The database of an older podman is read in tests/lab/frontends/test_runtimes.py.
"""

from pathlib import Path

import pytest
from tests.podman_database import write_database

from plait.frontends.podman.container_config import (
    configured_servers,
    guests_of,
    storage_folders,
    stored_container,
)


def labels_of(storage: Path, id: str) -> dict[str, str] | None:
    stored = stored_container(storage, id)
    return stored and (stored.labels or {})


def test_a_container_s_labels_are_found_by_its_id(tmp_path: Path) -> None:
    storage = tmp_path / "with ? and 100%"
    storage.mkdir()
    assert labels_of(storage, "4f3a") is None, "podman has never run"
    write_database(storage, {"4f3a": {"id": "4f3a", "labels": {"plait.groups": "web"}}, "77": {}})
    assert labels_of(storage, "4f3a") == {"plait.groups": "web"}
    assert labels_of(storage, "77") == {}
    assert labels_of(storage, "4f") is None


def test_the_containers_of_a_pod_are_found_by_its_infra_container(tmp_path: Path) -> None:
    guest = {"name": "web", "netNsCtr": "infra", "labels": {"plait.groups": "closed"}}
    write_database(tmp_path, {"infra": {}, "4f3a": guest, "77": {}})
    assert guests_of([tmp_path], "infra") == {"web": guest["labels"]}
    assert guests_of([tmp_path], "77") == {}


def test_a_database_that_can_t_be_read_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "db.sql").write_bytes(b"something else" * 100)
    with pytest.raises(OSError, match="not a database"):
        labels_of(tmp_path, "4f3a")


def test_podman_s_own_configuration_leads_to_its_database(tmp_path: Path) -> None:
    option, of_system = tmp_path / "option", tmp_path / "storage.conf"
    missing = tmp_path / "missing.conf"
    assert storage_folders(option, [missing, of_system]) == (option,)
    of_system.write_text('[storage]\n# graphroot = "/x"\ngraphroot = "/data/containers"\n')
    assert storage_folders(option, [missing, of_system]) == (option, Path("/data/containers"))
    assert storage_folders(Path("/data/containers"), [of_system]) == (Path("/data/containers"),)
    of_administrator = tmp_path / "etc.conf"
    of_administrator.write_text('[storage]\ndriver = "overlay"\n')
    assert storage_folders(option, [of_administrator, of_system]) == (option,), "podman reads only the first"


def test_later_files_replace_the_configured_dns_servers_unless_they_append(tmp_path: Path) -> None:
    folders = [tmp_path / "usr", tmp_path / "etc"]
    assert configured_servers(folders) == []
    for name, listed, expected in (
        ("usr/containers.conf", '["192.0.2.1"]', ["192.0.2.1"]),
        ("etc/containers.conf", '["192.0.2.2"]', ["192.0.2.2"]),
        ("etc/containers.conf.d/a.conf", '["192.0.2.3", {append = true}]', ["192.0.2.2", "192.0.2.3"]),
        ("etc/containers.conf.d/b.conf", "[broken", ["192.0.2.2", "192.0.2.3"]),
        ("etc/containers.conf.d/c.conf", '["none", {append = false}]', []),
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"[containers]\ndns_servers = {listed}\n")
        assert configured_servers(folders) == expected
