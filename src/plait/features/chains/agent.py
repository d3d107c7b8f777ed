"""The agent's parts, and the bridges of outside applications: one for each member that has a controller.

    our bridge: the member's ingress port == port 1, the application's bridge, port 2 == its egress port

The application's controller has only that bridge. Open vSwitch clears all registers at a patch port, so a
packet returns with its headers alone. Our ends name their ports by iface-id, as a hypervisor's devices do.

Rule 1: until the view is complete no bridge is removed.
"""

import asyncio
from collections.abc import Iterator, Set
from functools import partial
from typing import Any, NamedTuple

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.part import DevicePart, Part, SwitchOnly
from plait.features.chains.model import STEPS_OF_PORT, Member, Step
from plait.features.chains.probes import MemberProbes
from plait.features.chains.returning import ReturningMembers
from plait.features.chains.view import CHAIN_KEY, STEP_KEY, chains_of, is_end, members_may_differ
from plait.model.entities import Port
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, PORT_NUMBERS, moved_ports, new_ports
from plait.wire.ovsdb.operations import Operation, insert, mutate
from plait.wire.ovsdb.values import NamedUuid, as_map, as_set

_SERVES = "plait-application"
"""The key in a Bridge's external_ids that names our bridge."""
_MADE_FOR = "plait-member"
"""The key that has the member's ports and its controller."""
_ENDS = (("i", "1"), ("e", "2"))
"""The last letters of the names of both patch pairs: on our bridge, and on the application's."""


def _is_in_chain(view: View, port: Port) -> bool:
    endpoint = view.endpoint(port.id)
    is_steered = endpoint is not None and chains_of(Lens(view), endpoint.groups)
    return bool(is_steered or is_end(view, port.id) or view.members(STEPS_OF_PORT, port.id))


class ChainSteering(Part):
    """Keeps the ends and the members of chains off the fast path."""

    switch_only = (SwitchOnly(_is_in_chain, (CHAIN_KEY, STEP_KEY)),)


def parts(driver: Driver) -> Iterator[Part]:
    yield from (
        ChainSteering(),
        Applications(driver.engine),
        MemberProbes(driver.engine, driver.store, driver.switch),
        ReturningMembers(driver.engine, driver.store),
    )


class Application(NamedTuple):
    """A member whose bridge is programmed by `controller`."""

    member: Member
    controller: str

    @property
    def mark(self) -> str:
        return " ".join((*self.member.ports, self.controller))


def _plan(index: SwitchIndex, bridge: str, wanted: Set[Application]) -> list[Operation]:
    """Return the next transaction: first remove bridges that are not as wanted, then make a missing one."""
    marks = {each.member.bridge: each.mark for each in wanted}
    for name, (_, row) in index.bridges.items():
        ids = as_map(row.get("external_ids"))
        is_whole = as_set(row.get("controller")) and all(each in index.interfaces for each in _patches(name))
        if ids.get(_SERVES) == bridge and not (is_whole and ids.get(_MADE_FOR) == marks.get(name)):
            return _removal(index, bridge, name)
    for each in sorted(wanted, key=lambda each: each.mark):
        if each.member.bridge not in index.bridges:
            return _removal(index, bridge, each.member.bridge) or _creation(index, bridge, each)
    return []


def _patches(name: str) -> Iterator[str]:
    return (name + letter for pair in _ENDS for letter in pair)


def _removal(index: SwitchIndex, bridge: str, name: str) -> list[Operation]:
    """Remove what there is of an application's bridge and of our ends."""
    ends = (index.interfaces.get(name + ours) for ours, _ in _ENDS)
    ports = [each.port_uuid for each in ends if each is not None and each.bridge == bridge and each.port_uuid]
    operations = moved_ports(index.bridges[bridge][0], added=[], removed=ports)
    if name in index.bridges:
        operations.append(mutate("Open_vSwitch", [], [("bridges", "delete", [index.bridges[name][0]])]))
    return operations


def _creation(index: SwitchIndex, bridge: str, application: Application) -> list[Operation]:
    name = application.member.bridge
    taken = index.taken_ofports(bridge)
    ours: list[dict[str, Any]] = []
    theirs: list[dict[str, Any]] = []
    for port, (near, far) in zip(application.member.ports, _ENDS, strict=True):
        if (number := PORT_NUMBERS.after(None, taken)) is None:
            return []
        taken.add(number)
        ours.append({**_patch(name + near, name + far, number), "external_ids": {"iface-id": port}})
        theirs.append(_patch(name + far, name + near, int(far)))
    rows, ports = new_ports([*ours, *theirs])
    row = {
        "name": name,
        "datapath_type": index.datapath_type(bridge),
        "fail_mode": "secure",
        "ports": ports[len(ours) :],
        "controller": NamedUuid("controller"),
        "other_config": {"disable-in-band": "true", "datapath-id": application.member.ingress},
        "external_ids": {**OWNED_IDS, _SERVES: bridge, _MADE_FOR: application.mark},
    }
    controller = {"target": application.controller, "connection_mode": "out-of-band", "max_backoff": 1000}
    return [
        *rows,
        insert("Controller", controller, named="controller"),
        insert("Bridge", row, named="bridge"),
        mutate("Open_vSwitch", [], [("bridges", "insert", [NamedUuid("bridge")])]),
        *moved_ports(index.bridges[bridge][0], added=ports[: len(ours)], removed=[]),
    ]


def _patch(name: str, peer: str, number: int) -> dict[str, Any]:
    return {"name": name, "type": "patch", "options": {"peer": peer}, "ofport_request": number}


class Applications(DevicePart):
    """The reconciler of the applications' bridges."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed bridges, as long as the database is connected."""
        await self._engine.gate.opened()
        kept = None
        while True:
            self._wake.clear()
            if (needed := frozenset(self._needed())) != kept:
                vswitch.keep("applications", partial(_plan, wanted=needed))
                kept = needed
            await self._wake.wait()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if members_may_differ(self._engine.view, dirty):
            self._wake.set()

    def _needed(self) -> Iterator[Application]:
        view = self._engine.view
        for function in (step.function for step in view.all(Step)):
            for member in function.members:
                ports = [view.get(Port, id) for id in member.ports]
                are_free = all(each and each.device is None and each.parent is None for each in ports)
                if function.controller is not None and are_free:
                    yield Application(member, function.controller)
