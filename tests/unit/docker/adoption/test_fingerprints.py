"""The agent notices each edit of a network's text and no other, and only Compose says what it means."""

import os
import random
from pathlib import Path

import pytest
from msgspec.structs import replace

from plait.docker.adoption.changes import described
from plait.docker.adoption.fingerprints import ProjectFiles
from plait.docker.adoption.records import ProjectSource
from plait.model.engines.docker import NetworkDefinition

SOURCE = ProjectSource(project="shop", folder="/", files=("/compose.yaml",), unused_overrides=())
WHOLE = """include: [{path: db/db.yaml}]
services: {web: {image: "web:${TAG}", networks: [back]}}
x-closed: &closed {internal: true}
networks:
  front: {attachable: true}
  back:
    <<: *closed
    ipam: {config: [{subnet: "${NET}.0/24"}]} # Ours.
"""
PROJECT = {
    "compose.yaml": WHOLE,
    ".env": "TAG=v1\nSITE=9\nexport NET=10.${SITE}.8\n",
    "db/db.yaml": "networks: {back: {enable_ipv6: $V6}}",
    "db/.env": "V6=false",
}


def written(root: Path, texts: dict[str, str], source=SOURCE) -> ProjectFiles:
    for name, text in texts.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
    return ProjectFiles(root, source)


@pytest.mark.parametrize(
    ("old", "new", "is_change"),
    [
        ("v1", "v2", False),
        ('"web:', '"nginx:', False),
        ("# Ours.", "", False),
        ("\n", "\r\n", False),
        ("attachable", "internal", False),
        ("internal: true", "internal: false", True),
        ("SITE=9", "SITE=7", True),
        ("V6=false", "V6=true", True),
        ("enable_ipv6", "enable_ipv4", True),
        ("ipam:", "ipam: !override", True),
    ],
)
def test_only_the_networks_text_and_its_variables_count(tmp_path, old, new, is_change):
    before = written(tmp_path, PROJECT)
    after = written(tmp_path, {name: text.replace(old, new) for name, text in PROJECT.items()})
    assert (after.failure, after.gap, after.shell_variables("back")) == ("", "", [])
    assert (before.fingerprint("back") != after.fingerprint("back")) == is_change


def test_an_override_file_counts_unless_the_deployment_has_left_it_out(tmp_path):
    before, override = written(tmp_path, PROJECT), {"compose.override.yaml": "networks: !reset {}"}
    assert written(tmp_path, override).fingerprint("back") != before.fingerprint("back")
    unused = replace(SOURCE, unused_overrides=tuple(override))
    assert written(tmp_path, override, unused).fingerprint("back") == before.fingerprint("back")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("secret: [", "line 1 of"),
        ("include: [compose.yaml]", "more than 200 files"),
        ("include: [pipe, loop, $secret]", "an included file is missing"),
    ],
)
def test_unread_files_have_a_reason_that_quotes_none(tmp_path, text, reason):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "loop").symlink_to("loop")
    files = written(tmp_path, {"compose.yaml": text})
    assert reason in files.failure + files.gap
    assert "secret" not in files.failure + files.gap


def test_variables_are_not_expanded_and_aliases_need_no_recursion(tmp_path):
    env = "A=xx\n" + 18 * "A=$A$A\n" + "".join(f"B{n}=${{A}}x\n" for n in range(1000))
    aliases = "x0: &a0 $B1$C\n" + "".join(f"x{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(1100))
    files = written(
        tmp_path, {".env": env + 99 * "A=$A$A\n", "compose.yaml": aliases + "networks: {b: {x: *a1100}}"}
    )
    assert (files.failure, files.shell_variables("b")) == ("", ["C"])


@pytest.mark.parametrize("target", ["/real.yaml", "../real.yaml"])
def test_a_link_stays_in_its_root(tmp_path, target):
    (tmp_path / "real.yaml").write_text("networks: {back: }")
    written(tmp_path / "root", {"real.yaml": "networks: {back: {internal: $INSIDE}}"})
    (tmp_path / "root/compose.yaml").symlink_to(target)
    files = written(tmp_path / "root", {})
    assert (files.shell_variables("back"), files.is_outdated()) == (["INSIDE"], False)
    (tmp_path / "root/.env").touch()
    assert files.is_outdated()


@pytest.mark.parametrize("seed", range(3))
def test_damaged_files_give_the_same_fingerprint_at_each_reading(tmp_path, seed):
    chance, seen = random.Random(seed), set()
    for _ in range(40):
        words = WHOLE.split(" ")
        words[chance.randrange(len(words))] = chance.choice(("[]", "{}", "~", "7", "a:", "", "${", "[[a]],"))
        first = written(tmp_path, PROJECT | {"compose.yaml": " ".join(words)}).fingerprint("back")
        assert first == written(tmp_path, {}).fingerprint("back")
        seen.add(first)
    assert len(seen) > 1


@pytest.mark.parametrize(
    "closed",
    [
        {"is_internal": True},
        {"has_ipv4": False},
        {"options": {"plait.groups": "db"}},
        {"options": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}},
    ],
)
def test_a_difference_says_whether_it_opens_something(closed):
    plain, closed = NetworkDefinition(name="a"), NetworkDefinition(name="a", **closed)
    assert ["OPEN" in line for line in (*described(closed, plain), *described(plain, closed))] == [
        True,
        False,
    ]
