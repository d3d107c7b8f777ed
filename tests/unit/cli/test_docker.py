"""`plait docker setup`: what it writes into Docker's configuration, and what it leaves alone."""

import json
from pathlib import Path

import msgspec
import pytest

from plait.model.networks.host_address import RESOLVERS
from plait.net.host_uplink import docker_dns


def test_setup_puts_plait_s_resolver_first_and_keeps_the_rest(plait, tmp_path: Path) -> None:
    file = tmp_path / "docker" / "daemon.json"
    file.parent.mkdir()
    file.write_text('{"dns": ["192.0.2.53"], "live-restore": true}')
    assert "restart Docker" in plait("docker", "setup", "--file", str(file)).out
    wanted = {"dns": ["169.254.169.253", "fd70:6c61:6974:53::53", "192.0.2.53"], "live-restore": True}
    assert json.loads(file.read_text()) == wanted
    assert "restart Docker" not in plait("docker", "setup", "--file", str(file)).out
    assert json.loads(file.read_text()) == wanted


def test_setup_refuses_a_file_that_is_too_large_for_a_configuration(refused, tmp_path: Path) -> None:
    (file := tmp_path / "daemon.json").write_bytes(bytes(2 << 20))
    refused("docker", "setup", "--file", str(file), says="it has more than 1,048,576 bytes")


def test_setup_replaces_servers_that_answer_the_host_alone(plait, tmp_path: Path) -> None:
    file = tmp_path / "daemon.json"
    file.write_text('{"dns": ["127.0.0.53"]}')
    assert plait("docker", "setup", "--file", str(file)).code == 0
    assert "127.0.0.53" not in file.read_text()


def test_setup_makes_the_file_where_there_is_none(plait, tmp_path: Path) -> None:
    file = tmp_path / "docker" / "daemon.json"
    assert plait("docker", "setup", "--file", str(file)).code == 0
    assert json.loads(file.read_text())["dns"][0] == "169.254.169.253"


@pytest.mark.parametrize("content", ["{", "[]", '{"dns": "192.0.2.53"}'])
def test_docker_setup_leaves_an_unreadable_file_as_it_is(plait, tmp_path: Path, content: str) -> None:
    file = tmp_path / "daemon.json"
    file.write_text(content)
    answer = plait("docker", "setup", "--file", str(file))
    assert answer.code == 1
    assert "fix it first" in answer.err
    assert file.read_text() == content


@pytest.mark.parametrize(
    "content",
    [
        None,
        "",
        "{}",
        '{"debug":true}',
        '{"dns": []}',
        '{"dns": ["127.0.0.53"]}',
        '{"dns": ["169.254.169.253"]}\r\n',
    ],
)
def test_undo_restores_the_file_exactly(plait, tmp_path: Path, monkeypatch, content: str | None) -> None:
    monkeypatch.setattr("plait.net.ip.host_dns.of_containers", lambda: ("192.0.2.53",))
    file = tmp_path / "docker" / "daemon.json"
    file.parent.mkdir()
    if content is not None:
        file.write_bytes(content.encode())
    for _ in range(2):
        plait.ok("docker", "setup", "--file", str(file))
    assert json.loads(file.read_text())["dns"] == [*RESOLVERS, "192.0.2.53"]
    for _ in range(2):
        plait.ok("docker", "setup", "--undo", "--file", str(file))
        assert [each.read_bytes().decode() for each in file.parent.iterdir()] == (
            [] if content is None else [content]
        )


@pytest.mark.parametrize(
    ("edit", "left"),
    [
        ({"debug": True}, {"debug": True}),
        ({"dns": ["169.254.169.253", "192.0.2.7"]}, {"dns": ["192.0.2.7"]}),
        ({"dns": ["192.0.2.7"]}, {"dns": ["192.0.2.7"]}),
    ],
)
def test_undo_keeps_later_changes_of_the_operator(plait, tmp_path: Path, edit: dict, left: dict) -> None:
    file = tmp_path / "daemon.json"
    plait.ok("docker", "setup", "--file", str(file))
    file.write_text(json.dumps({**json.loads(file.read_text()), **edit}))
    plait.ok("docker", "setup", "--undo", "--file", str(file))
    assert json.loads(file.read_text()) == left


@pytest.mark.parametrize("setups", [0, 1])
def test_undo_removes_the_resolver_that_an_earlier_version_added(plait, tmp_path: Path, setups: int) -> None:
    file = tmp_path / "daemon.json"
    file.write_text('{"dns": ["169.254.169.253", "192.0.2.53"]}')
    for _ in range(setups):
        plait.ok("docker", "setup", "--file", str(file))
    plait.ok("docker", "setup", "--undo", "--file", str(file))
    assert json.loads(file.read_text()) == {"dns": ["192.0.2.53"]}


def test_setup_keeps_a_link_and_shows_no_secret_to_other_users(plait, tmp_path: Path) -> None:
    file, target = tmp_path / "daemon.json", tmp_path / "managed.json"
    target.write_text('{"dns": ["192.0.2.53"], "proxies": {"http-proxy": "http://me:secret@proxy"}}')
    target.chmod(0o600)
    file.symlink_to(target)
    plait.ok("docker", "setup", "--file", str(file))
    assert file.is_symlink()
    assert {each.stat().st_mode & 0o777 for each in tmp_path.glob("*.json*")} == {0o600}


@pytest.mark.parametrize("is_chosen", [True, False])
def test_setup_keeps_the_first_server_first_and_the_second_within_reach(
    plait, tmp_path: Path, monkeypatch, is_chosen: bool
) -> None:
    first, second = servers = "192.0.2.1", "192.0.2.2"
    monkeypatch.setattr("plait.net.ip.host_dns.of_containers", lambda: servers)
    file = tmp_path / "daemon.json"
    file.write_text(json.dumps({"dns": servers if is_chosen else []}))
    for _ in range(3):
        assert docker_dns.chosen_servers(file) == (servers if is_chosen else ())
        plait.ok("docker", "setup", "--file", str(file))
        assert (docker_dns.next_server(file), json.loads(file.read_text())["dns"][2]) == (first, second)
    file.write_text(file.read_text().replace(second, "192.0.2.3"))
    plait.ok("docker", "setup", "--file", str(file))
    assert docker_dns.chosen_servers(file) == (first, "192.0.2.3")
    plait.ok("docker", "setup", "--undo", "--file", str(file))
    assert json.loads(file.read_text()) == {"dns": [first, "192.0.2.3"]}


@pytest.mark.parametrize(
    ("chosen", "of_host", "is_needed"),
    [
        ("", "192.0.2.1 192.0.2.2", False),
        ("192.0.2.1", "127.0.0.53", False),
        ("", "127.0.0.53 169.254.169.253", False),
        ("", "127.0.0.53", True),
        ("", "192.0.2.9", True),
        ("192.0.2.1 192.0.2.2 192.0.2.3", "", True),
        ("2001:db8::1 192.0.2.1", "", True),
    ],
)
def test_bridges_depend_on_the_resolver_only_if_two_servers_can_t_replace_theirs(
    tmp_path: Path, chosen: str, of_host: str, is_needed: bool
) -> None:
    file = tmp_path / "daemon.json"
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/resolv.conf").write_text("".join(f"nameserver {each}\n" for each in of_host.split()))
    assert not docker_dns.needs_resolver(file, tmp_path)
    before = json.dumps({"dns": chosen.split()})
    record = docker_dns.with_resolver(before, chosen.split() or ["192.0.2.1", "192.0.2.2"])
    docker_dns.record_file(file).write_bytes(msgspec.json.encode(record))
    file.write_text(json.dumps({"dns": record.dns}))
    assert docker_dns.needs_resolver(file, tmp_path) == is_needed


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("servers", ['["192.0.2.53"]', "null"])
def test_setup_reads_what_dockerd_reads_and_restores_it(plait, tmp_path: Path, encoding, servers) -> None:
    file, content = (
        tmp_path / "daemon.json",
        f'\ufeff{{"dns": {servers}, "labels": ["a=ü"]}}'.encode(encoding),
    )
    file.write_bytes(content)
    assert plait("docker", "setup", "--file", str(file)).code == 0
    assert json.loads(file.read_bytes())["dns"][0] == "169.254.169.253"
    assert servers == "null" or docker_dns.next_server(file) == "192.0.2.53"
    assert plait("docker", "setup", "--undo", "--file", str(file)).code == 0
    assert file.read_text() == content.decode(encoding).removeprefix("\ufeff")
