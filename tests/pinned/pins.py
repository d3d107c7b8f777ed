"""Everything that users, switches and other versions see of Plait, as texts.

A pin yields named texts. `digests/PIN.txt` has a line for each of them: the text's digest, and its name.
"""

import hashlib
import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import msgspec
from docgen.commands import commands
from tests.api.client import Client, serving
from tests.api.tour import BUILD, REMOVE, USE, Step, provide
from tests.pinned.views import views
from tests.pinned.world import World
from tests.releases.answers import READING

from plait.agent.state_cache import is_own, to_disk
from plait.agent.state_cache_journal import encode
from plait.apps.catalogue import APP_NAMES
from plait.cli.main import cli
from plait.compile import app_of, compile_all
from plait.model.view.kinds import view_kinds
from plait.model.view.records import Change

Texts = Iterator[tuple[str, str]]
DIGESTS = Path(__file__).parent / "digests"

QUESTIONS = (
    *READING,
    "port list --all-projects",
    "port show web-2",
    "port show nobody",
    "floating show nobody",
    "network show outside",
    "router show branch",
    "mirror show collect",
    "why web-2 db-1 --port 443",
    "why desk 198.51.100.7",
    "why web-1 shop --port 80",
    "trace web-1 web-2 --icmp",
    "trace web-2 db-1 --tcp 443",
    "events",
    "export",
)
_NEED_AN_AGENT = ("trace --live", "observe", "traffic")
_COUNTED_IDS = Path(__file__).parent / "counted_ids"
_ONLY_METERS = {"meters of the border", "floating qos", "router qos", "meters of logs"}
_RANDOM = re.compile(r"\b(?:[0-9a-f]{8}){1,2}\b|\b02(?::[0-9a-f]{2}){5}\b")
"""Ids, and the MACs that follow from them: they depend on how many were drawn before."""


def helps(world: World) -> Texts:
    for _, command in (("", cli), *commands("", cli)):
        # click keeps the option from a command's first context, which in another test may have lacked -h.
        vars(command)["_help_option"] = None
    yield "plait --help-all", world.run("--help-all")
    for path in ("", *(path for path, _ in commands("", cli))):
        yield f"plait {path}", world.run(f"{path} --help")


def schema(world: World) -> Texts:
    yield "plait schema", world.run("schema")


def printed(world: World) -> Texts:
    yield from world.transcript.items()
    for line in QUESTIONS:
        for output in ("table", "json", "wide", "name") if " list" in line else ("table", "json"):
            yield f"{line} -o {output}", world.run(f"{line} -o {output}")


def store(world: World) -> Texts:
    folders: dict[str, str] = {}
    for key, item in sorted(world.in_store(lambda store: store.snapshot("")).items.items()):
        folder = "/".join(key.split("/")[:3])
        folders[folder] = f"{folders.get(folder, '')}{key} {item.value.decode()}\n"
    yield from folders.items()


def state_cache(world: World) -> Texts:
    kinds: dict[str, str] = {}
    for _, view in views(world):
        for kind in view_kinds():
            changes = [Change(kind, id, view.get(kind, id)) for id in sorted(view.ids(kind))]
            for key, value in to_disk(changes):
                name = key.partition("/")[0]
                kinds[name] = f"{kinds.get(name, '')}{key} is_own={is_own(key)} {value.decode()}\n"
    yield from sorted(kinds.items())
    yield "the journal's frames", encode([("port/1", b"{}"), ("port/2", None)]).hex()


def flows(world: World) -> Texts:
    apps = dict.fromkeys(APP_NAMES, "")
    for name, view in views(world):
        compiled = compile_all(view)
        for key, entry in sorted(compiled.flows.items()):
            apps[app_of(entry.cookie)] += (
                f"{name}: {entry.owner.kind} {entry.owner.id} cookie={entry.cookie:x} "
                f"match={key.hex()} instructions={entry.instructions.hex()}\n"
            )
        others = (
            *(each.group for each in compiled.groups.values()),
            *(each.meter for each in compiled.meters.values()),
        )
        yield (
            f"groups and meters of {name}",
            "\n".join(sorted(str(msgspec.structs.astuple(each)) for each in others)),
        )
    idle = {APP_NAMES[number] for number, text in apps.items() if not text}
    assert idle == _ONLY_METERS, f"add a view in which these apps produce flows: {idle - _ONLY_METERS}"
    yield from ((f"app {number}, {APP_NAMES[number]}", text) for number, text in sorted(apps.items()))


def rest(world: World) -> Texts:
    """OpenAPI, and the answers to a member who creates, changes, reads and deletes every kind of object."""
    folder = world.folder / "api"
    folder.mkdir()
    path = os.pathsep.join(filter(None, (str(_COUNTED_IDS), os.environ.get("PYTHONPATH"))))
    with patch.dict(os.environ, PYTHONPATH=path), serving(folder) as served:
        described = served.stranger().ok("GET", "/openapi.json")
        paths, schemas = described.pop("paths"), described["components"].pop("schemas")
        for name, part in {"": described, **paths, **schemas}.items():
            yield f"openapi {name}", json.dumps(part, indent=1)
        admin, member = served.client("admin"), served.client("member", "tour")
        provide(admin)
        for number, step in enumerate((*BUILD, *USE, *REMOVE)):
            if step.command not in _NEED_AN_AGENT:
                yield f"{number} {step.command} {step.names}", _answer(step, member)


def _answer(step: Step, client: Client) -> str:
    response = step.send(client)
    headers = sorted(response.headers.keys() & {"etag", "location"})
    text = f"{response.status_code} {response.headers['content-type']} {headers}\n{response.text}"
    return _RANDOM.sub("RANDOM", text).replace(",", ",\n")


PINS: dict[str, Callable[[World], Texts]] = {
    each.__name__: each for each in (helps, schema, printed, store, state_cache, flows, rest)
}


def digests(texts: Texts) -> str:
    """Return the content of a pin's file."""
    return "".join(
        f"{hashlib.sha256(text.encode()).hexdigest()[:10]} {name.strip()}\n" for name, text in texts
    )
