"""A table of Plait's in nftables, and notices of other programs' changes. Source: nft(8)."""

import re
import socket
from collections.abc import Iterator

from plait.net.namespaces import output, run
from plait.net.netlink_messages import attributes, join, messages

_NETLINK_NETFILTER, _NFNLGRP_NFTABLES = 12, 7
_OF_RULES = {10 << 8 | kind for kind in (0, 2, 3, 5, 6, 8)}
"""NFT_MSG_NEW* and NFT_MSG_DEL* of tables, chains and rules. Sets change often, and matter to no check."""
_GENERIC_BYTES, _NEW_RULE, _TABLE, _CHAIN = 4, 6, 1, 2  # nfgenmsg, NFT_MSG_NEWRULE, NFTA_RULE_*
_RULE = re.compile(r"[^{] # handle \d+$", re.MULTILINE)


class Table:
    """Keeps the table `name` ("FAMILY NAME") as wanted. Its methods raise NamespaceUnusable."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._script = self._listed = ""

    def is_intact(self) -> bool:
        """Return whether the table is as this object left it."""
        return bool(self._listed) and self._list() == self._listed

    def write(self, script: str, *, is_intact: bool) -> None:
        """Run a script that replaces the rules, unless the table is intact and has these."""
        if script == self._script and is_intact:
            return
        self._script = self._listed = ""
        run("nft", "--file", "-", lines=script)
        # The listing is part of no transaction: without a rule, another program has flushed the table since.
        listed = self._list()
        self._script, self._listed = script, listed if _RULE.search(listed) else ""

    def _list(self) -> str:
        return output("nft", "--handle", f"list table {self._name}", may_fail=True)


def script(table: str, *chains: str) -> str:
    """Return a script that gives a table these chains, in one transaction."""
    return f"add table {table}; flush table {table}; table {table} {{ {'; '.join(chains)}; }}\n"


def remove(table: str) -> None:
    """Remove a table, if it exists. Raises NamespaceUnusable."""
    run("nft", f"add table {table}; delete table {table}")


def subscribe() -> socket.socket:
    """Return a socket that gets a notice of each change in nftables. Raises OSError."""
    return join(_NETLINK_NETFILTER, _NFNLGRP_NFTABLES)


def changed_chains(notice: bytes) -> Iterator[tuple[str, str]]:
    """Yield the table's name for each changed table, chain or rule; for a rule also its chain's name."""
    for kind, body in messages(notice):
        if kind in _OF_RULES:
            fields = dict(attributes(body[_GENERIC_BYTES:]))
            names = fields.get(_TABLE, b""), fields.get(_CHAIN, b"") if kind & 0xFF >= _NEW_RULE else b""
            table, chain = (each.rstrip(b"\0").decode(errors="replace") for each in names)
            yield table, chain
