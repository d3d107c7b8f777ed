"""Parts of OpenFlow that only tests send."""

from enum import IntEnum

from plait.wire.openflow.mods import FlowCommand, FlowMod
from plait.wire.openflow.ports import ALL_TABLES


class FlowFlag(IntEnum):
    """OFPFF_*; OpenFlow 1.4.0, 7.3.4.1."""

    SEND_FLOW_REM = 1
    CHECK_OVERLAP = 2
    RESET_COUNTS = 4
    NO_PACKET_COUNTS = 8
    NO_BYTE_COUNTS = 16


def delete_all_flows(*, cookie: int = 0, cookie_mask: int = 0, table: int = ALL_TABLES) -> FlowMod:
    """Delete every flow of a table whose cookie equals `cookie` under `cookie_mask`."""
    return FlowMod(FlowCommand.DELETE, table, cookie=cookie, cookie_mask=cookie_mask)
