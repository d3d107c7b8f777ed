"""The numbers of the flow tables. Nothing else in Plait knows a table's number.

    tables/        each table's purpose, match fields, next tables and priorities, stage by stage
    priority.py    the classes of these declarations
    registers.py   the registers that a packet carries from table to table

A packet moves to tables with higher numbers, except by the returns that a table declares. Each of these
states why it can't loop. Gaps between the numbers are reserved for future tables.

docs/design/pipeline.md is generated from the declarations, with a picture and the paths of three packets.
"""

from collections.abc import Mapping
from enum import IntEnum, unique
from typing import Final


@unique
class Table(IntEnum):
    """Table numbers; the order is the pipeline's."""

    CLASSIFY = 0
    SCREEN = 1
    PEERS = 2
    HOST = 3
    BORDER = 4
    PORT_SECURITY = 5
    CHAIN_END = 6
    DIRECT_FROM = 7
    DIRECT_TO = 8
    DIRECT_JOINED = 9
    RESOLVE = 10
    ANSWER = 11
    ANSWER_ND = 12
    PLUGIN_EGRESS = 13
    BORDER_TO = 14
    SERVICE = 15
    BACKEND = 16
    SLOT = 17
    OTHER_BACKEND = 18
    HAIRPIN = 19
    EGRESS = 20
    EGRESS_RULES = 21
    EGRESS_ADMIT = 22
    BORDER_BACKEND = 23
    BORDER_SLOT = 24
    GATEWAY = 25
    ROUTE = 26
    NEXT_HOP = 27
    BORDER_FLOOD = 28
    TUNNEL_SENDERS = 29
    EXIT = 30
    EXIT_NEW = 31
    LEAVE = 32
    OUTSIDE = 33
    UPLINK = 34
    ENTER = 35
    ENTER_FIT = 36
    ENTER_BACKEND = 37
    ENTER_SLOT = 38
    ENTER_OTHER_SLOT = 39
    NEIGHBOUR = 40
    LOCAL = 41
    LARGE_ECHO = 42
    L2 = 45
    COPIES = 46
    CHAIN = 48
    UNTRACKED = 49
    INGRESS_RULES = 50
    INGRESS_ADMIT = 51
    RESTORE = 52
    DIRECT_SENDER = 53
    DIRECT = 54
    TRANSPORT = 55
    ENCAPSULATE = 56
    HANDSHAKE = 57
    REFUSAL = 58
    DELIVER = 60
    PLUGIN_INGRESS = 61
    OBSERVE = 70
    OBSERVED_SENDER = 71
    OBSERVED_DOMAIN = 72
    OBSERVED_PROJECT = 73
    OBSERVED_SOURCE = 74
    OBSERVED_DESTINATION = 75
    OBSERVED_ENDPOINT = 76
    OBSERVED_TRAFFIC = 77
    SAMPLE = 78
    MIRROR = 90
    ASK = 100
    SHARE = 110
    AFFINITY = 120
    REMEMBER = 121
    EGRESS_LOG = 130
    INGRESS_LOG = 131


_NUMBERS: Final = frozenset(Table)

USUALLY_EMPTY: Final = (
    *(Table.SCREEN, Table.TUNNEL_SENDERS, Table.BORDER, Table.BORDER_TO),
    *(Table.BORDER_BACKEND, Table.BORDER_SLOT, Table.BORDER_FLOOD),
)
"""The tables that most hosts don't use, and that therefore have no flow for a miss."""

UNFOLLOWED: Final = (Table.MIRROR,)
"""The tables of copies that neither traces nor observations follow."""

ASIDE: Final = (Table.SHARE, Table.AFFINITY, Table.REMEMBER, Table.EGRESS_LOG, Table.INGRESS_LOG)
"""The subroutines that traces skip, because they depend on earlier packets, or only log."""

DECIDING: Final = frozenset(
    (
        *(Table.SERVICE, Table.BACKEND, Table.GATEWAY, Table.ROUTE, Table.NEXT_HOP),
        *(Table.EGRESS, Table.EGRESS_RULES, Table.INGRESS_RULES, Table.CHAIN),
        *(Table.PLUGIN_EGRESS, Table.PLUGIN_INGRESS),
    )
)
"""Tables where a new flow may take over packets that others have let pass."""


class ChainRefusal(IntEnum):
    """The values of the register STEP that CHAIN drops."""

    NOT_JOINED = 1
    NOT_CHAINED = 2


REFUSALS: Final[Mapping[int, Mapping[object, str]]] = {
    Table.CHAIN: {
        ChainRefusal.NOT_JOINED: "no router joins the receiver's network with those of its chain's functions",
        ChainRefusal.NOT_CHAINED: "the port belongs to a function, and takes only the packets of its chain",
    }
}
"""The tables that drop packets by their value of STEP, with the reason that each value stands for."""


def table_name(number: int) -> str:
    """The table's name in lower case; a number that is not ours as it is."""
    return Table(number).name.lower() if number in _NUMBERS else str(number)
