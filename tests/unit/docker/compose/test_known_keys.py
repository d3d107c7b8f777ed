"""Plait's list of Compose's keys, against the schema in Compose's program and against a later model."""

import json
import mmap
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.compose import NEWEST, PROGRAM
from tests.unit.docker.compose.world import World, config_of

from plait.docker.compose.known_keys import KEYS, MOUNT_TYPES, PARTS, unknown_parts
from plait.model.checks import Invalid


def schema_of(program: Path) -> dict:
    with program.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
        title = content.find(b'"title": "Compose Specification"')
        assert title > 0, f"{program} has no schema"
        start = content.rfind(b"{", 0, title)
        return json.JSONDecoder().raw_decode(content[start : start + 2**20].decode(errors="replace"))[0]


def properties(schema: dict, node: dict) -> dict[str, dict]:
    """Return the keys of an object, or of the objects in a list or in a mapping of names."""
    inner = [*node.get("allOf", ()), *node.get("oneOf", ()), node.get("items")]
    inner += (value for pattern, value in node.get("patternProperties", {}).items() if pattern != "^x-")
    if "$ref" in node:
        section, name = node["$ref"].split("/")[1:]
        inner.append(schema[section][name])
    keys = {key: value for one in filter(None, inner) for key, value in properties(schema, one).items()}
    return keys | node.get("properties", {})


def unlisted(schema: dict, node: dict, kind: str, seen: set[str]) -> Iterator[str]:
    keys = properties(schema, node)
    assert keys, f"the schema has no keys for a {kind}"
    seen.add(kind)
    yield from (f"{kind}.{key}" for key in keys.keys() - KEYS[kind])
    if kind == "mount":
        yield from (f"mount.type {name}" for name in {*keys["type"].get("enum", ())} - MOUNT_TYPES)
    for key in keys.keys() & PARTS.get(kind, {}):
        yield from unlisted(schema, keys[key], PARTS[kind][key], seen)


@pytest.mark.parametrize("program", [PROGRAM, NEWEST], ids=["installed", "newest"])
def test_plait_lists_each_key_of_compose_s_schema(program):
    if not program.exists():
        pytest.skip(f"this checkout lacks {program}")
    schema, seen = schema_of(program), set()
    assert sorted(unlisted(schema, schema, "project", seen)) == [], "judge these in known_keys.py"
    assert seen == KEYS.keys() if "jobs" in schema["properties"] else seen >= {"service", "mount", "volume"}

    definitions = schema.get("$defs") or schema["definitions"]
    definitions["service"]["properties"]["sidecars"] = {}
    assert [*unlisted(schema, schema, "project", seen)] == ["service.sidecars"]


@pytest.mark.parametrize(
    ("part", "path"),
    [
        ({"functions": {"resize": {"image": "lab"}}}, "functions"),
        ({"services": {"a": {"sidecars": ["b"]}}}, "services.a.sidecars"),
        ({"services": {"a": {"post_stop": [{"command": ["sync"]}]}}}, "services.a.post_stop"),
        ({"services": {"a": {"caches": [{"source": "s", "target": "/t"}]}}}, "services.a.caches"),
        ({"services": {"a": {"scratch": "data:/scratch"}}}, "services.a.scratch"),
        ({"services": {"a": {"pre_stop": [{"image": "lab"}]}}}, "services.a.pre_stop[0].image"),
        (
            {"services": {"a": {"pre_start": [{"extra_mounts": ["x"]}]}}},
            "services.a.pre_start[0].extra_mounts",
        ),
        ({"services": {"a": {"volumes": [{"type": "overlay"}]}}}, "services.a.volumes[0].type: overlay"),
        ({"jobs": {"a": {"triggers": {"on_up": True}}}}, "jobs.a.triggers.on_up"),
    ],
)
def test_an_unknown_part_is_reported_if_it_may_start_a_container_or_mount_something(part, path):
    assert unknown_parts({"volumes": {"data": {"name": "data"}}, **part}) == [path]


def test_unknown_settings_and_extensions_are_harmless():
    container = {"image": "lab", "volumes": ["./a:/a"]}
    service = {
        "x-sidecar": container,
        "time_zone": "Europe/Paris",
        "proxy": "http://proxy:3128/",
        "io_limits": {"weight": 5, "x-image": "lab"},
        "keep_volumes": True,
        "image_pull_timeout": "5m",
        "environment": {"image": "lab"},
        "develop": {"watch": [{"path": "/a", "target": "/a", "exec": {"command": ["make"]}}]},
        "volumes": [{"type": "volume", "source": "data", "target": "/a", "quota": "1g"}],
    }
    volumes = {"data": {"name": "data", "x-disposable": True}}
    assert (
        unknown_parts({"x-job": container, "title": "Shop", "services": {"a": service}, "volumes": volumes})
        == []
    )


def test_a_move_refuses_an_unknown_part_but_a_move_back_works():
    h1, *_ = World(config_of(web={})).hosts.values()
    h1.move()
    h1.world.config = config_of(web={"sidecars": [{"image": "lab"}]})
    with pytest.raises(Invalid, match=r"Plait does not know services\.web\.sidecars, which may start"):
        h1.plan()
    assert h1.plan_undo().failure is None
