"""`plait docker override`: the file that it prints, and one line for each bad input."""

import io
import shlex
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized

from plait.docker.compose.files import ComposeSources, interpolated, with_env_file
from plait.docker.compose.override import override_of, plait_name
from plait.docker.compose.project import read
from plait.model import checks
from plait.model.checks import Invalid

SHOP = """\
x-usual: &usual
  image: lab
  dns: ["${DNS:-192.0.2.53}"]
services:
  web: {<<: *usual, networks: [default, back, proxy]}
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
    for name in ("COMPOSE_FILE", "COMPOSE_PROJECT_NAME", "DNS"):
        monkeypatch.delenv(name, raising=False)
    return lambda text, name="compose.yaml": Path(name).write_text(text)


def printed(plait, *options: str) -> str:
    """Return the file of a command whose only remark is the line for `.env`."""
    done = plait("docker", "override", *options)
    (task,) = done.err.splitlines()
    assert (done.code, task.partition("=")[0]) == (0, "to do: add to .env: COMPOSE_FILE")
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
  default:
    driver: plait
    driver_opts: {plait.network: myshop_default}
    ipam: {driver: plait}
  back:
    driver: plait
    driver_opts: !override {com.docker.network.bridge.enable_icc: "false", plait.network: myshop_back}
    ipam: {driver: plait}
services:
  web:
    dns: !override [169.254.169.253, "${DNS:-192.0.2.53}"]
""",
    )
    *remarks, refusal, _ = done.err.splitlines()
    assert [line.split("'")[1] for line in remarks] == ["proxy", "lan", "back"]
    assert refusal.startswith(
        "warning: network 'back' can't be moved: option com.docker.network.bridge.enable_icc"
    )


def test_the_remarks_name_a_refused_range_and_all_files(plait, write: Write) -> None:
    write(ONE)
    write("networks: {default: {ipam: {config: [{ip_range: 10.9.0.0/25}]}}}", "compose.override.yaml")
    refusal, task = plait("docker", "override").err.splitlines()
    assert "takes no ip_range" in refusal
    assert task.endswith(" COMPOSE_FILE=compose.yaml:compose.override.yaml:compose.plait.yaml")


def test_a_service_in_networks_of_ipv6_alone_gets_the_resolver_of_ipv6(plait, write: Write) -> None:
    write("{services: {web: {dns: '2001:db8::53'}}, networks: {default: {enable_ipv4: false}}}")
    assert '["fd70:6c61:6974:53::53", "2001:db8::53"]' in plait("docker", "override").out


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
    command = printed(plait, *options).splitlines()[1]
    assert shlex.split(command[1:])[2:-4] == options


def test_a_project_is_read_from_standard_input(plait, write: Write, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"name: piped\n{ONE}".encode())))
    assert "{plait.network: piped_default}" in printed(plait, "-f", "-")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "there are no services"),
        ("- a", "compose.yaml:1: this is a text or a list"),
        ("services: [", "compose.yaml:1: "),
        ("services:\n\ta: {}", "compose.yaml:2: the line is indented by a tab"),
        ("services: [a]", "services: this is a text or a list"),
        ("services: {a: b}", "services.a: this is a text or a list"),
        ("services: {a: *b}", "alias *b has no anchor"),
        ("services: {a: !python {}}", "tag '!python' has no meaning"),
        ("services:\n a:\n  dns: {b: c}", "compose.yaml:3: services.a.dns: this is a list or a mapping"),
        ("services: {a: {dns: '${A:-'}}", "lacks a closing brace"),
        ("services: {a: {dns: '${}'}}", "names no variable"),
        ("services: {a: {dns: '${DNS:?name a server}'}}", "variable DNS is required: name a server"),
        ("services: {a: {networks: b}}", "services.a.networks: this is a text or a list"),
        ("services: {a: {networks: [b]}}", "network 'b', which no file declares"),
        ("services: {a: {extends: a}}", "in a circle"),
        ("services: {a: {extends: b}}", "has no service 'b'"),
        ("services: {a: {extends: {service: b, file: c.yaml}}}", "c.yaml can't be read"),
        ("services: {a: {network_mode: host}}", "has no network to move"),
        (ONE + "networks: {default: {external: true}}", "has no network to move: network 'default' stays"),
        (ONE + "networks: {b: {external: perhaps}}", "'perhaps' is neither true nor false"),
        (ONE + "networks: {b: {ipam: plait}}", "networks.b.ipam: this is a text or a list"),
        (ONE + "include: [other.yaml]", "config | plait docker override -f -"),
    ],
)
def test_a_bad_file_gets_one_line(refused, write: Write, text: str, says: str) -> None:
    write(text)
    refused("docker", "override", says=says)


def test_missing_files_and_bad_names_get_one_line(refused, write: Write) -> None:
    refused("docker", "override", says="there is no compose.yaml in this folder or above it")
    refused("docker", "override", "-f", "none.yaml", says="none.yaml can't be read")
    write(ONE)
    refused("docker", "override", "--project-name", "A.b", says="project name 'A.b' is not Compose's")
    write('A="b', ".env")
    refused("docker", "override", says=".env:1: the line sets no variable")


@given(st.text(), st.text())
def test_different_networks_get_different_valid_names(one: str, other: str) -> None:
    names = [plait_name(prefix + each) for prefix in ("", "p" * 70) for each in (one, other)]
    assert all(map(checks.is_name, names))
    assert len(set(names)) == (2 if one == other else 4)


_PIECES = ("$", "{", "}", "A", "B", ":", "-", "+", "?", "=", "\n", "'", '"', "\\", " ", "#", "${A")


@given(st.lists(st.sampled_from(_PIECES), max_size=16).map("".join))
def test_any_text_with_variables_is_read_or_refused(text: str) -> None:
    for reading in (
        lambda: interpolated(text, {"A": "a"}),
        lambda: with_env_file(".env", text, {}, fixed=()),
    ):
        with suppress(Invalid):
            reading()


_WORDS = st.sampled_from(
    [
        *("services", "networks", "name", "dns", "extends", "service", "file", "network_mode", "external"),
        *("ipam", "driver", "driver_opts", "a", "default", "null", "true", "'$'", "'${A}'", '"\\0"', "<<"),
    ]
)
_TAGS = st.sampled_from(["", "", "", "!reset ", "!override "])
_TREES = st.recursive(
    _WORDS,
    lambda below: st.builds(
        str.__add__,
        _TAGS,
        st.lists(below, max_size=2).map(lambda items: f"[{', '.join(items)}]")
        | st.dictionaries(_WORDS, below, max_size=4).map(
            lambda fields: f"{{{', '.join(f'{key}: {value}' for key, value in fields.items())}}}"
        ),
    ),
    max_leaves=12,
)


@settings(
    max_examples=sized(200), suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)
@given(st.lists(st.tuples(_TREES, _TREES), min_size=1, max_size=2))
@pytest.mark.ci
def test_any_tree_is_moved_or_refused(write: Write, documents: list[tuple[str, str]]) -> None:
    write("---\n".join(f"services: {{a: {a}}}\nnetworks: {{a: {b}}}\n" for a, b in documents))
    with suppress(Invalid):
        assert override_of(read(ComposeSources((Path("compose.yaml"),), Path("p"), {}))).lines
