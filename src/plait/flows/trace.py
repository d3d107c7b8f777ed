"""Simulates a switch for one packet: the flows it meets, table by table, and where its copies end.

Pure, from the same bytes that the switch gets; tests hold it equal to `ofproto/trace` of a real Open vSwitch.

Rule 1: of the flows that match in a table, the one with the highest priority counts; without any, it drops.
Rule 2: a packet is not sent back out of the port that it came in by, unless a flow outputs to IN_PORT.
Rule 3: what a bucket of a group does to a packet is not seen by what follows the group.
Rule 4: what `ct` sends to a table comes there after all else is done, with its fields and registers, and with
the given state of its connection, or that which a tracker remembers; no other table sees that state.
Rule 5: which of several links a packet takes depends on a hash; the caller chooses the link.
Rule 6: a packet that `ct` sends to a table is looked up again by the datapath, and so is one for which a
group selects by a hash. Open vSwitch's own datapath does that RECIRCULATIONS_MAX times, and drops the packet
where it should once more. A tunnel's decapsulation counts as one. A choice among backends does not count,
because only the kernel's datapath makes it by a group.
Source: OpenFlow 1.4.0, 5; ovs-actions(7); MAX_RECIRC_DEPTH in lib/dpif-netdev.c of 3.1.

Whether a real switch takes the same path as the simulated one, by the output of `ofproto/trace`.

A step is (table, priority, cookie): enough to tell flows apart, whatever numbers a switch gave its ports.
"""

import re
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from plait.flows import reasons
from plait.flows.connection import FIRST, State
from plait.flows.flow import Flow, Group
from plait.flows.lookup import FlowTable
from plait.flows.packet import Packet, read, whole, write
from plait.flows.pipeline import ASIDE
from plait.flows.punt import Punt
from plait.flows.tracker import FixedState, Seen, Tracker
from plait.flows.trunk import TAGGED
from plait.model.recent import memo
from plait.wire.internet import ETH_IPV4, ETH_IPV6
from plait.wire.openflow import parsed
from plait.wire.openflow.decode import decode_buckets, decode_instructions
from plait.wire.openflow.mods import GroupType

DEPTH_MAX: Final = 64
STEPS_MAX: Final = 4096
"""Where Open vSwitch gives up on a packet: resubmits inside each other, and lookups in all."""
RECIRCULATIONS_MAX: Final = 6

_REFUSED: Final = bytes((Punt.REFUSED,))
_LOGGED: Final = bytes((Punt.LOG,)), bytes((Punt.DROPPED,))
_OF_CONNECTION: Final = ("ct_state", "ct_zone", "ct_mark", "ct_label")
_FOUND_IN: Final = "zone that found its connection"
_LEFT_BEHIND: Final = frozenset(
    {
        _FOUND_IN,
        "in_port",
        "tun_id",
        "tun_src",
        "tun_dst",
        "tun_ipv6_src",
        "tun_ipv6_dst",
        "metadata",
        *_OF_CONNECTION,
        *(f"reg{i}" for i in range(16)),
    }
)
"""The fields that belong to a packet's stay in one switch, and are not on the wire."""
SwitchStep = tuple[int, int, int]

_STEP: Final = re.compile(r"^ *(\d+)\. (?:.*, )?priority (\d+), cookie (0x[0-9a-f]+)$", re.MULTILINE)


class Step(msgspec.Struct, frozen=True):
    """A table that the packet went through, and the flow that it met there (None: no flow matched)."""

    table: int
    flow: Flow | None


class Delivered(msgspec.Struct, frozen=True):
    """Out of a port of the switch; `packet` as it leaves."""

    ofport: int
    packet: Packet


class Sent(msgspec.Struct, frozen=True):
    """Into a tunnel: to the host with this underlay address (a number; 0 if no flow set one)."""

    ofport: int
    tun_id: int
    vtep: int
    is_v6: bool
    packet: Packet


class Answered(msgspec.Struct, frozen=True):
    """Back out of the port that it came in by."""

    packet: Packet


class Punted(msgspec.Struct, frozen=True):
    """To the controller."""

    userdata: bytes
    packet: Packet


class Dropped(msgspec.Struct, frozen=True):
    """`table` is the last one that the packet was in. `is_noted`: the agent is shown its beginning."""

    table: int
    reason: str
    is_noted: bool = False


End = Delivered | Sent | Answered | Punted | Dropped


class Tracked(msgspec.Struct, frozen=True):
    """A look at connection tracking. `is_committed`: the connection is known from then on."""

    zone: int
    is_committed: bool


class Trace(msgspec.Struct, frozen=True):
    """The path of a packet through one switch. A packet that is copied has several ends.

    `links`: between how many links a hash decided, each time that one did. `recirculations`: how often the
    datapath looked it up again, on the path with the most.
    """

    steps: tuple[Step, ...]
    ends: tuple[End, ...]
    tracked: tuple[Tracked, ...] = ()
    links: tuple[int, ...] = ()
    recirculations: int = 0

    @property
    def arrivals(self) -> tuple[End, ...]:
        """Where copies went on to; empty when the packet is lost."""
        return tuple(end for end in self.ends if not isinstance(end, Dropped))

    @property
    def drop(self) -> Dropped | None:
        """Why the packet is lost; None while a copy of it goes on."""
        if self.arrivals:
            return None
        return next(end for end in reversed(self.ends) if isinstance(end, Dropped))


class NotSimulated(Exception):
    """A flow does something that no flow of Plait does; the message names it."""


class _Paused(Exception):
    """The packet waits for the agent, and so do all actions that were still to come."""


class Switch:
    """The flows and groups of one switch. `tunnels`: its ports into tunnels (`remote_ip=flow`).

    `unfollowed`: tables whose copies of a packet are left out of its trace.
    """

    def __init__(
        self,
        flows: Iterable[Flow],
        groups: Iterable[Group],
        tunnels: Iterable[int] = (),
        *,
        unfollowed: Container[int] = (),
    ) -> None:
        by_table: dict[int, list[Flow]] = {}
        for flow in flows:
            by_table.setdefault(flow.table, []).append(flow)
        self.tables = {table: FlowTable(rows) for table, rows in by_table.items()}
        self.groups = {group.id: group for group in groups}
        self.tunnels = frozenset(tunnels)
        self.unfollowed = unfollowed

    def trace(
        self,
        packet: Packet,
        in_port: int,
        *,
        tun_id: int = 0,
        tun_src: int = 0,
        state: State = FIRST,
        link: int = 0,
        tracker: Tracker | None = None,
    ) -> Trace:
        """Send `packet` in by a port; what comes from a tunnel has a `tun_id`. Raises NotSimulated.

        `tun_src`: the far end's IPv4 address. `state`: the state that every conntrack lookup reports;
        a `tracker` reports what it remembers instead, and translates. `link`: which of several links it
        takes, modulo how many there are.
        """
        walk = _Walk(self, packet.size_bytes, FixedState(state) if tracker is None else tracker, link)
        fields = {**_as_matched(packet.fields), "in_port": in_port}
        fields |= {name: value for name, value in (("tun_id", tun_id), ("tun_src", tun_src)) if value}
        walk.go(fields, recirculations=1 if in_port in self.tunnels else 0)
        return Trace(
            tuple(walk.steps), tuple(walk.ends), tuple(walk.tracked), tuple(walk.links), walk.recirculations
        )


_Act = parsed.Action | parsed.GotoTable


class _Walk:
    """One packet in the pipeline: fields and registers change as it goes."""

    def __init__(
        self, switch: Switch, size_bytes: int | None, tracker: FixedState | Tracker, link: int
    ) -> None:
        self._switch = switch
        self._size_bytes = size_bytes
        self._tracker = tracker
        self._link = link
        self._depth = 0
        self._waiting: deque[tuple[int, dict[str, int], int]] = deque()
        self._recirculated = 0
        self.steps: list[Step] = []
        self.ends: list[End] = []
        self.tracked: list[Tracked] = []
        self.links: list[int] = []
        self.recirculations = 0
        self._found: dict[int, Seen] = {}

    def go(self, fields: dict[str, int], *, recirculations: int) -> None:
        """From the first table on, and then on with what came back from connection tracking."""
        self._waiting.append((0, fields, recirculations))
        while self._waiting:
            table, fields, self._recirculated = self._waiting.popleft()
            self.recirculations = max(self.recirculations, self._recirculated)
            try:
                self.look_up(table, fields)
            except _Paused as paused:
                self.ends += paused.args

    def look_up(self, table: int, fields: dict[str, int]) -> None:
        """Find the flow of a table and run its instructions."""
        if self._depth > DEPTH_MAX or len(self.steps) >= STEPS_MAX:
            raise NotSimulated(f"table {table} is reached again and again: the flows form a loop")
        flows = self._switch.tables.get(table)
        flow = None if flows is None else flows.lookup(fields)
        self.steps.append(Step(table, flow))
        before = self._onward()
        if flow is not None:
            self._apply(_acts(flow.instructions), table, fields)
        if self._onward() == before:
            self.ends.append(Dropped(table, reasons.of_drop(table, flow)))

    def _onward(self) -> tuple[int, int, int]:
        """Return three counts: one of them grows whenever something happens to the packet."""
        return len(self.steps), len(self.ends), len(self._waiting)

    def _apply(self, actions: Sequence[_Act], table: int, fields: dict[str, int]) -> None:
        """Do these actions."""
        for index, action in enumerate(actions):
            match action:
                case parsed.GotoTable(following):
                    self.look_up(following, fields)
                case parsed.SetField(name, value):
                    write(fields, whole(name), value)
                case parsed.Load(target, value):
                    write(fields, target, value)
                case parsed.Move(source, target):
                    write(fields, target, read(fields, source))
                case parsed.CheckPktLarger(size_bytes, target):
                    if self._size_bytes is None:
                        for is_larger in (True, False):
                            either = dict(fields)
                            write(either, target, is_larger)
                            self._apply(actions[index + 1 :], table, either)
                        return
                    write(fields, target, self._size_bytes > size_bytes)
                case parsed.Output(port) | parsed.OutputCut(port):
                    self._output(port, table, fields)
                case parsed.OutputReg(source):
                    self._output(read(fields, source), table, fields)
                case parsed.Group(number):
                    self._group(number, table, fields)
                case parsed.Resubmit() if action.table in ASIDE or action.table in self._switch.unfollowed:
                    pass
                case parsed.Resubmit():
                    self._depth += 1
                    self.look_up(action.table, fields)
                    self._depth -= 1
                case parsed.Clone(inner):
                    self._apply(inner, table, dict(fields))
                case parsed.Controller(userdata=userdata) if userdata == _REFUSED:
                    self.ends.append(Dropped(table, reasons.of_punt(userdata), is_noted=True))
                case parsed.Controller(userdata=userdata) if userdata[:1] in _LOGGED:
                    pass  # The agent gets a copy for its log, and the packet goes on or is dropped.
                case parsed.Controller(pause=True):
                    raise _Paused(Punted(action.userdata, self._on_the_wire(fields)))
                case parsed.Controller():
                    self.ends.append(Punted(action.userdata, self._on_the_wire(fields)))
                case parsed.Ct():
                    self._track(action, table, fields)
                case parsed.CtClear():
                    _forget_connection(fields)
                    fields.pop(_FOUND_IN, None)
                case parsed.DecTtl() if fields.get("eth_type") not in (ETH_IPV4, ETH_IPV6):
                    pass
                case parsed.DecTtl():
                    if fields.get("nw_ttl", 0) <= 1:
                        self.ends.append(Punted(b"", self._on_the_wire(fields)))
                        return
                    fields["nw_ttl"] -= 1
                case parsed.Multipath(n_links=n_links, target=target):
                    self.links.append(n_links)
                    write(fields, target, self._link % n_links)
                case parsed.PushVlan():
                    fields["vlan_vid"] = TAGGED
                case parsed.PopVlan():
                    fields.pop("vlan_vid", None)
                case _:
                    raise NotSimulated(f"{type(action).__name__} is not simulated")

    def _track(self, action: parsed.Ct, table: int, fields: dict[str, int]) -> None:
        """A copy comes back in the table that the action names; this one forgets its connection.

        A zone that found it does not look again, whatever became of the packet since, unless another one did.
        """
        zone = action.zone if isinstance(action.zone, int) else read(fields, action.zone)
        self.tracked.append(Tracked(zone, action.commit))
        nat = next((each for each in action.actions if isinstance(each, parsed.Nat)), None)
        if fields.get(_FOUND_IN) == zone:
            seen = self._found[zone]
        else:
            seen = self._tracker.find(zone, fields, commit=action.commit, nat=nat)
        fields.pop(_FOUND_IN, None)
        if seen.connection is not None:
            self._found[zone], fields[_FOUND_IN] = seen, zone
        back = {**fields, "ct_zone": zone, **seen.fields}
        self._apply([each for each in action.actions if each is not nat], table, back)
        if action.commit:
            seen.remember(back)
        if nat is not None:
            seen.translate(back)
            seen.translate(fields)
        if action.table is not None:
            self._recirculate(table, action.table, back)
        _forget_connection(fields)

    def _recirculate(self, table: int, following: int, fields: dict[str, int]) -> None:
        """Have the datapath look the packet up again, if it still does."""
        if self._recirculated < RECIRCULATIONS_MAX:
            self._waiting.append((following, fields, self._recirculated + 1))
        else:
            self.ends.append(Dropped(table, reasons.RECIRCULATED))

    def _output(self, port: int, table: int, fields: dict[str, int]) -> None:
        packet = self._on_the_wire(fields)
        match port:
            case 0xFFFFFFF8 | 0xFFF8:
                self.ends.append(Answered(packet))
            case 0xFFFFFFFD | 0xFFFD:
                self.ends.append(Punted(b"", packet))
            case _ if port == fields["in_port"]:
                self.ends.append(Dropped(table, "it would leave by the port that it came in by"))
            case _ if port in self._switch.tunnels:
                vtep, vtep_v6 = fields.get("tun_dst", 0), fields.get("tun_ipv6_dst", 0)
                self.ends.append(Sent(port, fields.get("tun_id", 0), vtep or vtep_v6, not vtep, packet))
            case _:
                self.ends.append(Delivered(port, packet))

    def _group(self, number: int, table: int, fields: dict[str, int]) -> None:
        group = self._switch.groups.get(number)
        buckets = () if group is None else _buckets(group.buckets)
        if group is None or not buckets:
            self.ends.append(Dropped(table, f"group {number} has no buckets"))
            return
        before = self._recirculated
        if group.type == GroupType.SELECT and len(choices := tuple(dict.fromkeys(buckets))) > 1:
            self.links.append(len(choices))
            buckets = (choices[self._link % len(choices)],)
        elif group.type == GroupType.SELECT:
            if before >= RECIRCULATIONS_MAX:
                self.ends.append(Dropped(table, reasons.RECIRCULATED))
                return
            self._recirculated += 1
            self.recirculations = max(self.recirculations, self._recirculated)
        for actions in buckets if group.type == GroupType.ALL else buckets[:1]:
            self._apply(actions, table, dict(fields))
        self._recirculated = before

    def _on_the_wire(self, fields: Mapping[str, int]) -> Packet:
        kept = {name: value for name, value in fields.items() if name not in _LEFT_BEHIND and value}
        return Packet(kept, self._size_bytes)


def _forget_connection(fields: dict[str, int]) -> None:
    for name in _OF_CONNECTION:
        fields.pop(name, None)


def _as_matched(fields: Mapping[str, int]) -> Mapping[str, int]:
    """The transport header of a fragment that is not the first counts as zeros.

    Source: ovs-ofctl(8), set-frags nx-match.
    """
    if not fields.get("ip_frag", 0) & _LATER:
        return fields
    return {name: 0 if name.split("_")[0] in _TRANSPORTS else value for name, value in fields.items()}


_LATER: Final = 2
"""The bit of `ip_frag` that marks all fragments but the first (ovs-fields(7))."""
_TRANSPORTS: Final = frozenset({"tcp", "udp", "sctp", "icmpv4", "icmpv6"})


@memo(100_000)
def _acts(instructions: bytes) -> tuple[_Act, ...]:
    """Return the actions of a flow, in their order. Raises NotSimulated."""
    acts: list[_Act] = []
    for instruction in decode_instructions(instructions):
        match instruction:
            case parsed.ApplyActions(actions):
                acts.extend(actions)
            case parsed.GotoTable():
                acts.append(instruction)
            case parsed.Meter():
                pass  # One packet is within every rate.
            case _:
                raise NotSimulated(f"{type(instruction).__name__} is not simulated")
    return tuple(acts)


@memo(10_000)
def _buckets(data: bytes) -> tuple[tuple[parsed.Action, ...], ...]:
    """The actions of every bucket. Raises MalformedMessage."""
    return tuple(actions for *_, actions in decode_buckets(data))


def steps_of(text: str) -> tuple[SwitchStep, ...]:
    """The flows that `ofproto/trace` names; those without a cookie are not ours (other bridges, misses)."""
    steps = ((int(table), int(priority), int(cookie, 16)) for table, priority, cookie in _STEP.findall(text))
    return tuple(each for each in steps if each[0] not in ASIDE)


def expected_steps(
    send: Callable[[Packet], Trace], packet: Packet, cookie_of: Callable[[Flow], int]
) -> tuple[SwitchStep, ...]:
    """Return the steps that `ofproto/trace` should print. Where the packet's size decides, it follows both
    paths: first that of a packet that is too large."""
    flows = (step.flow for step in send(Packet(packet.fields, None)).steps if step.flow is not None)
    return tuple((flow.table, flow.priority, cookie_of(flow)) for flow in flows)
