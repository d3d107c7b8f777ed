"""A real switch that is empty gets the flows first that its packets miss, and ends with all desired ones."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from tests.trace.scenes.routed_scene import A, Routed, gateway_mac, records
from tests.trace.scenes.scene import ME, known

from plait.agent.engine import Engine
from plait.agent.part import Part, Parts
from plait.agent.punts.wiring import PacketServices
from plait.agent.switch import flows
from plait.agent.switch.access import LocalSwitch, SwitchLink
from plait.agent.switch.flows import carry_out
from plait.compile import EntryKey
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet, exact_text
from plait.flows.punt import Punt
from plait.model.view.records import Key
from plait.net.ovs.openflow import OpenFlowConnection
from plait.reconcile.switch import Mod, PutFlow, key_of

from .conftest import DATAPATH
from .test_agent_at_the_switch import BRIDGE, until

pytestmark = pytest.mark.lab

PORTION = 50
NEAR = [Routed(f"near{n}", "web", n, host="h2") for n in range(30, 230)]
ROUTED = [Routed(f"routed{n}", "db", n, host="h3") for n in range(30, 230)]


def ping(to_mac: str, source: str, target: str) -> Packet:
    return packets.echo_request(mac_number(A.mac), mac_number(to_mac), source, target)


def packets_that_miss(engine: Engine, sent: set[EntryKey]) -> dict[Routed, Packet]:
    """Return endpoints of other hosts whose flows were not sent, and a packet of A that needs each.

    The portion that completes the first table is filled up with postponed flows, in the order of a set.
    """
    near, routed = (
        [each for each in some if sent.isdisjoint(engine.compiler.made_by(Key("station", each.name)))]
        for some in (NEAR, ROUTED)
    )
    return {
        near[0]: ping(near[0].mac, A.ip, near[0].ip),
        near[1]: packets.request(A.mac, A.ip, near[1].ip),
        near[2]: packets.request(A.mac, A.ip6, near[2].ip6),
        routed[0]: ping(gateway_mac("web", 4), A.ip, routed[0].ip),
        routed[1]: ping(gateway_mac("web", 6), A.ip6, routed[1].ip6),
    }


async def test_flows_that_packets_miss_are_sent_before_the_other_postponed_ones(
    switch: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch.vsctl(
        "add-br", BRIDGE, "--", "set", "bridge", BRIDGE, f"datapath_type={DATAPATH}", "fail_mode=secure"
    )
    engine = Engine(ME)
    engine.change([*records(), *(change for each in (*NEAR, *ROUTED) for change in known(each))])
    engine.open_gate()
    link, listener = SwitchLink(), Part()
    parts = Parts(PacketServices(engine, link), listener)
    reasons: list[int] = []
    missing: dict[Routed, Packet] = {}
    parts.punts.on_punt = lambda reason, ofport: reasons.append(reason)
    portions_after: list[Sequence[Mod]] = []
    pending_when_confirmed: list[int] = []

    async def with_packets(connection: OpenFlowConnection, mods: Sequence[Mod]) -> Any:
        """Send the packets once the first table is complete."""
        refusals = await carry_out(connection, mods)
        if reasons:
            portions_after.append(mods)
        elif not engine.switch._puts and any(isinstance(m, PutFlow) and not m.flow.table for m in mods):
            missing.update(packets_that_miss(engine, set(map(key_of, mods))))
            for packet in missing.values():
                switch.appctl("ofproto/trace", BRIDGE, exact_text(packet, in_port=A.ofport), "--generate")
            await until(lambda: len(reasons) == len(missing))
        return refusals

    monkeypatch.setattr(flows, "carry_out", with_packets)
    listener.confirmed = lambda: pending_when_confirmed.append(engine.switch.pending)
    access = LocalSwitch(switch.target, f"unix:{switch.rundir}/{BRIDGE}.mgmt")
    programming = flows.FlowProgramming(engine, parts, link, access, portion=PORTION)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(part.run()) for part in (engine, programming)]
        await until(lambda: engine.faults.state(flows.COMPONENT) == "ok")
        for task in tasks:
            task.cancel()

    assert set(reasons) == {Punt.MISSED}, "no sender was told that its receiver is unreachable"
    missed = {key for each in missing for key in engine.compiler.made_by(Key("station", each.name))}
    later = {key_of(mod) for portion in portions_after[1:] for mod in portion}
    assert len(later) > 2000
    assert not missed & later
    assert max(pending_when_confirmed) <= 1, "only the scaffold's meter was left when ports could come up"
    assert switch.ofctl("dump-flows", BRIDGE).count("cookie=") == len(engine.compiler.flows)
    assert f"meter={Punt.MISSED} " not in switch.ofctl("dump-meters", BRIDGE)
