"""`plait docker override`: the file that it prints, and one line for each bad input."""

import io
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.compose import needs_compose, use_compose

from plait.docker.compose.client import Config, Network, Service
from plait.docker.compose.override import dns_lines, plait_name
from plait.model import checks

pytestmark = [needs_compose, pytest.mark.ci]

SHOP = """\
x-usual: &usual
  image: lab
  dns: ["${DNS:-192.0.2.53}"]
services:
  web: {<<: *usual, networks: [default, back, proxy, lan]}
  db: {image: lab, networks: {back: }}
  agent: {<<: *usual, network_mode: host}
networks:
  back:
    driver: bridge
    driver_opts: {com.docker.network.bridge.name: br-back, com.docker.network.bridge.enable_icc: "false"}
    ipam: {driver: default, config: [{subnet: 10.9.0.0/24}]}
  proxy: {external: true}
  lan: {driver: macvlan}
"""
ONE = "services: {a: {image: lab}}\n"

Write = Callable[..., None]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Writes a file in the folder `My Shop`, in which the commands run."""
    (tmp_path / "My Shop").mkdir()
    monkeypatch.chdir(tmp_path / "My Shop")
    use_compose(monkeypatch)
    monkeypatch.delenv("DNS", raising=False)
    return lambda text, name="compose.yaml": Path(name).write_text(text)


def printed(plait, *options: str, env_file: str = ".env") -> str:
    """Return the file of a command whose only remark is the line for `.env`."""
    done = plait("docker", "override", *options)
    (task,) = done.err.splitlines()
    assert (done.code, task.partition("=")[0]) == (0, f"to do: add to {env_file}: COMPOSE_FILE")
    return done.out


def test_the_file_moves_bridges_and_names_all_that_stays(plait, write: Write) -> None:
    write(SHOP)
    done = plait("docker", "override")
    assert (done.code, done.out) == (
        0,
        """\
# Moves the Compose project myshop to Plait. After 'docker compose down':
#   docker compose -f compose.yaml -f compose.plait.yaml up -d
networks:
  back:
    driver: plait
    driver_opts: !override {com.docker.network.bridge.enable_icc: 'false', plait.network: myshop_back}
    ipam: {driver: plait}
  default:
    driver: plait
    driver_opts: {plait.network: myshop_default}
    ipam: {driver: plait}
services:
  web:
    dns: !override [169.254.169.253, 192.0.2.53]
""",
    )
    *remarks, refusal, _ = done.err.splitlines()
    assert [line.split("'")[1] for line in remarks] == ["lan", "proxy", "back"]
    assert refusal.startswith(
        "warning: network 'back' can't be moved: option com.docker.network.bridge.enable_icc"
    )


def test_the_remarks_name_a_refused_range_and_all_files(plait, write: Write) -> None:
    write(ONE)
    write("networks: {default: {ipam: {config: [{ip_range: 10.9.0.0/25}]}}}", "compose.override.yaml")
    refusal, task = plait("docker", "override").err.splitlines()
    assert "takes no ip_range" in refusal
    assert task.endswith(" COMPOSE_FILE=compose.yaml:compose.override.yaml:compose.plait.yaml")


def test_a_service_in_networks_of_ipv6_alone_gets_the_resolver_of_ipv6() -> None:
    services, networks = (
        {"web": Service(dns=("2001:db8::53",), networks={"a": None})},
        {"a": Network("a", enable_ipv4=False)},
    )
    assert "['fd70:6c61:6974:53::53', '2001:db8::53']" in dns_lines(Config("shop", services, networks))[-1]


def test_its_own_output_among_the_files_changes_nothing(plait, write: Write) -> None:
    write(SHOP.replace("com.docker.network.bridge.name: br-back, ", ""))
    first = plait("docker", "override").out
    write(first, "compose.override.yaml")
    assert plait("docker", "override").out.splitlines()[2:] == first.splitlines()[2:]


def test_a_name_that_the_files_give_plait_stays(plait, write: Write) -> None:
    write(ONE + "networks: {default: {driver: plait, driver_opts: {plait.network: shared}}}")
    assert "{plait.network: shared}" in printed(plait)


def test_the_printed_command_has_the_options_that_were_given(plait, write: Write) -> None:
    write(ONE, "a b.yaml")
    write("", "prod.env")
    options = ["--project-name", "live", "--env-file", "prod.env", "-f", "a b.yaml"]
    command = printed(plait, *options, env_file="prod.env").splitlines()[1]
    assert shlex.split(command[1:])[2:-4] == options


def test_a_project_is_read_from_standard_input(plait, write: Write, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"name: piped\n{ONE}".encode())))
    assert "{plait.network: piped_default}" in printed(plait, "-f", "-")


def test_too_much_on_standard_input_is_refused(refused, write: Write, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(piped := io.BytesIO(bytes(17 << 20))))
    refused("docker", "override", "-f", "-", says="standard input can't be read: it has more than")
    assert piped.read(1)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("services: {}", "no services"),
        ("services: [", "yaml"),
        ("services: {a: {image: lab, dns: '${DNS:?name a server}'}}", "name a server"),
        ("services: {a: {image: lab, networks: [b]}}", "undefined network b"),
        ("services: {a: {extends: {service: b, file: c.yaml}}}", "c.yaml"),
        ("services: {a: {image: lab, network_mode: host}}", "has no network to move"),
        (ONE + "networks: {default: {external: true}}", "has no network to move: network 'default' stays"),
        (ONE + "include: [other.yaml]", "other.yaml"),
    ],
)
def test_a_bad_file_gets_one_line(refused, write: Write, text: str, says: str) -> None:
    write(text)
    refused("docker", "override", says=says)


def test_missing_files_and_bad_names_get_one_line(refused, write: Write) -> None:
    refused("docker", "override", says="there is no compose.yaml in this folder or above it")
    refused("docker", "override", "-f", "none.yaml", says="none.yaml")
    write(ONE)
    refused("docker", "override", "--project-name", "A.b", says='invalid project name "A.b"')
    write('A="b', ".env")
    refused("docker", "override", says="unterminated quoted value")


def test_a_host_without_compose_is_refused(refused, write: Write, monkeypatch) -> None:
    write(ONE)
    monkeypatch.setenv("PATH", "")
    refused("docker", "override", says="install Compose 2.24.4")


@given(st.text(), st.text())
def test_different_networks_get_different_valid_names(one: str, other: str) -> None:
    names = [plait_name(prefix + each) for prefix in ("", "p" * 70) for each in (one, other)]
    assert all(map(checks.is_name, names))
    assert len(set(names)) == (2 if one == other else 4)
