"""The interface of a driver's parts, their further roles, and the list by which the driver reaches them.

Rule 1: a part overrides the methods that concern it, and the driver calls them on all parts of their role. So
neither the driver nor the switch's code knows which parts exist.
Rule 2: parts start in the order in which they were added, and are notified in the order of their `Turn`.
"""

from bisect import insort
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, auto
from functools import partial
from ipaddress import IPv4Network
from typing import Any, NamedTuple, TypeVar

from plait.agent.api.calls import Handler
from plait.agent.faults import OnFailure, raise_again
from plait.agent.punts.dispatch import Onward, Punts, PuntService
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Port
from plait.model.view.records import Key, KeyKind
from plait.model.view.view import View
from plait.net.devices.link_notices import LinkNames
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import PlugFailure, PlugRequest, Underlay

P = TypeVar("P", bound="Part")

Addition = Callable[[dict[str, Any], dict[str, Any]], Awaitable[None]]
"""Gets a call's request and another part's answer, and adds to that answer."""


class Turn(IntEnum):
    """The order in which parts are notified, above all of confirmed flows."""

    PAUSED_PACKETS = auto()
    """These parts only wake their tasks, which then run before those of other parts."""
    DATAPATH = auto()
    """The fast path and the switch's cache, so that later parts see changes that apply to all packets."""
    REPORTS = auto()
    """The announcements that other hosts wait for."""
    OTHERS = auto()
    BARRIERS = auto()
    """Last, because a barrier confirms the work of all other parts."""


class SwitchOnly(NamedTuple):
    """A reason why all packets of some ports must pass the switch's flows, and never the fast path."""

    applies: Callable[[View, Port], bool]
    kinds: tuple[KeyKind, ...]
    """The kinds of keys whose change may change the answer for any port."""
    outlasts_view: bool = False
    """It holds on until the switch has dropped the flows that it had for that reason."""
    ports_of: Callable[[View, set[Key]], Iterable[str]] = lambda view, dirty: ()
    """Return the ports (ids) whose answer may change with these keys, beyond `kinds` and their own."""


class MeshEntry(NamedTuple):
    """The WireGuard device that carries all packets to `network`, and this host's address there."""

    device: str
    address: str
    network: IPv4Network


class Part:
    """A piece of a driver. All methods do nothing by default.

    A part reads the view and reports its health through the `Engine` that it is given.
    """

    turn = Turn.OTHERS
    subparts: Sequence["Part"] = ()
    """Parts that are added with this one."""
    abilities: tuple[str, ...] = ()
    """Its entries in `LiveHost.abilities`."""
    switch_only: Sequence[SwitchOnly] = ()
    only_observes = False
    """No packet and no container depends on it, so its failure is only a warning."""
    is_vital = False
    """Policy passes it on its path to the switch, so its exception ends the driver."""
    takes_offloads = False
    """It takes the checksums and segments that new endpoints leave to their host."""
    link_names: Sequence[LinkNames] = ()
    """The veth pairs that it creates for endpoints. The switch is not told of their set-up."""

    async def run(self) -> None:
        """Work until cancelled. After an exception it is called again: see `supervision.py`."""

    async def leave(self, *, for_good: bool) -> None:
        """Clean up after an agent's parts have ended, the last one first. `for_good`: the host shuts down."""

    def handlers(self) -> Mapping[str, Handler]:
        """Return the calls that it answers on the host's socket."""
        return {}

    def additions(self) -> Mapping[str, Addition]:
        """Return its additions to the answers of earlier parts, by call."""
        return {}

    def punts(self) -> Mapping[Punt, PuntService]:
        """Return its services for packets that the switch hands over, by reason."""
        return {}

    def describe(self, here: LiveHost) -> LiveHost:
        """Return the host's record with this part's fields."""
        return here

    def allow_writes(self, is_allowed: bool) -> None:
        """Write records under the host's name, or stop because another agent has that name."""

    def confirmed(self) -> None:
        """Follow a portion of flows that the switch has confirmed."""


class UnderlayPart(Part):
    """A part that shapes or uses the path of packets below the switch's flows."""

    async def set_up_underlay(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Create the path of tunnels, after the bridge. Raises SwitchMisconfigured, and as `vswitch`."""

    def fit_underlay(self, underlay: Underlay) -> Underlay:
        """Return the underlay as that path carries packets now."""
        return underlay

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        """Use the bridge, which runs now. This is repeated before each `describe`."""

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        """Use these devices of uplinks, which have these MTUs."""

    def switch_commands(self) -> Iterable[tuple[str, ...]]:
        """Return the commands of ovs-appctl(8) that a restarted switch needs before its saved flows."""
        return ()


class DevicePart(Part):
    """A part that has devices at the switch, or follows those of ports."""

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep its ports or bridges until cancelled, which happens when the database is lost."""

    async def replace_devices(
        self, requests: Sequence[PlugRequest], attached: Callable[[str], str | None]
    ) -> Sequence[PlugRequest | PlugFailure]:
        """Return each request with the device that the switch is to have, or why it can't be met.

        `attached` returns the device that the switch has for a port (id).
        """
        return requests

    def devices_for(self, device: str) -> Iterable[str]:
        """Return the devices that `replace_devices` may put in the place of a port's own."""
        return ()

    async def unplugged(self, ports: Iterable[str]) -> None:
        """Remove its devices of these ports (ids), which were unplugged."""

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        """Note the devices by which the switch has these ports (ids) now; None: it has the port no more."""


class ContainerPart(Part):
    """A part that works inside the network namespaces of containers."""

    async def before_start(self, path: str, *, has_gateway: bool) -> None:
        """Prepare a namespace that has got a port, while its engine waits. `path` may not exist yet.

        `has_gateway`: the engine gets a gateway for that port, and so forwards the container's DNS queries.
        """


class ConnectionPart(Part):
    """A part that follows the connection to the switch. The methods are in the order of its life."""

    async def prepare(self, connection: OpenFlowConnection) -> None:
        """Prepare a switch before it is sent any flows. Raises SwitchUnavailable, SwitchRefused."""

    def switch_connected(self) -> None:
        """Note that the switch's flows are known, and that packets can be sent."""

    def answerable(self) -> Iterable[Onward]:
        """Return held packets that the flows just sent can answer, to be sent to the switch again."""
        return ()

    def serving(self, state: str) -> None:
        """Note that the switch has all flows that it accepts; `state` is "ok", or names the refused ones."""

    def switch_lost(self) -> None:
        """Note that the switch's flows are not known any more."""

    def stuck(self, reason: str) -> None:
        """Note a problem that keeps the driver from serving until the host is changed."""


class CachePart(Part):
    """A part that keeps decisions outside of the flows, or waits until the switch has none that are old."""

    async def catch_up(self) -> None:
        """Return when its work besides flows follows the view, because a barrier is to be confirmed."""

    def cache_flushed(self) -> None:
        """Note that the switch has no cached flow that is older than the last change."""

    def connections_deleted(self) -> None:
        """Forget the connections that were deleted from the switch's connection tracker."""

    def use_mesh(self, mesh: MeshEntry | None) -> None:
        """Let tunnel packets skip the host's routes and rules at this device; None forbids that at once."""


_ROLES = {name: role for role in Part.__subclasses__() for name in vars(role) if not name.startswith("_")}
"""The role that declares each method."""


class Task(Part):
    """A part that only runs, made of a lower layer's coroutine function."""

    def __init__(self, run: Callable[[], Awaitable[None]], *, is_vital: bool = False) -> None:
        self._run = run
        self.is_vital = is_vital

    async def run(self) -> None:
        await self._run()


class Parts:
    """The parts of one driver, with all that they declare. Iteration is in their turns."""

    def __init__(self, *parts: Part) -> None:
        self.as_added: list[Part] = []
        self.handlers: dict[str, Handler] = {}
        self.punts = Punts({})
        self.switch_only: list[SwitchOnly] = []
        self.link_names: list[LinkNames] = []
        self.on_failure: OnFailure = raise_again
        self._in_turn: list[Part] = []
        self.add(*parts)

    def add(self, *parts: Part) -> None:
        """Add parts with their subparts, before the driver runs."""
        for part in parts:
            for name, role in _ROLES.items():
                if callable(getattr(type(part), name, None)) and not isinstance(part, role):
                    raise TypeError(
                        f"{type(part).__name__}.{name} is never called: derive from {role.__name__}"
                    )
            self.as_added.append(part)
            insort(self._in_turn, part, key=lambda other: other.turn)
            self.handlers |= part.handlers()
            for call, addition in part.additions().items():
                self.handlers[call] = partial(_call_with_addition, self.handlers[call], addition)
            self.switch_only += part.switch_only
            self.link_names += part.link_names
            for reason, service in part.punts().items():
                self.punts.serve(reason, service)
            self.add(*part.subparts)

    def find(self, kind: type[P]) -> P | None:
        """Return the part of a class, for one that builds on it; None if none was added so far."""
        return next((part for part in self.as_added if isinstance(part, kind)), None)

    def get(self, kind: type[P]) -> P:
        """Return the part of a class that must have been added. Raises LookupError."""
        if (part := self.find(kind)) is None:
            raise LookupError(f"no {kind.__name__} was added before")
        return part

    def of(self, role: type[P]) -> list[P]:
        """Return the parts that have a role, in their turns."""
        return [part for part in self if isinstance(part, role)]

    def notify(self, role: type[P], call: Callable[[P], object]) -> None:
        """Call the parts that have a role, in their turns. One that fails does not hinder the next."""
        for part in self._in_turn:
            try:
                if isinstance(part, role):
                    call(part)
            except Exception as error:
                self.on_failure(part, error)

    def overriding(self, role: type[P], method: Callable[..., object]) -> list[P]:
        """Return the parts that have their own version of a role's method."""
        return [part for part in self.of(role) if getattr(type(part), method.__name__) is not method]

    def __iter__(self) -> Iterator[Part]:
        return iter(self._in_turn)


async def _call_with_addition(handler: Handler, addition: Addition, request: dict[str, Any]) -> object:
    answer: Any = await handler(request)
    await addition(request, answer)
    return answer
