"""Fast path links: the veth pairs that connect endpoints to the switch with a fast path; see bpf/.

    a port is plugged in --> its device gets a link, and the switch the link's end
    the device comes or goes --> so does the link

Rule 1: the switch sees a link come and go as it would see the device.
Rule 2: an endpoint that has a link keeps it, regardless of the current options: its packets may be larger
than the switch could take.
Rule 3: a port learns nothing while a part has a reason against it (`SwitchOnly`).
"""

import asyncio
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog

from plait.agent.engine import Engine
from plait.agent.part import DevicePart, SwitchOnly
from plait.apps.ingress import egress_gateways
from plait.apps.qos import dscp
from plait.features.fastpath.bpf import veth
from plait.features.fastpath.bpf.veth import FastPathLink, Indexes
from plait.model.entities import Network, Port
from plait.model.health.faults import FaultKind
from plait.model.networks import qos
from plait.model.networks.segments import place_of
from plait.model.routing.external import FloatingAddress
from plait.model.view.lens import Lens
from plait.model.view.records import Key, Uplinks
from plait.model.view.view import View
from plait.net.devices import links
from plait.net.devices.links import LinkState, LinkUnusable
from plait.net.ip.netlink_messages import request_changes
from plait.net.ovs.vswitch.types import PlugFailure, PlugRequest, PortIo
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.runtime.threads import to_its_end

if TYPE_CHECKING:
    from plait.features.fastpath.bpf.programs import Programs

log = structlog.get_logger("plait.fastpath")

LAST_LINK_RETRY_S = 10.0
_FLOATING_AT: Final = "floating at"
_LIMITED_SHARED: Final = "limited floating of router"

UNFOLLOWED = FaultKind("fast-path-links", "devices can't be followed ({error})", "restart the agent")
UNCONNECTED = FaultKind(
    "fast-path-link", "device {device} can't be connected to the switch ({error})", "restart its endpoint"
)


def _is_limited(view: View, port: Port) -> bool:
    """Whether the switch measures a rate limit of a port, of its floating IP, or of its router."""
    lens, network = Lens(view), view.get(Network, port.network)
    # The settings count, and not the meter, which may get its number by another object's change.
    settings = port.qos if port.qos is not None or network is None else network.qos
    if settings is not None and any(settings.limit(way) is not None for way in qos.TrafficDirection):
        return True
    floating = [each for place in _places(port) for each in view.members(_FLOATING_AT, place).values()]
    if any(isinstance(each, FloatingAddress) and each.qos is not None for each in floating):
        return True
    # Without an uplink and a floating IP, the port's external traffic is measured on a gateway host.
    return any(
        floating or ((external := lens.network(gateway.network)) and lens.uplink(external) is not None)
        for _, router, gateway in egress_gateways(lens, port.network)
        if router.qos is not None or view.members(_LIMITED_SHARED, router.id)
    )


def _places(port: Port) -> list[str]:
    """Return the ids of the sets that have a port's floating IPs."""
    return [f"{port.network}/{address}" for address in (*port.ips, *port.shared_ips)]


def _with_changed_floating(view: View, dirty: set[Key]) -> Iterator[str]:
    """Yield the local ports that have gained or lost a floating IP, or whose floating IP has changed."""
    places = {key.id for key in dirty if key.kind == _FLOATING_AT}
    for network in {place.partition("/")[0] for place in places}:
        for port in view.members("ports of network", network).values():
            if isinstance(port, Port) and not places.isdisjoint(_places(port)):
                yield port.id


def _linkable(devices: Iterable[str]) -> dict[str, LinkState]:
    """Return those devices that exist and may get the programs. Raises OSError."""
    states = {device: links.state(device) for device in devices}
    return {device: state for device, state in states.items() if state and state.kind in veth.KINDS}


class FastPathLinks(DevicePart):
    """The links of this host's ports: none until there are programs.

    `place` names this agent among those of the machine; `on_gone` is called after a link was removed.
    `on_links` gets the names of all devices of this host that came, changed or went. `reasons`: those of all
    parts. `on_device` gets a port (id) and the index of its own device, or None when the link is removed.
    """

    switch_only = (
        SwitchOnly(_is_limited, (_LIMITED_SHARED, "router", "interface"), ports_of=_with_changed_floating),
    )
    link_names = (veth.NAMES,)

    def __init__(
        self,
        engine: Engine,
        place: str,
        reasons: Sequence[SwitchOnly],
        *,
        on_gone: Callable[[], None],
        on_links: Callable[[Set[str]], None],
    ) -> None:
        self.programs: Programs | None = None
        self._is_on = False
        self._has_programs = asyncio.Event()
        self._engine = engine
        self.on_device: Callable[[str, int | None], None] = lambda port, device: None
        self._place = place
        self._on_gone = on_gone
        self._on_links = on_links
        self._devices: dict[str, str] = {}
        self._indexes: dict[str, Indexes] = {}
        self._mtus: dict[str, int] = {}
        self._unclaimed: set[str] = set()
        """Devices with a link of an earlier agent whose ports were not plugged in again yet."""
        self._reasons = reasons
        self._held_back: set[str] = set()
        """Ports with a reason that `outlasts_view`, since the flows have last settled."""
        self._woken = asyncio.Event()
        self._alone = asyncio.Lock()
        engine.on_dirty(self._on_dirty, endpoints=False)

    def use(self, programs: "Programs", *, is_on: bool) -> None:
        """Begin with the programs; `is_on`: whether connections may go past the switch. Raises OSError.

        They replace those of an earlier agent at once, which would keep forwarding by outdated flows.
        """
        self.programs, self._is_on = programs, is_on
        self._unclaimed = veth.existing(self._place)
        has_inherited = False
        for device in self._unclaimed:
            with suppress(OSError):  # Without its device, it is removed when the view is complete.
                indexes = FastPathLink(self._place, device).indexes()
                has_inherited = has_inherited or programs.inherit(indexes.device)
                programs.lead(*indexes)
        self._has_programs.set()

    @property
    def ports(self) -> Mapping[int, str]:
        """The ports (ids) by the index of their own device."""
        return {self._indexes[each].device: id for id, each in self._devices.items() if each in self._indexes}

    def counters(self, port: str) -> dict[str, int] | None:
        """Return what a port has sent and received past the switch; None if it can't."""
        indexes = self._indexes.get(self._devices.get(port, ""))
        return None if self.programs is None or indexes is None else self.programs.counters(indexes.device)

    def devices_for(self, device: str) -> Iterable[str]:
        return (FastPathLink(self._place, device).to_switch,)

    async def replace_devices(
        self, requests: Sequence[PlugRequest], attached: Callable[[str], str | None]
    ) -> Sequence[PlugRequest | PlugFailure]:
        """Put the end of a link in the place of each port's own device."""
        wanted = [each for each in requests if self._wants_link(each, attached(each.port_id))]
        failures: Mapping[str, str] = {}
        # Without programs, those of an earlier agent keep running on their devices.
        if wanted and self.programs is not None:
            async with self._alone:
                try:
                    states = await to_its_end(partial(_linkable, [each.device for each in wanted]))
                    # A device that had a link gets one again when it returns, so the switch keeps that name.
                    wanted = [each for each in wanted if each.device in states or self._is_noted(each)]
                    # First: if a device is gone meanwhile, so is its link when the port is unplugged.
                    for request in wanted:
                        self._note(request)
                    failures = await self._join(self.programs, states)
                except OSError as error:
                    failures = {each.device: str(error) for each in wanted}
        outcomes = {each.port_id: self._led(each, failures.get(each.device)) for each in wanted}
        return [outcomes.get(each.port_id, each) for each in requests]

    def _wants_link(self, request: PlugRequest, attached: str | None) -> bool:
        has_link = attached == FastPathLink(self._place, request.device).to_switch
        if self.programs is None:
            return has_link
        return request.io is PortIo.PACKET and attached != request.device and (self._is_on or has_link)

    def _is_noted(self, request: PlugRequest) -> bool:
        return self._devices.get(request.port_id) == request.device

    def _note(self, request: PlugRequest) -> None:
        self._devices[request.port_id] = request.device
        self._unclaimed.discard(request.device)
        if request.mtu_bytes is not None:
            self._mtus[request.device] = request.mtu_bytes

    def _led(self, request: PlugRequest, failure: str | None) -> PlugRequest | PlugFailure:
        if failure is not None:
            return PlugFailure(request.port_id, request.device, failure)
        return replace(request, device=FastPathLink(self._place, request.device).to_switch)

    async def unplugged(self, ports: Iterable[str]) -> None:
        """Remove the links of ports that were unplugged."""
        async with self._alone:
            for port in ports:
                if (device := self._devices.pop(port, None)) is None:
                    continue
                self.on_device(port, None)
                if device not in self._devices.values():
                    self._mtus.pop(device, None)
                    self._engine.faults.clear(f"fast path link {device}")
                    await self._remove(device)

    async def run(self) -> None:
        """Run for ever: follow the devices."""
        await self._has_programs.wait()
        await self._engine.gate.opened()
        async for _ in Retry():
            try:
                with links.subscribe() as changes:
                    await self._clean_up()
                    self._engine.faults.clear("fast path links")
                    await self._follow_all(changes)
            except OSError as error:
                log.warning("network devices can't be monitored, trying again", reason=str(error))
                self._engine.faults.set("fast path links", UNFOLLOWED(error=error))

    async def _follow_all(self, changes: socket.socket) -> None:
        """Follow all devices. Also raises OSError if the kernel's notifications overflowed."""
        loop, changed = asyncio.get_running_loop(), dict[str, LinkState | None]()
        failed: list[OSError] = []
        unlinked, retry = set[str](), Retry(last_s=LAST_LINK_RETRY_S)

        def read() -> None:
            try:
                changed.update(links.changed(changes))
            except OSError as error:
                failed.append(error)
            self._woken.set()

        for device in set(self._devices.values()):
            changed[device] = await to_its_end(partial(links.state, device))
        loop.add_reader(changes, read)
        try:
            while not failed:
                async with self._alone:
                    taken = changed.copy()  # More notices may come while these are followed.
                    changed.clear()
                    self._on_links(taken.keys())
                    for device in unlinked - taken.keys():
                        taken[device] = await to_its_end(partial(links.state, device))
                    followed = taken.keys() & set(self._devices.values())
                    unlinked = {
                        device for device in followed if not await self._follow(device, taken[device])
                    }
                if not unlinked:
                    retry.succeeded()
                await wait_at_most(self._woken, retry.next_delay_s() if unlinked else None)
                self._woken.clear()
                if self._unclaimed:
                    await self._clean_up()
            raise failed[0]
        finally:
            loop.remove_reader(changes)

    async def _clean_up(self) -> None:
        """Remove links that an earlier agent left of ports that are gone."""
        async with self._alone:
            for device in self._unclaimed - {port.device for port in self._engine.view.all(Port)}:
                self._unclaimed.discard(device)
                await self._remove(device)

    async def _follow(self, device: str, state: LinkState | None) -> bool:
        """Give a device its link, or remove that of a missing one. Return False if that has failed."""
        known, source = self._indexes.get(device), f"fast path link {device}"
        try:
            if known is not None and (state is None or known.device != state.index):
                await self._remove(device)
                self._on_gone()
            if state is not None and self.programs is not None:
                if device in self._indexes:
                    self._note_states(self.programs, {device: state})
                elif failures := await self._join(self.programs, {device: state}):
                    raise LinkUnusable(failures[device])
        except (OSError, LinkUnusable) as error:
            if links.exists(device):
                self._engine.faults.set(source, UNCONNECTED(device=device, error=error))
                return False
        self._engine.faults.clear(source)
        return True

    async def _join(self, programs: "Programs", states: Mapping[str, LinkState]) -> dict[str, str]:
        """Give devices their MTUs and links, and let their ports learn. Return why that failed for some."""
        mtus = {device: self._mtus.get(device, state.mtu_bytes) for device, state in states.items()}
        resized = [device for device, state in states.items() if state.mtu_bytes != mtus[device]]
        unlinked = [FastPathLink(self._place, device) for device in states if device not in self._indexes]
        failures: dict[str, str] = {}

        def make() -> dict[str, Indexes]:
            for position, error in request_changes(
                [links.mtu_request(each, mtus[each]) for each in resized]
            ).items():
                device = resized[position]
                failures[device] = f"its MTU can't be set to {mtus[device]}: {error.strerror}"
            wanted = {link: mtus[link.device] for link in unlinked if link.device not in failures}
            failures.update((link.device, reason) for link, reason in veth.make_links(wanted).items())
            made = {}
            for link in (each for each in wanted if each.device not in failures):
                try:
                    programs.lead(*(indexes := link.indexes()))
                    made[link.device] = indexes
                except OSError as error:
                    failures[link.device] = str(error)
            return made

        self._indexes |= await to_its_end(make)
        self._note_states(programs, {each: state for each, state in states.items() if each not in failures})
        return failures

    def _note_states(self, programs: "Programs", states: Mapping[str, LinkState]) -> None:
        for device, state in states.items():
            programs.change_port(*self._indexes[device], is_near=not state.leads_away)
        for port in [id for id, device in self._devices.items() if device in states]:
            self._set_learning(port)

    async def _remove(self, device: str) -> None:
        if (known := self._indexes.pop(device, None)) is not None and self.programs is not None:
            self.programs.part(known.device, known.inner)
        for port in (id for id, each in self._devices.items() if each == device):
            self.on_device(port, None)
        await to_its_end(FastPathLink(self._place, device).remove)

    # -- learning

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._unclaimed and any(key.kind == "port" for key in dirty):
            self._woken.set()
        general = ("network", "room", "uplinks", *(kind for each in self._reasons for kind in each.kinds))
        if any(key.kind in general for key in dirty):
            ports = set(self._devices)
        else:
            ports = {key.id for key in dirty if key.kind == "port"}
            ports.update(*(each.ports_of(self._engine.view, dirty) for each in self._reasons))
        for port in ports:
            if port in self._devices:
                self._set_learning(port)

    def flows_settled(self) -> None:
        """Let ports learn whose reasons have ended: the switch decides by the present view."""
        held_back, self._held_back = self._held_back, set()
        for port in held_back & self._devices.keys():
            self._set_learning(port)

    def _set_learning(self, id: str) -> None:
        """Learn the flows of a port, unless a part needs all its packets in the switch."""
        view, indexes = self._engine.view, self._indexes.get(self._devices[id])
        port, endpoint = view.get(Port, id), view.endpoint(id)
        network = None if port is None else view.get(Network, port.network)
        reasons = [each for each in self._reasons if port is not None and each.applies(view, port)]
        if any(each.outlasts_view for each in reasons):
            self._held_back.add(id)
        if self.programs is None or indexes is None or network is None:
            return
        self.on_device(id, indexes.device)
        is_free = endpoint is not None and not reasons and id not in self._held_back
        mark = None if endpoint is None else dscp(Lens(view), endpoint)
        segment = (view.get(Uplinks, "") or Uplinks()).segment(network)
        with suppress(OSError):  # If the map is full, the port learns nothing.
            self.programs.change_port(
                indexes.device,
                indexes.inner,
                vni=network.vni,
                mtu=view.mtu_bytes(network) or 0,
                learns=is_free and self._is_on,
                is_marked=mark is not None,
                dscp=mark or 0,
                is_on_wire=segment is not None and place_of(segment)[1] is None,
            )
