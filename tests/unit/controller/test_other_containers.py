"""The DNS server of containers outside Plait's networks, on a host without an agent."""

import json
import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from plait.cli.main import run
from plait.cluster import docker, services
from plait.controller.docker import other_containers
from plait.controller.docker.other_containers import DnsTranslation, chains
from plait.doctor.checks.programs import docker_dns
from plait.doctor.facts import Finding
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.docker import dockerd
from plait.net.host_uplink.docker_dns import record_file
from plait.net.ip import host_dns
from plait.net.netfilter import nftables
from plait.net.processes import programs
from plait.runtime import agentless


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
    monkeypatch.setattr(nftables.Table, "write", lambda _, *chains: tables.append(chains))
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
        lambda: set_servers("192.0.2.3"),
        lambda: docker.set_up(file),
    ):
        change()
        translation.reconcile()
    assert written == [chains("192.0.2.1"), chains("192.0.2.3"), chains("192.0.2.3")]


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


@pytest.fixture
def joined(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return Docker's configuration on a server that has joined, and has a container."""
    monkeypatch.setattr(agentless, "has_joined", lambda: True)
    monkeypatch.setattr(dockerd, "running", lambda: None)
    (tmp_path / "containers/one").mkdir(parents=True)
    (file := tmp_path / "daemon.json").write_text(json.dumps({"data-root": str(tmp_path)}))
    return file


def has_resolver_after(file: Path, *options: str) -> bool:
    assert run(["docker", "setup", f"--file={file}", *options]) == 0
    return LINK_LOCAL_V4 in file.read_text()


@pytest.mark.parametrize("server", ["127.0.0.1", "2001:db8::53"])
def test_only_an_explicit_setup_takes_the_server_of_other_containers(
    joined, set_servers, capsys, server
) -> None:
    set_servers(server)
    assert not has_resolver_after(joined, "--if-harmless")
    assert f"--dns {LINK_LOCAL_V4}" in capsys.readouterr().out
    assert has_resolver_after(joined)
    assert "other containers lose a DNS server" in capsys.readouterr().err


def test_a_join_adds_the_resolver_if_no_container_suffers(joined, set_servers, capsys) -> None:
    set_servers("2001:db8::53", "192.0.2.1")
    assert has_resolver_after(joined, "--if-harmless")
    assert not capsys.readouterr().err
    docker.undo(joined)
    set_servers("2001:db8::53")
    (joined.parent / "containers/one").rmdir()
    assert has_resolver_after(joined, "--if-harmless")
    assert "other containers lose a DNS server" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("stub", "scopes", "is_harmless"),
    [
        ("127.0.0.53", "Global:\nLink 2 (eth0): 192.0.2.1 192.0.2.2\nLink 3 (docker0):\n", True),
        (
            "127.0.0.53",
            "Link 2 (eth0): 192.0.2.1\n     192.0.2.2\nLink 3 (eth1): 192.0.2.2 192.0.2.1\n",
            True,
        ),
        ("127.0.0.53", "Global:\nLink 2 (eth0): 192.0.2.1\nLink 5 (tailscale0): 100.100.100.100\n", False),
        ("127.0.0.53", "", False),
        ("127.0.0.1", "Link 2 (eth0): 192.0.2.1\n", False),
    ],
)
def test_a_join_leaves_split_dns_alone(joined, set_servers, monkeypatch, stub, scopes, is_harmless) -> None:
    set_servers(stub)
    monkeypatch.setattr(host_dns, "of_containers", lambda: ("192.0.2.1", "192.0.2.2"))
    monkeypatch.setattr(programs, "run", lambda *_, **__: SimpleNamespace(stdout=scopes))
    assert has_resolver_after(joined, "--if-harmless") is is_harmless


def test_a_join_displaces_no_third_server(joined, set_servers, capsys) -> None:
    set_servers("192.0.2.1", "192.0.2.2", "192.0.2.3")
    assert not has_resolver_after(joined, "--if-harmless")
    assert "displaces 192.0.2.3" in capsys.readouterr().out
    set_servers("192.0.2.1", "192.0.2.2")
    assert has_resolver_after(joined, "--if-harmless")


@pytest.mark.parametrize(("server", "codes"), [("192.0.2.1", []), ("2001:db8::53", ["docker-server-lost"])])
async def test_the_doctor_reports_what_an_earlier_join_took(joined, set_servers, monkeypatch, server, codes):
    async def reported() -> list[str]:
        results = [result async for result in docker_dns(SimpleNamespace(is_agentless=True))]
        return [result.fault.kind.code for result in results if isinstance(result, Finding)]

    monkeypatch.setattr(docker, "FILE", joined)
    set_servers(server)
    assert await reported() == []
    docker.Configuration(joined).add_resolver()
    assert await reported() == codes


def test_the_translation_lasts_while_docker_keeps_the_resolver(
    joined, set_servers, written, monkeypatch
) -> None:
    monkeypatch.setattr(other_containers, "keeps_resolver", lambda: True)
    set_servers("192.0.2.1")
    DnsTranslation(joined).reconcile()
    assert written == [chains("192.0.2.1")]


@pytest.mark.parametrize("has_restarted", [True, False])
def test_the_undo_removes_the_table_when_docker_no_longer_needs_it(
    joined, set_servers, monkeypatch, has_restarted
) -> None:
    ended = []
    set_servers("192.0.2.1")
    docker.Configuration(joined).add_resolver()
    monkeypatch.setattr(docker, "FILE", joined)
    monkeypatch.setattr(docker, "_SOCKET", joined.with_name("docker.sock"))
    monkeypatch.setattr(docker, "_UNDONE", joined.parent / "run/undone")
    started_at = time.time() + 60 if has_restarted else time.time() - 60
    os.utime(record_file(joined), (0, 0))
    monkeypatch.setattr(dockerd, "running", lambda: dockerd.Dockerd([], started_at, Path("/proc/77")))
    monkeypatch.setattr(services, "missing", lambda _: [])
    monkeypatch.setattr(services, "run_after", lambda processes, *_, **__: ended.append(processes))
    monkeypatch.setattr(nftables.Table, "listing", lambda _: "table")
    monkeypatch.setattr(nftables.Table, "remove", lambda _: ended.append("now"))
    docker.undo(joined)
    assert ended == ["now" if has_restarted else (77,)]
