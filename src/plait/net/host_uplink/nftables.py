"""The host uplink's table in the kernel, and notices of other programs' changes. Source: nft(8)."""

import socket

from plait.net.host_uplink.ruleset import TABLE, Ruleset
from plait.net.namespaces import output, run
from plait.net.netlink_messages import messages

_NETLINK_NETFILTER, _NFNLGRP_NFTABLES = 12, 7
_OF_RULES = {10 << 8 | kind for kind in (0, 2, 3, 5, 6, 8)}
"""NFT_MSG_NEW* and NFT_MSG_DEL* of tables, chains and rules. Sets change often, and matter to no check."""


class Table:
    """Keeps the table as wanted. Its methods raise NamespaceUnusable."""

    def __init__(self) -> None:
        self._script = self._listed = ""

    def is_intact(self) -> bool:
        """Return whether the table is as this object left it."""
        return bool(self._listed) and _listed() == self._listed

    def write(self, ruleset: Ruleset, *, is_intact: bool) -> None:
        """Replace the rules, unless the table is intact and has these."""
        script = ruleset.text()
        if script == self._script and is_intact:
            return
        self._script = self._listed = ""
        # The listing is part of no transaction: an empty one means that another program was faster.
        run("nft", "--file", "-", lines=script)
        self._script, self._listed = script, _listed()


def remove() -> None:
    """Remove the table, if it exists. Raises NamespaceUnusable."""
    run("nft", f"add table {TABLE}; delete table {TABLE}")


def subscribe() -> socket.socket:
    """Return a socket that gets a notice of each change in nftables. Raises OSError."""
    changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_NETFILTER)
    changes.bind((0, 1 << _NFNLGRP_NFTABLES - 1))
    return changes


def changes_rules(notice: bytes) -> bool:
    """Return whether a notice is about a table, a chain or a rule."""
    return any(kind in _OF_RULES for kind, _ in messages(notice))


def _listed() -> str:
    return output("nft", f"list table {TABLE}", may_fail=True)
