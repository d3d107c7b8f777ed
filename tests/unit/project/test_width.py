"""Every command and REST route that reads, at two sizes of a cluster: work follows the question.

The commands and routes come from the product. One that is new is run, or must be listed with its reason.
"""

import asyncio
import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import urlencode

import click
import pytest
from docgen.commands import commands
from tests.support.stores import FaultyStore
from tests.support.wide_cluster import bring_up, command, commands_on, wide_cluster

from plait.api.access import tokens
from plait.api.access.audit import AuditLog
from plait.api.access.tokens import Caller, Role
from plait.api.app import Api
from plait.api.http import OWNER
from plait.api.resources import RESOURCES, ROOT
from plait.cli.main import cli
from plait.cli.remote.terminal import RemoteTerminal
from plait.cli.session import Session
from plait.features.https.states import overviews
from plait.store.api import Store
from plait.store.view_loader import RecordDecoder

pytestmark = pytest.mark.ci

SMALL, LARGE = 2, 10
"""Applications. A request for each would add 8."""
MORE_REQUESTS = 4
"""A request has room for 120 keys, so a few more are needed."""
READS_OF_RECORD = 3
"""How often one answer may read a record of the large cluster, if it reads more of them than in the small."""

NAMES = {
    **dict.fromkeys(("port", "target", "source"), "a0-s0-1"),
    "device": "a0-laptop",
    "route": "a0.example.com",
    "host": "h0",
    "project": "default",
    "port libvirt": "a0-tap",
    "metadata show": "a0-tap",
}
"""The values of arguments, by their name or their command. All others are `a0`."""
FILE = {"groups": {"new": {"rules": [{"protocol": "tcp", "port": 81}]}}}
FIELDS = {
    "why": {"from": "a0-s0-1", "to": "a0-s1-1", "port": 80},
    "trace": {"from": "a0-s0-1", "to": "a0-s1-1"},
    "observe": {"endpoint": "a0-s0-1", "for": "1ms"},
    "traffic": {"for": "1ms"},
    "suggest": {"drops": True},
    "diff": {"files": [FILE]},
    "flows": {"from_store": "true", "host": "h0"},
    "/logs": {"name": "a0"},
}
LINES = {
    "why": ("a0-s0-1 a0-s1-1 --port 80", "a0/s0 a0 --port 80"),
    "trace": ("a0-s0-1 a0-s1-1 --tcp 80",),
    "observe": ("--endpoint a0-s0-1 --for 1ms",),
    "traffic": ("--for 1ms",),
    "suggest": ("--drops",),
    "diff": ("-f {folder}/file.json", "-f {folder}/other-rules.yaml --prune", "-f {folder}/cluster.json"),
    "flows": ("--from-store --host h0",),
    "logs": ("a0",),
    "store dump": ("{folder}/dump",),
    "notify show": ("",),
}
"""The arguments of commands that need more than `NAMES`, or that have no resource."""
NOT_RUN = {
    "they change something": """port plug, port unplug, proxy configure, proxy remove, proxy setup,
        cluster demote, cluster init, cluster join, cluster leave, cluster promote, cluster recover,
        cluster renew, cluster replace-authority, cluster set-address, cluster token, cluster uninstall,
        cluster update-units, cluster firewall, host add, store copy, store load, store reopen, notify set,
        notify test, notify unset, cni install, controller init, docker adopt, docker deploy, docker move,
        docker setup, docker swarm, podman forget, podman install""",
    "they read no store": """validate, schema, store schema, metrics, config show, completion, cni config,
        cluster etcdctl, cluster etcd-versions, lab, /session, /openapi.json""",
    "they examine this machine, or need its Docker": "doctor, bundle, docker mounts, docker override",
    "they don't end": "agent, cluster serve, docker plugin, docker relay, forward, /forward, /events",
}
NEED_AN_AGENT = ("bgp neighbors", "bgp routes", "gossip members", "gossip keys", "logs", "/logs")
"""These fail here, after they have read the store."""


class Cost(NamedTuple):
    requests: int
    reads: Counter[str]
    """By key."""


class Metered(FaultyStore):
    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.requests, self.reads = 0, Counter[str]()

    async def snapshot(self, prefix):
        return (await self.snapshots([prefix]))[0]

    async def snapshots(self, prefixes):
        return self._count(await self._store.snapshots(prefixes))

    async def first(self, prefix, count):
        return self._count([await self._store.first(prefix, count)])[0]

    async def get(self, keys):
        return self._count([await self._store.get(keys)])[0]

    def _count(self, snapshots):
        self.requests += 1
        for snapshot in snapshots:
            self.reads.update(snapshot.items.keys())
        return snapshots

    def take(self) -> Cost:
        cost = Cost(self.requests, self.reads)
        self.requests, self.reads = 0, Counter()
        return cost


def is_run(name: str) -> bool:
    listed = {one.strip() for names in NOT_RUN.values() for one in names.split(",")}
    return listed.isdisjoint((name, name.partition(" ")[0]))


def value_of(argument: str, path: str) -> str:
    return NAMES.get(argument if argument == "project" or path not in NAMES else path, "a0")


def command_lines() -> Iterator[tuple[str, str]]:
    """Yield each command that reads, with its arguments."""
    served = {resource.operation.path for resource in RESOURCES}
    for path, declared in commands("", cli):
        if isinstance(declared, click.Group) or not is_run(path):
            continue
        reading = [one for one in RESOURCES if one.operation.path == path and one.is_safe]
        assert path in served or path in LINES, f"add 'plait {path}' to LINES, or to NOT_RUN"
        for arguments in LINES.get(path, ()):
            yield path, arguments
        for resource in () if path in LINES else reading:
            names = [value_of(name, path) for name in re.findall(r"\{(\w+)", resource.path)]
            yield path, " ".join((*resource.fixed, *names[resource.is_of_project :]))
        if reading and any(option.name == "all_projects" for option in declared.params):
            yield path, "--all-projects"


def requests(app) -> Iterator[tuple[str, str, str]]:
    """Yield the name, method and path of each route that reads."""
    by_path = {ROOT + one.path: one for one in RESOURCES if one.is_safe}
    others = {ROOT + one.path for one in RESOURCES} | {f"{ROOT}/commands"}
    for route in app.routes:
        if resource := by_path.get(path := route.path):
            for placeholder, name in re.findall(r"(\{(\w+).*?\})", path):
                path = path.replace(placeholder, value_of(name, resource.command))
            yield resource.command, resource.method, path
        elif path.startswith(ROOT) and path not in others and is_run(path.removeprefix(ROOT)):
            yield path.removeprefix(ROOT), "GET", path


async def answer(app, method: str, path: str, fields: dict, token: str | None) -> tuple[int, bytes]:
    received, sent = asyncio.Queue(), []
    received.put_nowait({"type": "http.request", "body": json.dumps(fields).encode() * (method == "POST")})
    headers = [(b"content-type", b"application/json")] * (method == "POST")
    headers += [(b"authorization", f"Bearer {token}".encode())] if token else []

    async def send(message):
        sent.append(message)

    query = urlencode(fields if method == "GET" else {}).encode()
    scope = {"type": "http", "method": method, "path": path, "query_string": query, "headers": headers}
    await app(scope, received.get, send)
    return sent[0]["status"], b"".join(message.get("body", b"") for message in sent[1:])


async def costs_by_rest(store: Metered, folder: Path) -> dict[str, Cost]:
    api = Api(Session(), RemoteTerminal, store, AuditLog(folder / "audit.log"), rate=10_000)
    _, member = await tokens.create(store, Caller("ana", Role.MEMBER, "default"))
    app, running, costs = api.app(OWNER), asyncio.create_task(api.run()), {}
    for name, method, path in requests(app):
        for caller, token in (("admin", None), ("member", member)):
            store.take()
            status, body = await answer(app, method, path, FIELDS.get(name, {}), token)
            assert status == 200 or name in NEED_AN_AGENT or (token and status == 403), (path, body)
            costs[f"{name}: {method} {path} by {caller}"] = store.take()
    running.cancel()
    return costs


def costs_at(applications: int, folder: Path) -> dict[str, Cost]:
    folder.mkdir()
    (folder / "file.json").write_text(json.dumps(FILE))
    store, costs = Metered(wide_cluster(applications, folder, has_faults=True)), {}
    with commands_on(store, folder):
        (folder / "other-rules.yaml").write_text(command("export")[1].replace("port: '22'", "port: '23'"))
        for path, arguments in command_lines():
            store.take()
            code, printed = command(f"{path} {arguments.format(folder=folder)}")
            assert code in (0, 3) or path in NEED_AN_AGENT, (path, arguments, printed)
            costs[f"{path}: {arguments}"] = store.take()
        return costs | asyncio.run(costs_by_rest(store, folder))


def test_the_status_decodes_as_much_for_each_site_in_a_larger_cluster(tmp_path: Path) -> None:
    per_site = []
    for size in (SMALL, LARGE):
        (folder := tmp_path / str(size)).mkdir()
        store = wide_cluster(size, folder, has_faults=False)
        with patch.object(RecordDecoder, "change", autospec=True, side_effect=RecordDecoder.change) as decode:
            sites = asyncio.run(overviews(store))
        assert [site.problems for site in sites] == [()] * size
        per_site.append(decode.call_count / size)
    assert 0 < per_site[1] < per_site[0] + 1


@pytest.mark.parametrize("network", ["a0", "behind"])
@pytest.mark.parametrize(("group", "codes"), [("a0", []), ("a0-1", ["site-denied"])])
def test_a_site_is_denied_only_by_its_backends_rules(tmp_path: Path, network, group, codes) -> None:
    store = wide_cluster(1, tmp_path, has_faults=False)
    with commands_on(store, tmp_path):
        for line in (
            "network create behind --subnet 10.9.0.0/24",
            "router interface add a0 --network behind",
            f"port create more --network {network} --group {group} --host h0",
            "backend add a0 more",
        ):
            assert (result := command(line))[0] == 0, result
    asyncio.run(bring_up(store, "more"))
    assert [fault.kind.code for site in asyncio.run(overviews(store)) for fault in site.problems] == codes


def test_a_site_is_denied_behind_the_router_between_two_subnets(tmp_path: Path) -> None:
    store = wide_cluster(1, tmp_path, has_faults=False)
    with commands_on(store, tmp_path):
        for line in (
            "subnet create 10.9.0.0/24 --name second --network a0",
            "router interface add a0 second",
            "port delete a0-proxy",
            "port create proxy --network a0 --address 10.9.0.9 --group plait-proxy --host h0",
            "port create more --network a0 --address 10.0.0.99 --group a0-1 --host h0",
            "backend add a0 more",
        ):
            assert (result := command(line))[0] == 0, result
    for port in ("proxy", "more"):
        asyncio.run(bring_up(store, port))
    assert [site.problems[0].kind.code for site in asyncio.run(overviews(store))] == ["site-denied"]


def test_no_reading_command_or_route_sends_a_request_for_each_object(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("plait.diagnose.status.SETTLE_S", 0)
    monkeypatch.setattr("plait.features.observe.inquiry.PATIENCE_S", 0)
    small, large = (costs_at(size, tmp_path / str(size)) for size in (SMALL, LARGE))
    faults = []
    for name, cost in large.items():
        if cost.requests > small[name].requests + MORE_REQUESTS:
            faults.append(f"{name} sends {small[name].requests} and then {cost.requests} requests")
        repeated = [
            [key for key, n in one.reads.items() if n > READS_OF_RECORD] for one in (small[name], cost)
        ]
        if len(repeated[1]) > len(repeated[0]) + MORE_REQUESTS:
            key = max(repeated[1], key=cost.reads.get)
            faults.append(f"{name} reads {len(repeated[1])} records often, {key} {cost.reads[key]} times")
    assert not faults, "\n".join(faults)
