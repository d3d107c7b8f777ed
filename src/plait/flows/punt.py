"""The packets that flows hand to the agent: the reasons, and a bound on the rate of each.

Flows answer all that they can. The other packets pass a meter, so that no endpoint keeps the agent busy. If
the meter drops a packet, a sender that needs an answer repeats it. A port that fills a meter has to pass one
of its own before it, in the table SHARE (`features/port_limits/throttling.py`).
"""

from enum import IntEnum, unique
from typing import NamedTuple

from plait.flows.flow import Meter
from plait.flows.pipeline import Table
from plait.flows.registers import PUNTED_FOR
from plait.model.entities import MAX_VNI
from plait.wire.openflow.actions import controller, resubmit
from plait.wire.openflow.mods import MeterFlag, drop_band


@unique
class Punt(IntEnum):
    """Why a packet was handed over: the first byte of its userdata."""

    TOO_BIG = 1
    MEMBERSHIP = 2
    TTL_EXPIRED = 3
    NO_ROUTE = 4
    NO_HOST = 5
    NO_PORT = 6
    DHCP = 7
    DHCPV6 = 8
    ROUTER_SOLICITATION = 9
    LOG = 10
    CLAIM = 11
    UPLINK = 12
    NEIGHBOUR = 13
    PUBLISHED_ERROR = 14
    MTU_NOTE = 15
    MTU_RESTORE = 16
    ECHO_TAKEN = 17
    ECHO_ANSWERED = 18
    UNANSWERED = 19
    FRAGMENT = 20
    REFUSED = 21
    NEW_SENDER = 22
    LARGE_ECHO = 23
    SAMPLE = 24
    TUNNEL_PROBE = 25
    MISSED = 26
    BACKEND_REFUSAL = 27
    ARRIVAL = 29
    ASK = 30
    HINT = 31
    DROPPED = 32
    SCREENED = 33
    UNKNOWN_VTEP = 34
    NAME = 40
    PROBE = 50
    DIRECT_GATEWAY = 60
    DIRECT_OPENING = 61
    DIRECT_NUMBER = 62
    DIRECT_MESSAGE = 63
    DIRECT_CLOSING = 64
    DIRECT_ECHO = 65
    FOREIGN_CLAIM = 70
    FOREIGN_HOP = 71
    FOREIGN_ECHO = 72


def packets_per_s(id: int, rate: int, *, burst: int = 0) -> Meter:
    """Return a meter that lets so many packets a second through; as many at once, or `burst`."""
    return Meter(id, MeterFlag.PACKETS_PER_S | MeterFlag.BURST, drop_band(rate, burst=burst or rate))


UNDERLAY = MAX_VNI + 1
"""Stands for the network of packets that are in none: the agent takes no packet without one."""

_USUAL_PACKETS_PER_S = 100
_PACKETS_PER_S = {
    Punt.DHCP: 10_000,
    Punt.DHCPV6: 10_000,
    Punt.ROUTER_SOLICITATION: 1000,
    Punt.UPLINK: 300,
    Punt.DROPPED: 20,
    Punt.NEIGHBOUR: 1000,
    Punt.FRAGMENT: 3000,
    Punt.TUNNEL_PROBE: 1000,
    Punt.BACKEND_REFUSAL: 1000,
    Punt.DIRECT_OPENING: 2000,
    Punt.DIRECT_NUMBER: 2000,
    Punt.DIRECT_MESSAGE: 2000,
    Punt.DIRECT_CLOSING: 2000,
    Punt.DIRECT_ECHO: 2000,
}
"""Enough for a host whose endpoints all start at once. The other reasons concern people and errors."""


def rate_of(reason: Punt) -> int:
    """Return the packets a second that the meter of a reason lets through."""
    return _PACKETS_PER_S.get(reason, _USUAL_PACKETS_PER_S)


_WITH_OTHER_METERS = frozenset(
    (
        *(Punt.UNANSWERED, Punt.REFUSED, Punt.NEW_SENDER, Punt.SAMPLE, Punt.MISSED),
        *(Punt.ASK, Punt.HINT, Punt.NAME, Punt.PROBE, Punt.ARRIVAL, Punt.SCREENED),
        *(Punt.FOREIGN_CLAIM, Punt.FOREIGN_HOP, Punt.FOREIGN_ECHO, Punt.UNKNOWN_VTEP),
    )
)

METER_OF: dict[Punt, Meter] = {
    reason: packets_per_s(reason, rate_of(reason)) for reason in Punt if reason not in _WITH_OTHER_METERS
}
"""A meter for each reason, so that a flood of one kind does not crowd out the others."""

_ASKERS_PER_S, _READERS_PER_S, _FIRST_PACKETS_PER_S = 50, 500, 500

METERS_OF_ASKERS = tuple(packets_per_s(201 + number, _ASKERS_PER_S) for number in range(16))
"""Meters for requests without an answer, and for unknown senders. Ports are spread over them, so one that
scans or lies crowds out few others."""

NAMES_METER = packets_per_s(101, 30_000)
"""The meter for DNS queries to the host's own resolver."""

OUTSIDERS_NAMES_METER = packets_per_s(102, 10_000)
"""The same for containers outside Plait's networks, so that they can't use up the endpoints' meter."""

METERS_OF_READERS = tuple(packets_per_s(221 + number, _READERS_PER_S) for number in range(16))
"""Meters for requests for metadata. Ports are spread over them, so one that floods crowds out few others; its
own 64 KiB take 60 packets."""

METERS_OF_FIRST_PACKETS = tuple(packets_per_s(241 + number, _FIRST_PACKETS_PER_S) for number in range(16))
"""Meters for packets that wait for an unknown endpoint, on hosts that ask. Ports are spread over them."""

HINTS_METER = packets_per_s(Punt.HINT, 500)
"""The meter for other hosts' hints, on hosts that ask."""

SCREEN_METER = packets_per_s(Punt.SCREENED, 20)
"""The meter for the refused packets of confined hosts, while there are such hosts."""

UNKNOWN_VTEP_METER = packets_per_s(Punt.UNKNOWN_VTEP, 10)
"""The meter for the tunnel packets of unknown senders, on hosts that accept unencrypted tunnels."""

FOREIGN_CLAIMS_METER = packets_per_s(Punt.FOREIGN_CLAIM, 500)
FOREIGN_HOPS_METER = packets_per_s(Punt.FOREIGN_HOP, _USUAL_PACKETS_PER_S)
FOREIGN_ECHOES_METER = packets_per_s(Punt.FOREIGN_ECHO, _USUAL_PACKETS_PER_S)
"""On hosts with a border: the meters for foreign ARP and ND, for packets that wait for these, for echoes."""

METERS: tuple[Meter, ...] = (
    *METER_OF.values(),
    *METERS_OF_ASKERS,
    *METERS_OF_READERS,
    NAMES_METER,
)
"""The meters that every switch of ours has."""

CHECK_METERS, LOG_METERS = range(0x18000, 0x1C000), range(0x1C000, 0x20000)
"""Ids of meters, behind those of rate limits and of observers: for a port's answers to health checks, by its
OpenFlow number, and for a project's logged packets, by its number."""
OUTSIDE_CHECK_METERS = range(0x20000, 0x24000)
"""For the answers of a backend outside, by the number of its check."""

FIRST_OWN_METER = LOG_METERS.stop
"""Meters of flooding ports come last."""


class Pool(NamedTuple):
    """Packets that ports compete for. They are spread over `meters`, each full at `packets_per_s`."""

    reason: Punt
    packets_per_s: int
    meters: int = 1


_AGENT_BUSY_PER_S = 1000
"""DHCP's meters are for a moment in which all endpoints start; a port that goes on at this rate floods."""
_OF_ASKERS = Pool(Punt.UNANSWERED, _ASKERS_PER_S, len(METERS_OF_ASKERS))

POOL_OF: dict[int, Pool] = {
    **{
        reason: Pool(reason, rate_of(reason))
        for reason in (
            *(Punt.TOO_BIG, Punt.TTL_EXPIRED, Punt.NO_ROUTE, Punt.NO_HOST, Punt.NO_PORT),
            *(Punt.MEMBERSHIP, Punt.ROUTER_SOLICITATION, Punt.CLAIM, Punt.UPLINK),
            *(Punt.ECHO_TAKEN, Punt.LARGE_ECHO, Punt.FRAGMENT, Punt.DIRECT_OPENING),
        )
    },
    **{reason: Pool(reason, _AGENT_BUSY_PER_S) for reason in (Punt.DHCP, Punt.DHCPV6)},
    Punt.UNANSWERED: _OF_ASKERS,
    Punt.REFUSED: _OF_ASKERS,
    Punt.ASK: Pool(Punt.ASK, _FIRST_PACKETS_PER_S, len(METERS_OF_FIRST_PACKETS)),
    Punt.NAME: Pool(Punt.NAME, _READERS_PER_S, len(METERS_OF_READERS)),
}
"""The reasons of which a port has a share. The others are for packets from elsewhere, or for copies of
packets that must go on: a meter in SHARE drops the packet itself."""

RESOLVER = Pool(Punt.NAME, 20_000)
"""The queries that pass `NAMES_METER`. A busy machine's resolver reads fewer than that meter lets through."""


def meter_of_asker(ofport: int) -> Meter:
    """Return the meter that a port was assigned."""
    return METERS_OF_ASKERS[(ofport - 1) % len(METERS_OF_ASKERS)]


METER_LABELS = {
    **{meter.id: reason.name.lower() for reason, meter in METER_OF.items()},
    **{meter.id: "unknown_address" for meter in METERS_OF_ASKERS},
    **{meter.id: "metadata" for meter in METERS_OF_READERS},
    **{meter.id: "first_packet" for meter in METERS_OF_FIRST_PACKETS},
    HINTS_METER.id: "hint",
    SCREEN_METER.id: "screened",
    FOREIGN_CLAIMS_METER.id: "foreign_claim",
    FOREIGN_HOPS_METER.id: "foreign_hop",
    NAMES_METER.id: "names",
    OUTSIDERS_NAMES_METER.id: "names",
}
"""The label of each meter that bounds packets for the agent, or for the host's services."""


def meter_of_reader(ofport: int) -> Meter:
    """Return the meter for a port's requests for metadata."""
    return METERS_OF_READERS[(ofport - 1) % len(METERS_OF_READERS)]


def meter_of_logs(number: int) -> Meter:
    """Return the meter for the logged packets of the project with this number."""
    return packets_per_s(LOG_METERS[number], _USUAL_PACKETS_PER_S)


def punt(reason: Punt, max_bytes: int, *, note: bytes = b"", meter: Meter | None = None) -> bytes:
    """The action that hands the packet's first `max_bytes` to the agent; `note` follows the reason.

    `meter` stands in for the reason's own.
    """
    bounded = METER_OF[reason] if meter is None else meter
    pool = POOL_OF.get(reason)
    share = b"" if pool is None else PUNTED_FOR.set(pool.reason) + resubmit(Table.SHARE)
    return share + controller(userdata=bytes((reason,)) + note, max_len=max_bytes, meter_id=bounded.id)
