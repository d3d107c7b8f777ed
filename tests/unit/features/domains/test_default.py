"""A group that denies egress also restricts DNS, and a group of an earlier version waits for its owner."""

import asyncio
import shlex
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.features.dns.resolver.outside_answers import RefusedName
from plait.features.suggest.agent import DropReport
from plait.features.suggest.records import REPORT, DropEnd, HostDrops, Refusal
from plait.intent import Intent
from plait.intent.closing import closed_group
from plait.model.codec import decode, encode
from plait.model.entities import SAFE_DEFAULTS, FixedAddress, LiveHost, Port
from plait.model.security.policy import Group
from plait.model.security.verdict import name_refused_by
from plait.model.view.records import Change
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore
from plait.store.reads import read_below

NEUTRONS = "0b6f7f0e-2c3d-4e5f-8a9b-0c1d2e3f4a5b"


def run(plait, *lines: str) -> None:
    for line in lines:
        answer = plait(*shlex.split(line))
        assert answer.code == 0, (line, answer.err)


def is_restricted(plait) -> bool:
    """Return the verdict of `plait why`, with which the group's row has to agree."""
    reason = plait("why", "app", "leak.example.com:443", "-o", "json").json["reason"]
    is_shown = plait.ok("group", "show", "g", "-o", "json").json["restrict_dns"]
    assert is_shown == ("restricts DNS" in (reason or ""))
    return is_shown


@pytest.fixture
def app(plait):
    run(plait, "network create web --subnet 10.0.0.0/24", "port create app --network web")
    return plait


@pytest.mark.parametrize(
    ("flags", "change", "expected"),
    [
        ("", "", False),
        ("--egress deny", "", True),
        ("", "group set g --egress deny", True),
        ("--egress deny", "group set g --egress allow", False),
        ("--egress deny --no-restrict-dns", "", False),
        ("--no-restrict-dns", "group set g --egress deny", False),
        ("--egress deny", "group set g --no-restrict-dns", False),
        ("--egress deny", "rule add g --egress --port 443/tcp", False),
        ("--egress deny", "rule add g --egress --cidr 0.0.0.0/0", False),
        ("--egress deny --restrict-dns", "rule add g --egress --port 443/tcp", True),
        ("--egress deny", "rule add g --egress --cidr 10.0.0.0/8", True),
        ("--egress deny", "rule add g --egress --group g", True),
        ("--egress deny", "rule add g --ingress --port 443/tcp", True),
        ("--egress deny", "rule add g --egress --deny --port 25/tcp", True),
        ("--egress deny", "rule add g --egress --port 443/tcp; rule add g --egress --deny", True),
        ("--egress deny", "rule add g --egress; rule add g --egress --deny --port 25/tcp", False),
        ("--egress deny", "rule add g --egress --priority 1; rule add g --egress --deny", False),
        ("--egress deny", "rule add g --egress --name out; rule remove g out", True),
    ],
)
def test_egress_deny_restricts_dns_with_its_exceptions(app, flags: str, change: str, expected: bool) -> None:
    run(app, f"group create g {flags}", "group member add g app", *filter(None, change.split("; ")))
    assert is_restricted(app) == expected


def test_a_file_has_the_same_default_and_exceptions(app, tmp_path: Path) -> None:
    file = tmp_path / "net.yaml"
    for fields, expected in (
        ("", True),
        ("restrict-dns: false", False),
        ("restrict-dns: null", True),
        ("rules: [{direction: egress, port: 443/tcp}]", False),
    ):
        file.write_text(
            f"{{groups: {{g: {{egress: deny, {fields}}}}}, ports: {{app: {{network: web, groups: g}}}}}}"
        )
        run(app, f"apply -f {file}")
        assert is_restricted(app) == expected
        file.write_text(app.ok("export").out)
        run(app, f"diff --prune -f {file}")


def as_of_an_earlier_version(plait, *hosts: tuple[str, ...]) -> None:
    """Take the new fields from all groups, and start hosts with these abilities."""
    for key, item in plait.stored().items():
        if key.startswith(keys.GROUPS) and key.endswith("/info"):
            group = replace(decode(Group, item.value), dns_follows_egress=False, is_dns_open=False)
            plait.put(Put(key, encode(group)))
    for number, abilities in enumerate(hosts):
        host = LiveHost(name=f"h{number}", vtep=f"192.0.2.{number + 1}", abilities=abilities)
        plait.put(Put(keys.host(host.name), encode(host)))


def open_groups(plait) -> dict[str, str]:
    problems = plait("status", "-o", "json").json["problems"]
    return {each["name"]: each["remedy"] for each in problems if each["code"] == "group-dns-open"}


@pytest.mark.parametrize(("remedy", "expected"), [(1, True), (3, False)])
def test_an_earlier_group_resolves_and_is_a_problem_until_its_owner_chooses(
    app, tmp_path: Path, remedy: int, expected: bool
) -> None:
    run(app, "group create g --egress deny", "group member add g app")
    as_of_an_earlier_version(app, (SAFE_DEFAULTS,), ())
    assert open_groups(app) == {}
    as_of_an_earlier_version(app, (SAFE_DEFAULTS,), (SAFE_DEFAULTS, "domain rules"))
    (file := tmp_path / "net.yaml").write_text(app.ok("export").out)
    run(app, f"diff --prune -f {file}", f"apply --prune -f {file}", "group set g --title G")
    assert not is_restricted(app)
    run(app, open_groups(app)["g"].split("'")[remedy].removeprefix("plait "))
    assert (is_restricted(app), open_groups(app)) == (expected, {})


def test_an_earlier_group_is_no_problem_if_the_default_would_not_change_it(plait) -> None:
    run(plait, *(f"group create {name} --egress deny" for name in (NEUTRONS, "plait-closed", "web", "named")))
    run(plait, "group create open", "group create strict --egress deny --restrict-dns")
    run(plait, "rule add web --egress --port 443/tcp", "rule add named --egress --domain example.com")
    run(plait, "group create g --egress deny -p blue")
    as_of_an_earlier_version(plait, (SAFE_DEFAULTS,))
    ((name, remedy),) = open_groups(plait).items()
    assert (name, remedy.split("'")[1]) == ("g", "plait group set g --egress deny --project blue")


PORT = Port(
    id="p",
    name="p",
    network="n",
    mac="02:00:00:00:00:01",
    addresses=(FixedAddress("s", "10.0.0.2"),),
    workload="shop/job",
)


async def test_a_closed_port_gets_no_nxdomain() -> None:
    intent = Intent(MemoryStore())
    group = await intent.groups.get(await closed_group(intent))
    assert name_refused_by(replace(PORT, groups=(group.id,)), "a.example", groups=[group], rules=()) is None


async def test_a_host_reports_the_refused_names_that_a_rule_can_have() -> None:
    class Store(MemoryStore):
        async def commit(self, compares, writes):
            outcome = await super().commit(compares, writes)
            written.set()
            return outcome

    engine, store, written = Engine("h1"), Store(), asyncio.Event()
    engine.change([Change(Port, PORT.id, PORT)])
    report = DropReport(engine.view, store)
    report.allow_writes(True)
    for name in ("db", "\\060b\\062.example", "2.0.0.10.in-addr.arpa", "api.example.com", "api.example.com"):
        report.receive_refusal(RefusedName(PORT.id, name, "g", by_tcp=False))
    running = asyncio.create_task(report.run())
    await asyncio.wait_for(written.wait(), 5)
    running.cancel()
    (stored,) = await read_below(store, HostDrops, keys.HOST_REPORTS)
    refusals = stored.refusals
    assert [(each.source.workload, each.name) for each in refusals] == [("shop/job", "api.example.com")]


@pytest.mark.parametrize("remedy", [1, 2])
def test_a_refused_name_is_a_notice_until_its_remedy_is_run(app, remedy: int) -> None:
    run(app, "group create g --egress deny --container shop/job --lookup '*.corp.example'")
    source = DropEnd("shop/job", app.ok("network", "show", "web", "-o", "json").json["id"], "10.0.0.9")
    refusal = Refusal(project="default", source=source, name="api.example.com", last=time.time())
    app.put(Put(REPORT.key("h1"), encode(HostDrops(host="h1", refusals=(refusal,)))))
    (notice,) = app("status", "-o", "json").json["notices"]
    assert "shop/job -> DNS query for api.example.com" in notice
    commands = notice.partition("run ")[2].split("'plait ")
    run(app, commands[remedy].rpartition("'")[0])
    assert app("status", "-o", "json").json["notices"] == []
    assert "*.corp.example" in app.ok("group", "show", "g", "-o", "json").json["lookups"]
