"""A Traefik's version and constraints. `tests/lab/traefik` compares their effect with its Docker provider."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

from plait.docker.traefik import settings
from plait.docker.traefik.constraints import Constraints
from plait.model.checks import Invalid
from plait.model.engines.traefik import version_in

ENDPOINT = "--providers.http.endpoint=http://127.0.0.1:8099"
YAML = "providers:\n  http: {endpoint: a}\n  Docker:\n    constraints: Label(`file`,`a`)"
TOML = "[providers]\nhttp.endpoint = 'a'\ndocker.constraints = 'Label(`file`,`a`)'"
ENVIRONMENT = "TRAEFIK_PROVIDERS_HTTP_ENDPOINT=a\0TRAEFIK_PROVIDERS_DOCKER_CONSTRAINTS=Label(`env`,`a`)\0"
FLAGS = f"traefik\0{ENDPOINT}\0-providers.Docker.constraints\0Label(`flag`,`a`)\0"


def traefik_process(processes: Path, files: dict[str, str] | None = None) -> Path:
    """Write a process's folder, as /proc has it."""
    usual = {
        "ns/net": "",
        "comm": "traefik\n",
        "cmdline": f"traefik\0{ENDPOINT}\0",
        "environ": "",
        "root/a": "",
    }
    for name, text in (usual | (files or {})).items():
        (processes / "7" / name).parent.mkdir(parents=True, exist_ok=True)
        (processes / "7" / name).write_text(text)
    (processes / "7/cwd").symlink_to("/app")
    return processes / "7"


@pytest.fixture
def read(monkeypatch, tmp_path):
    monkeypatch.setattr(settings, "PROCESSES", tmp_path)
    return lambda files: settings.read(traefik_process(tmp_path, files) / "ns/net")


@pytest.mark.parametrize(
    ("files", "source"),
    [
        ({"cmdline": "traefik\0", "environ": ENVIRONMENT}, "env"),
        ({"cmdline": FLAGS, "environ": ENVIRONMENT}, "flag"),
        ({"cmdline": FLAGS, "comm": "renamed"}, "flag"),
        ({"cmdline": FLAGS, "root/etc/traefik/traefik.yml": YAML}, "file"),
        ({"root/app/traefik.toml": TOML}, "file"),
        ({"environ": "HOME=/root\0", "root/root/.config/traefik.yaml": YAML}, "file"),
        ({"cmdline": "traefik\0--configFile=own.yml\0", "root/app/own.yml": YAML}, "file"),
    ],
)
def test_constraints_come_from_the_source_that_traefik_takes(read, files, source):
    assert read(files).constraints.names == {source}


@pytest.mark.parametrize(
    "files", [{"cmdline": "traefik\0--configFile=/gone.yml\0"}, {"root/traefik.toml": "["}]
)
def test_unread_settings_are_not_taken_for_harmless(read, files):
    with pytest.raises(Invalid, match="may have constraints"):
        read(files)


@pytest.mark.parametrize(
    ("given", "image", "label", "version"),
    [
        ("", "traefik:latest", "v3.3.3", (3, 3, 3)),
        ("", "docker.io/library/traefik:v2.11@sha256:0", "v2.11.40", (2, 11, 40)),
        ("", "traefik:2.11", "v3.3.3", (2, 11, 0)),
        ("v3.1", "traefik:2.11", "", (3, 1, 0)),
        ("", "own/edge:9.0", "", None),
    ],
)
def test_the_version_is_the_least_that_a_container_may_run(given, image, label, version):
    labels = {"org.opencontainers.image.title": "Traefik", "org.opencontainers.image.version": label}
    assert version_in(given, image, labels) == version


@pytest.mark.parametrize(
    "regex", ["[[:alpha:]]", "(?!a)", r"(a)\1", r"\pL", "a{,2}", "a*+", "(a+-?)+$", "(", "ä", r"a\Z"]
)
def test_a_regular_expression_that_go_reads_differently_is_refused(regex):
    with pytest.raises(Invalid, match="can't apply"):
        Constraints(f"LabelRegex(`a`, `{regex}`)")


def test_a_value_that_go_matches_differently_is_not_judged():
    with pytest.raises(Invalid, match="one short line"):
        Constraints("LabelRegex(`zone`, `^public$`)").admit({"zone": "public\n"})
    with pytest.raises(Invalid, match="one short line"):
        Constraints("LabelRegex(`zone`, `a*a*a*b`)").admit({"zone": "a" * 200})


@pytest.mark.parametrize("seed", range(3))
def test_random_expressions_have_gos_precedence_or_are_refused(seed):
    in_python = {
        "Label(`a`, `1`)": "True",
        'LabelRegex("b", "\\\\d")': "False",
        "!": "not",
        "&&": "and",
        "||": "or",
    }
    chance, read = random.Random(seed), 0
    for _ in range(2000):
        words = chance.choices([*in_python, "(", ")"], (3, 3, 1, 2, 2, 1, 1), k=chance.randint(1, 7))
        with suppress(Invalid):
            is_admitted = Constraints(" ".join(words)).admit({"a": "1"})
            assert is_admitted is eval(" ".join(in_python.get(word, word) for word in words)), words
            read += 1
    assert read > 100
