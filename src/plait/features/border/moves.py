"""An address that two hosts announce, because it is moving between clusters or was given out twice. Pure.

Rule 1: a new route outranks those of other clusters for its address, by its MAC mobility sequence. So a third
host follows a move at once, even while it still has the routes of a host that has died.
Rule 2: a port gives up a virtual IP or a learned address to another cluster's route that outranks its own.
Rule 3: every other address stays with its port. It is a duplicate once it has outlasted any move.
Rule 4: a port that comes with its host's boot may have been replaced meanwhile. Its routes are marked as
`RETURNED`, and rank last, until the host has heard its neighbours and none has an address of the port.

A rack's machine is never outranked, because its leaf would give the address up.
"""

from collections.abc import Callable, Iterable, Iterator

from plait.features.border.model import HOLD_S
from plait.features.border.view import foreign_holders, foreign_vteps
from plait.model.entities import Port
from plait.model.health.faults import Fault
from plait.model.networks.flooding import REQUESTS
from plait.model.routing.border import ForeignMac
from plait.model.routing.route_targets import RETURNED, has_private_target
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Claim, LearnedAddresses, ResolvedEndpoint
from plait.model.view.view import View

MOVE_S = HOLD_S + 6
"""The time for which a moved address may still have its former route: a dead host's ends with its session."""
BOOT_S = 120
"""The time after a boot in which a new port counts as one that has returned."""


def foreign_owner(lens: Lens, network: str, address: str) -> ForeignMac | None:
    """Return the foreign machine that gets the packets for an address."""
    return min(foreign_holders(lens, network, address), key=_rank, default=None)


def _rank(machine: ForeignMac) -> tuple[bool, int, str]:
    return RETURNED in machine.targets, -machine.sequence, machine.mac


def returned_macs(
    view: View, network: str, is_marked: Callable[[str], bool | None], *, uptime_s: float, is_complete: bool
) -> set[str]:
    """Return the MACs of rule 4 in a network.

    `is_marked` returns whether this host's routes of a MAC have the mark, or None if there are none.
    `is_complete`: whether all neighbours have sent their routes.
    """
    lens, macs = Lens(view), set()
    has_heard = is_complete and any(foreign_vteps(lens, network))
    for id in view.members("plugged in", network):
        if (port := view.get(Port, id)) is None:
            continue
        marked = is_marked(port.mac)
        may_be_replaced = uptime_s < BOOT_S if marked is None else marked
        if may_be_replaced and (not has_heard or any(foreign_holders(lens, network, ip) for ip in port.ips)):
            macs.add(port.mac)
    return macs


def outranking_sequence(lens: Lens, network: str, address: str) -> int:
    """Return the lowest sequence by which a new route takes an address from other clusters."""
    return max((rival.sequence + 1 for rival in _in_clusters(lens, network, address)), default=0)


def _in_clusters(lens: Lens, network: str, address: str) -> Iterator[ForeignMac]:
    holders = foreign_holders(lens, network, address)
    return (machine for machine in holders if has_private_target(machine.targets))


def given_up(view: View, sequence_of: Callable[[str, str], int | None]) -> Iterator[Change]:
    """Yield the changes that remove the addresses of rule 2 from this host's ports.

    `sequence_of` returns the sequence with which this host announces a MAC and an address. It returns None
    until the route is announced, which will then outrank all present ones.
    """
    lens = Lens(view)

    def is_lost(endpoint: ResolvedEndpoint | None, address: str) -> bool:
        if endpoint is None:
            return False
        mac = endpoint.mac_of(address)
        rivals = _in_clusters(lens, endpoint.network, address)
        rival = min(((-machine.sequence, machine.mac) for machine in rivals), default=None)
        sequence = None if rival is None else sequence_of(mac, address)
        return rival is not None and sequence is not None and rival < (-sequence, mac)

    for claim in view.all(Claim):
        ips = tuple(ip for ip in claim.ips if not is_lost(view.endpoint(claim.port), ip))
        if ips != claim.ips:
            yield Change(Claim, claim.port, Claim(claim.port, ips) if ips else None)
    for learned in view.all(LearnedAddresses):
        endpoint = view.endpoint(learned.port)
        if endpoint is not None and REQUESTS in endpoint.multicast:
            kept = tuple((ip, mac) for ip, mac in learned.addresses if not is_lost(endpoint, ip))
            if kept != learned.addresses:
                record = LearnedAddresses(learned.port, kept) if kept else None
                yield Change(LearnedAddresses, learned.port, record)


class LastingDuplicates:
    """Holds each new duplicate back for `MOVE_S`. `deadline`: when the next one is due, if any.

    The first duplicates count at once, so that a restart of the agent does not hide them.
    """

    def __init__(self) -> None:
        self.deadline: float | None = None
        self._due: dict[str, float] | None = None

    def filter(self, duplicates: Iterable[Fault], now: float) -> list[Fault]:
        """Take all present duplicates, and return those to report."""
        present = [*duplicates]
        before, due_at = ({}, now) if self._due is None else (self._due, now + MOVE_S)
        due = self._due = {fault.subject: before.get(fault.subject, due_at) for fault in present}
        self.deadline = min((at for at in due.values() if at > now), default=None)
        return [fault for fault in present if due[fault.subject] <= now]
