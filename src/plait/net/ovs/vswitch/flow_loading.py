"""Loads saved flows into a switch that has just started. It reads neither options nor the store.

Rule 1: only an empty bridge is loaded, and only if no agent is filling it.
Rule 2: flows and groups come in one bundle, so no packet meets a part of the rules.
Rule 3: a port's flows are left out unless its device has its number. The switch gives a free number to the
next device, which may be another tenant's.
"""

import re
from pathlib import Path

from plait.flows.flow import Flow
from plait.net.ovs.appctl import appctl
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch.saved_flows import Entries, FlowsUnusable, read, try_lock
from plait.runtime.tasks import closed_after
from plait.wire.openflow.mods import FlowCommand, FlowMod, GroupCommand, GroupMod, MeterCommand, MeterMod

_PLACE = re.compile(r"^ +(\S+) (\d+)/\w+:", re.MULTILINE)
"""A port in the answer to `dpif/show`: its device, its OpenFlow number, and its number in the datapath."""


async def load(file: Path) -> str:
    """Load a file into its bridge, and return the outcome in words.

    Raises FlowsUnusable, OSError, SwitchUnavailable, SwitchRefused, AppctlError, Unreachable.
    """
    if (lock := try_lock(file)) is None:
        return "the agent sends the flows"
    with lock:
        header, entries = read(file)
        async with closed_after(await OpenFlowConnection.connect(header.openflow)) as switch:
            if await switch.dump_flows(table=0):
                return "the bridge has its flows"
            for command in entries.commands or ():
                await appctl(header.rundir, *command)
            listed = _PLACE.findall(await appctl(header.rundir, "dpif/show"))
            mods = _bundle(entries, {(device, int(number)) for device, number in listed})
            meters = filter(None, entries.meters.values())
            await switch.send(
                [MeterMod(MeterCommand.ADD, each.id, each.flags, each.bands) for each in meters]
            )
            refused = await _commit(switch, mods)
    return f"{len(mods) - refused} flows and groups loaded" + (f", {refused} refused" if refused else "")


def _bundle(entries: Entries, places: set[tuple[str, int]]) -> list[FlowMod | GroupMod]:
    absent = {port for port, place in entries.places.items() if place is not None and place not in places}
    mods: list[FlowMod | GroupMod] = [
        GroupMod(GroupCommand.ADD_OR_MODIFY, id, group.type, group.buckets)
        for id, group in sorted(entries.groups.items())
        if group is not None
    ]
    for key, saved in entries.flows.items():
        if saved is not None and saved.port not in absent:
            flow = Flow(key, saved.instructions)
            mods.append(
                FlowMod(
                    FlowCommand.ADD, flow.table, flow.priority, saved.cookie, 0, flow.match, flow.instructions
                )
            )
    return mods


async def _commit(switch: OpenFlowConnection, mods: list[FlowMod | GroupMod]) -> int:
    """Commit all that the switch accepts, as the agent does. Return how many it refuses."""
    accepted = mods
    while errors := await switch.commit(accepted):
        refused = {error.index for error in errors}
        if None in refused:
            raise FlowsUnusable(f"the switch refuses the flows ({errors[0].text})", "start the agent")
        accepted = [mod for index, mod in enumerate(accepted) if index not in refused]
    return len(mods) - len(accepted)
