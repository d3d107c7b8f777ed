"""Parts of OpenFlow that only tests send."""

from plait.wire.openflow.mods import FlowCommand, FlowMod
from plait.wire.openflow.ports import ALL_TABLES


def delete_all_flows(*, cookie: int = 0, cookie_mask: int = 0, table: int = ALL_TABLES) -> FlowMod:
    """Delete every flow of a table whose cookie equals `cookie` under `cookie_mask`."""
    return FlowMod(FlowCommand.DELETE, table, cookie=cookie, cookie_mask=cookie_mask)
