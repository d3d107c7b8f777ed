"""`plait events`, and the model behind it."""

import json
import random
import signal
import subprocess
import sys

import pytest

from plait.diagnose.live.model import KINDS, LiveCluster, visible_events
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost, PortState, PortStatus
from plait.store import keys
from plait.store.api import Change, Delete, Put
from plait.store.kinds import Trait, kind_at, kinds_with

from .living import port_of, say_up
from .made_once import made_once

WORLD = """
host create h1
network create ext --external office --subnet 203.0.113.0/24
network create web --subnet 10.0.0.0/24
router create edge
router interface add edge --network web
router set-gateway edge ext
router create inner
router peer add edge inner
addresses create office 192.0.2.0/24
group create front
port create web-1 --network web --host h1 --group front
port create web-2 --network web --host h1
port create spare --network web
connect web-2 front
metadata set web-1 --instance confidential
service create shop --network web --port 80
backend add shop web-1
http create shop.example.com --service shop
function create fw
group create ends
chain create inspect --from ends --to ends --through fw
mirror create watch --network web --to web-2
floating create --network ext --port web-1
publish web-2 80 --network ext
-p other network create secret --subnet 10.9.0.0/24
-p other group create secret
-p other addresses create secret 10.9.0.0/24
-p other port create secret-1 --network secret --host h1
"""


@pytest.fixture
@made_once
def world(plait):
    for line in WORLD.strip().splitlines():
        plait.ok(*line.split())
    plait.put(
        Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.77"))),
        Put(keys.health("h1"), encode(Health(host="h1"))),
    )
    say_up(plait, "web-1")


def values(plait):
    return {key: item.value for key, item in plait.stored().items()}


def caused_by(plait, work, project=None):
    """Return the events that some work causes, in short."""
    before = values(plait)
    work()
    after = values(plait)
    changes = [Change(key, after.get(key)) for key in before | after if before.get(key) != after.get(key)]
    events = visible_events(LiveCluster(1, before).apply(2, changes), project)
    return [" ".join((event.action, event.kind, event.name, *event.changed)) for event in events]


@pytest.fixture
def device(world):
    """A device and an application, by a file: `device add` would wait for an agent."""
    world.ok("host", "create", "h9")
    file = world.file.with_name("device.yaml")
    file.write_text(f"devices: {{ana: {{network: web, hosts: [h9], public-key: {'B' * 42}A=}}}}")
    file.write_text(file.read_text() + "\napplications: {blog: {default-hosts: [h9]}}")
    assert world("apply", "-f", str(file)).code == 0


@pytest.mark.usefixtures("device")
@pytest.mark.ci
def test_each_kind_of_a_project_s_objects_has_a_summary(world):
    """A new kind fails here until it is described, and is in `WORLD`."""
    described = {kind_at(key).type for key in LiveCluster(1, values(world)).rows}
    without = {kind.type.__name__ for kind in kinds_with(Trait.OF_PROJECT) if kind.type not in described}
    # Agents write these by themselves: results of health checks, and the copies of Docker's networks.
    assert without == {"BackendHealth", "MemberHealth", "DockerNetwork"}


@pytest.mark.usefixtures("device")
def test_a_listing_has_every_kind_and_nothing_of_another_project(world):
    own = world.ok("events", "--tail", "999", "-o", "json")
    everything = world.ok("events", "--tail", "999", "-A", "-o", "json").out
    assert {event["kind"] for event in own.json} == set(KINDS)
    for hidden in ("secret", "10.9.0.", "192.0.2.77"):
        assert hidden in everything
        assert hidden not in own.out
    assert "confidential" not in everything


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("--tail 1", ["80/tcp"]),
        ("--tail 0", []),
        ("--kind PORT --name web-*", ["web-1", "web-2"]),
        ("--host h1", ["h1", "web-1", "web-2"]),
        ("-A --network secret --kind port --kind network", ["other/secret", "other/secret-1"]),
    ],
)
def test_filters_select_events(world, options, names):
    assert sorted(line.split()[3] for line in world.ok("events", *options.split()).out.splitlines()) == names


def test_bad_filters_are_refused(refused):
    refused("events", "--action", "deleted", code=2, says="add --follow")
    refused("events", "--kind", "prot", code=2, says="prot")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("port delete spare", ["deleted port spare"]),
        ("port set spare --hostname other", ["changed port spare hostname"]),
        ("metadata set web-1 --instance new", ["changed metadata web-1 instance"]),
        ("router peer add inner edge", ["created peering edge", "changed peering inner state"]),
        ("addresses delete office", ["deleted address 192.0.2.0/24", "deleted address-group office"]),
        ("host set h1 --label rack=2", []),
        ("-p other port delete secret-1", []),
    ],
)
def test_a_command_causes_events_with_names(world, command, expected):
    assert caused_by(world, lambda: world.ok(*command.split()), "default") == expected


def test_the_death_of_a_host_changes_its_ports_and_backends(world):
    death = (Delete(keys.host("h1")), Delete(keys.health("h1")))
    assert caused_by(world, lambda: world.put(*death), "default") == [
        "changed host h1 state",
        "changed port web-1 reason state",
        "changed port web-2 reason",
        "changed backend web-1 reason state",
    ]


def test_states_of_ports_equal_those_of_port_list(world):
    for expected in ({"up", "silent", "down"}, {"unknown", "silent", "down"}):
        listed = {row["name"]: row["state"] for row in world.ok("port", "list", "-o", "json").json}
        events = world.ok("events", "--kind", "port", "-o", "json").json
        assert {event["name"]: event["row"]["state"] for event in events} == listed
        assert set(listed.values()) == expected
        world.put(Delete(keys.health("h1")))


@pytest.mark.ci
def test_events_lead_to_the_full_model_when_records_come_go_and_break_in_any_order(world):
    stored, chance = values(world), random.Random(1)
    model, current, followed = LiveCluster(0, {}), {}, {}
    for revision in range(1, 300):
        written = chance.choices(sorted(stored), k=8)
        changes = [Change(key, chance.choice([*[stored[key]] * 4, None, b"{"])) for key in written]
        current |= {change.key: change.value for change in changes}
        for event in model.apply(revision, changes):
            known = followed.pop((event.kind, event.row.id), None)
            assert (known is None) == (event.action == "created")
            if event.action != "deleted":
                followed[event.kind, event.row.id] = event.row
        full = LiveCluster(revision, {key: value for key, value in current.items() if value is not None})
        assert followed == {(row.kind, row.id): row for row in full.rows.values()}
    model.apply(300, [Change(key, None) for key in stored])
    assert vars(model) == vars(LiveCluster(300, {}))


def test_a_status_makes_no_other_summary_anew(world):
    model, port = LiveCluster(1, values(world)), port_of(world, "web-2")
    before = dict(model.rows)
    status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence)
    model.apply(2, [Change(keys.status("h1", port.id), encode(status))])
    assert [row.name for key, row in model.rows.items() if row is not before[key]] == ["web-2"]


@pytest.mark.parametrize("form", ["table", "json"])
@pytest.mark.ci
def test_follow_prints_a_line_of_plain_text_for_each_change(world, form):
    port, reason = port_of(world, "web-2"), "\x1b[2J\x9b\nforged"
    status = PortStatus(port=port.id, host="h1", state=PortState.ERROR, sequence=port.sequence, reason=reason)
    command = [sys.executable, "-m", "plait.cli.main", "events", "-f", "--tail", "1", "-o", form]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert "present" in process.stdout.readline()
            world.ok("-p", "other", "port", "delete", "secret-1")
            world.put(Put(keys.status("h1", port.id), encode(status)))
            line = process.stdout.readline().removesuffix("\n")
        finally:
            process.send_signal(signal.SIGTERM)
        assert process.communicate() == ("", "\nplait: interrupted\n")
    assert line.isprintable()
    if form == "json":
        assert json.loads(line)["row"]["reason"] == reason
    else:
        assert line.endswith(f"changed  port web-2  reason={reason!r} state=error")
