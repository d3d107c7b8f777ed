"""The saved flows equal the desired ones after every change, and count whole or not at all."""

import random
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from tests.unit.agent.scene import port, running, until

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import Parts
from plait.agent.switch import flow_saving
from plait.agent.switch.flow_saving import FlowSaving
from plait.cli.daemons.load_flows import load_flows
from plait.model.entities import Network, Port
from plait.model.view.records import Attachment, Change
from plait.net.ovs.vswitch.saved_flows import (
    FORMAT,
    Entries,
    FlowsUnusable,
    Header,
    Journal,
    SavedFlow,
    read,
)

HEADER = Header(FORMAT, "unix:/nowhere", "/nowhere")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "br-int.flows"


def write(file: Path, header: Header = HEADER) -> None:
    """Save a flow, and remove it again."""
    journal = Journal(file, header, Entries(flows={b"rule": SavedFlow(b"allow", 1, "")}))
    journal.append(Entries(flows={b"rule": None}))
    journal.close()


async def test_the_file_follows_every_change_and_is_rewritten_when_it_has_doubled(
    file: Path, monkeypatch
) -> None:
    monkeypatch.setattr(flow_saving, "SPARE_BYTES", 0)
    engine, rng = Engine("h1"), random.Random(1)
    saving = FlowSaving(engine, Parts(), Config(host="h1", socket=file.with_name("agent.sock")))
    engine.change([Change(Network, "red", Network(id="red", name="red", vni=5000))])
    engine.open_gate()
    async with running(saving.run()):
        await until(file.exists)
        first_bytes, places = file.stat().st_size, {}
        for step in range(1, 100):
            id, is_here = rng.choice("abc"), rng.random() < 0.7
            places[id] = (f"veth{step}", step) if is_here else None
            saving.use_ports({id: f"veth{step}" if is_here else None})
            records = {Port: port(id), Attachment: Attachment(id, step)}
            engine.change(Change(kind, id, record if is_here else None) for kind, record in records.items())
            _, saved = read(file)
            assert {key: (each.instructions, each.cookie) for key, each in saved.flows.items() if each} == {
                key: (each.instructions, each.cookie) for key, each in engine.compiler.flows.items()
            }
            assert {id: saved.places.get(id) for id in places} == places
            assert {each.port for each in saved.flows.values() if each} - {""} == set(
                filter(places.get, places)
            )
        assert file.stat().st_size > 2 * first_bytes
        await until(lambda: file.stat().st_size < 2 * first_bytes)
    await saving.leave(for_good=True)
    assert not file.exists()


def test_a_file_that_is_cut_short_anywhere_is_refused(file: Path) -> None:
    write(file)
    whole = file.read_bytes()
    for length in range(len(whole)):
        file.write_bytes(whole[:length])
        with pytest.raises(FlowsUnusable, match="is damaged"):
            read(file)


def test_a_change_that_a_killed_agent_has_written_in_part_does_not_count(file: Path) -> None:
    write(file)
    file.write_bytes(file.read_bytes() + b"\0\0\0\xffhalf")
    assert read(file)[1].flows == {b"rule": None}


def test_random_damage_raises_nothing_but_a_refusal(file: Path) -> None:
    write(file)
    whole, rng, refused = file.read_bytes(), random.Random(1), 0
    for _ in range(500):
        damaged = bytearray(whole)
        damaged[rng.randrange(len(whole))] = rng.randrange(256)
        file.write_bytes(damaged)
        try:
            read(file)
        except FlowsUnusable:
            refused += 1
    assert refused


def test_the_flows_of_a_later_format_are_not_loaded(file: Path) -> None:
    write(file, msgspec.structs.replace(HEADER, format=FORMAT + 1))
    done = CliRunner().invoke(load_flows, [str(file.parent)])
    assert done.exit_code == 1
    assert f"br-int stays empty: {file} has format 2, and this Plait reads up to 1: upgrade" in done.output
