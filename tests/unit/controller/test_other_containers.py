"""The DNS server of containers outside Plait's networks, on a host without an agent."""

import json
from pathlib import Path

import pytest

from plait import agentless
from plait.cluster import docker
from plait.controller.docker.other_containers import DnsTranslation, chains
from plait.model.host_address import LINK_LOCAL_V4
from plait.net import host_dns, nftables


@pytest.fixture
def set_servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return the function that sets the host's servers."""
    texts: dict[Path, str] = {}
    monkeypatch.setattr(host_dns, "_read", lambda path: texts.get(path, ""))
    return lambda *servers: texts.update(
        {Path("/etc/resolv.conf"): "".join(f"nameserver {s}\n" for s in servers)}
    )


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    tables: list[tuple[str, ...]] = []
    monkeypatch.setattr(nftables, "write_tables", lambda new: tables.extend(new.values()))
    return tables


def test_the_translation_begins_with_the_setup_and_follows_the_host(tmp_path, set_servers, written) -> None:
    translation = DnsTranslation(file := tmp_path / "daemon.json")
    set_servers("192.0.2.1", "192.0.2.2")
    translation.reconcile()
    assert written == []
    for change in (
        lambda: docker.set_up(file),
        lambda: set_servers("192.0.2.3"),
        lambda: docker.undo(file),
        lambda: set_servers("192.0.2.4"),
    ):
        change()
        translation.reconcile()
    assert written == [chains("192.0.2.1"), chains("192.0.2.3"), chains("192.0.2.4")]


def test_dockers_own_server_comes_before_the_hosts(tmp_path, set_servers, written) -> None:
    (file := tmp_path / "daemon.json").write_text(json.dumps({"dns": ["192.0.2.8", "192.0.2.9"]}))
    set_servers("192.0.2.1")
    docker.set_up(file)
    DnsTranslation(file).reconcile()
    assert written == [chains("192.0.2.8")]


def test_a_host_whose_own_server_has_plaits_address_keeps_it(tmp_path, set_servers, written) -> None:
    set_servers(LINK_LOCAL_V4, "192.0.2.1")
    docker.set_up(file := tmp_path / "daemon.json")
    DnsTranslation(file).reconcile()
    assert written == []


@pytest.mark.parametrize("server", ["127.0.0.1", "2001:db8::53"])
def test_docker_stays_unchanged_if_no_server_could_stand_in(
    tmp_path, set_servers, monkeypatch, server
) -> None:
    monkeypatch.setattr(agentless, "has_joined", lambda: True)
    set_servers(server)
    assert f"--dns {LINK_LOCAL_V4}" in docker.set_up(file := tmp_path / "daemon.json")
    assert not file.exists()
