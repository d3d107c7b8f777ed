"""The agent reads a network from a project's files as Compose does, or says that it can't."""

import json
import os
import random
import subprocess
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from plait.docker.adoption.changes import unapplied
from plait.docker.adoption.project_files import ProjectFiles, Unreadable
from plait.docker.adoption.records import Adoption, ProjectSource
from plait.docker.compose.client import Network
from plait.lab.engine import COMPOSE
from plait.model.docker import NetworkDefinition

SOURCE = ProjectSource(project="shop", folder="/", files=("/compose.yaml",))
SERVICES = "services: {web: {image: web, networks: [back]}}\n"
WHOLE = """
x-closed: &closed {internal: true}
networks:
  back:
    <<: *closed
    enable_ipv6: ${V6:-false}
    driver_opts: {com.docker.network.driver.mtu: 1400}
    labels: {a: true, b: "$$HOME", c: }
    ipam: {config: [{subnet: "${NET}.0/24", aux_addresses: {nas: "${NET}.9"}}]}
"""
ENV = "V6=true\nNET=10.9.8\n"


def written(root: Path, texts: dict[str, str]) -> ProjectFiles:
    for name, text in texts.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
    return ProjectFiles(root, SOURCE)


@pytest.mark.ci
@pytest.mark.skipif(not COMPOSE.exists(), reason="Compose is missing: make setup")
@pytest.mark.parametrize(
    "texts",
    [
        {"compose.yaml": "networks: {back: }"},
        {"compose.yaml": "networks: {back: {labels: [a=1, b], x-note: '${UNSET}'}}"},
        {"compose.yaml": WHOLE, ".env": ENV},
        {"compose.yaml": WHOLE, ".env": ENV, "compose.override.yaml": "networks: {back: {ipam: !reset {}}}"},
        {"compose.yaml": "include: [db/db.yaml]", "db/db.yaml": WHOLE, "db/.env": ENV, ".env": "V6=false"},
        {"compose.yaml": "include: [{path: [db.yaml], env_file: e}]", "db.yaml": WHOLE, "e": ENV},
    ],
)
def test_a_network_is_as_compose_shows_it(tmp_path, texts):
    files = written(tmp_path, texts | {"compose.yaml": SERVICES + texts["compose.yaml"]})
    shown = subprocess.check_output([COMPOSE, "-p", "shop", "config", "--format=json"], cwd=tmp_path)
    judged = json.loads(shown.replace(b"$$", b"$"))["networks"]["back"]
    assert files.network("back", "shop_back") == msgspec.convert(judged, Network)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (WHOLE, "no env file sets the variable"),
        ("secret: [", "has a mistake in line"),
        ("networks: {back: {internal: secret}}", "have a mistake"),
        ("include: [compose.yaml]", "more than 200 files"),
        ("include: [pipe]", "no regular file"),
        ("include: [loop]", "symbolic links"),
    ],
)
def test_an_unknown_definition_has_a_reason_that_quotes_no_file(tmp_path, text, reason):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(Unreadable, match=reason) as raised:
        written(tmp_path, {"compose.yaml": text}).network("back", "shop_back")
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("text", ["networks: {front: }", "networks: {back: {name: other, internal: true}}"])
def test_a_removed_or_renamed_network_has_no_definition(tmp_path, text):
    assert written(tmp_path, {"compose.yaml": text}).network("back", "shop_back") is None


@pytest.mark.parametrize("target", ["/real.yaml", "../real.yaml"])
def test_a_link_stays_in_its_root(tmp_path, target):
    (tmp_path / "real.yaml").write_text("networks: {back: }")
    files = written(tmp_path / "root", {"real.yaml": "networks: {back: {internal: true}}"})
    (tmp_path / "root/compose.yaml").symlink_to(target)
    assert files.network("back", "shop_back").internal
    assert not files.is_outdated()
    (tmp_path / "root/.env").touch()
    assert files.is_outdated()


@pytest.mark.parametrize("seed", range(3))
def test_damaged_files_give_a_definition_or_a_reason(tmp_path, seed):
    chance, whole, read = random.Random(seed), f"include: [{{path: db.yaml}}]{WHOLE}".split(" "), 0
    for _ in range(60):
        words = list(whole)
        words[chance.randrange(len(words))] = chance.choice(("[]", "{}", "~", "7", "a:", "", "${", "[[a]],"))
        files = written(tmp_path, {"compose.yaml": " ".join(words), ".env": ENV, "db.yaml": ""})
        with suppress(Unreadable):
            if network := files.network("back", "shop_back"):
                read += network.definition("shop", "back").name == "shop_back"
    assert read


@pytest.mark.parametrize(
    ("has", "files", "named"),
    [
        ({"labels": {"a": "true", "b": "1"}}, {"labels": {"a": "True", "b": "1.0"}}, ""),
        ({"is_attachable": True, "options": {"com.docker.network.driver.mtu": "1400"}}, {}, ""),
        ({"labels": {"a": "1"}}, {"labels": {"a": "2"}}, "label a"),
        ({}, {"driver": "macvlan"}, "driver 'macvlan'"),
    ],
)
def test_spellings_and_the_daemons_defaults_are_no_change(has, files, named):
    bridge = NetworkDefinition(name="back", **has)
    assert unapplied(Adoption(bridge=bridge, wanted=bridge), NetworkDefinition(name="back", **files)) == named
