"""A table of Plait's in nftables, and notices of other programs' changes. Source: nft(8)."""

import re
import shutil
import socket
from collections.abc import Iterable, Iterator, Mapping

from plait.net.devices.namespaces import output, run
from plait.net.ip.netlink_messages import DUMP, ask, attribute, attributes, join, messages

_NETLINK_NETFILTER, _NFNLGRP_NFTABLES = 12, 7
_OF_RULES = {10 << 8 | kind for kind in (0, 2, 3, 5, 6, 8)}
"""NFT_MSG_NEW* and NFT_MSG_DEL* of tables, chains and rules. Sets change often, and matter to no check."""
_GENERIC_BYTES, _NEW_RULE, _TABLE, _CHAIN = 4, 6, 1, 2  # nfgenmsg, NFT_MSG_NEWRULE, NFTA_RULE_*
_NEW_CHAIN, _NEW_GENERATION, _CHAIN_NAME = 10 << 8 | 3, 10 << 8 | 15, 3  # NFT_MSG_*, NFTA_CHAIN_NAME
_GET_ELEMENTS, _SET, _ELEMENTS = 10 << 8 | 13, 2, 3  # NFT_MSG_GETSETELEM, NFTA_SET_ELEM_LIST_*
_KEY, _PACKETS = (1, 1), (7, 2, 2)
"""The paths of attributes in an element: NFTA_SET_ELEM_KEY and NFTA_SET_ELEM_EXPR, down to their values."""
_NOTICE_BYTES = 256 * 1024
_MARK = "written-by-plait"
"""A chain that each write adds and deletes first. Its notice tells Plait's transactions from others."""
_RULE = re.compile(r"[^{] # handle \d+$", re.MULTILINE)
_WRITTEN_RULE = re.compile(r"^    (?!type )\S", re.MULTILINE)
"""A line of `chain` that is a rule."""


class Table:
    """The table `name` ("FAMILY NAME"), which Plait owns. Its methods block, and raise NamespaceUnusable."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._chains: tuple[str, ...] = ()
        self._listed = ""

    def write(self, *chains: str) -> None:
        """Replace the table's rules with those of these chains, in one transaction."""
        self._chains, self._listed = (), ""
        name, body = self._name, "".join(f"{each}\n" for each in chains)
        lines = f"add table {name}\nadd chain {name} {_MARK}\ndelete chain {name} {_MARK}\n"
        run("nft", "--file", "-", lines=f"{lines}flush table {name}\ntable {name} {{\n{body}}}\n")

    def ensure(self, *chains: str, is_suspect: bool = True) -> bool:
        """Write these chains unless the table has them; return whether it was as this object had left it.

        `is_suspect`: another program may have changed the table. Otherwise the table is not listed, so the
        next suspicion has nothing to compare it with, and writes it again.
        """
        is_intact = (
            (bool(self._listed) and self.listing() == self._listed) if is_suspect else bool(self._chains)
        )
        if chains != self._chains or not is_intact:
            self.write(*chains)
            # The listing is part of no transaction, so another program may have changed the table already.
            listed = self.listing() if is_suspect else ""
            is_as_written = len(_RULE.findall(listed)) == len(_WRITTEN_RULE.findall("\n".join(chains)))
            self._chains, self._listed = chains, listed if is_as_written else ""
        return is_intact

    def remove(self) -> None:
        """Remove the table, if it exists."""
        self._chains, self._listed = (), ""
        if shutil.which("nft") is not None:
            run("nft", f"delete table {self._name}", may_fail=True)

    def counted(self) -> dict[str, int]:
        """Return the packets of each rule with a counter, by the word before that counter."""
        listed = output("nft", f"list table {self._name}", may_fail=True)
        return {word: int(packets) for word, packets in re.findall(r"(\S+) counter packets (\d+)", listed)}

    def listing(self) -> str:
        """Return the table as nft prints it; "" if it does not exist."""
        return output("nft", "--handle", "--stateless", f"list table {self._name}", may_fail=True)


def chain(name: str, rules: Iterable[str], *, hook: str = "") -> str:
    """Return a chain for `Table`; each of `rules` is exactly one rule.

    `hook`: the words behind "type", as in "filter hook input priority 0".
    """
    lines = (f"type {hook};", *rules) if hook else rules
    return f"chain {name} {{\n" + "".join(f"    {line}\n" for line in lines) + "}"


def counted_elements(table: str, name: str) -> Iterator[tuple[bytes, int]]:
    """Yield the key and the packets of each element in a set with counters, of a table of the family inet.

    It starts no program, so it may be polled. Raises OSError.
    """
    names = attribute(_TABLE, f"{table}\0".encode()) + attribute(_SET, f"{name}\0".encode())
    for _, body in ask(_NETLINK_NETFILTER, _GET_ELEMENTS, DUMP, b"\1\0\0\0" + names):
        for _, element in attributes(_nested(body[_GENERIC_BYTES:], (_ELEMENTS,))):
            yield _nested(element, _KEY), int.from_bytes(_nested(element, _PACKETS))


def _nested(data: bytes, path: Iterable[int]) -> bytes:
    for kind in path:
        data = dict(attributes(data)).get(kind, b"")
    return data


def subscribe() -> socket.socket:
    """Return a socket that gets a notice of each change in nftables. Raises OSError."""
    return join(_NETLINK_NETFILTER, _NFNLGRP_NFTABLES)


class ForeignChanges:
    """Reads the notices of one socket, and passes over those that `Table` has caused."""

    def __init__(self) -> None:
        self._own_generation: bytes | None = None
        """The number of Plait's transaction whose notices are arriving, in any number of datagrams."""

    def concern(self, name: str, notices: socket.socket) -> bool:
        """Read all waiting notices; return whether another program may have changed a table of this name."""
        changed: set[str] = set()
        try:
            while True:
                changed.update(table for table, _ in self.chains(notices.recv(_NOTICE_BYTES)))
        except BlockingIOError:
            return name in changed
        except OSError:  # ENOBUFS: notices are lost.
            return True

    def chains(self, notice: bytes) -> Iterator[tuple[str, str]]:
        """Yield the table's name for each changed table, chain or rule; for a rule also its chain's name."""
        for kind, body in messages(notice):
            generation = body[2:_GENERIC_BYTES]
            if kind == _NEW_GENERATION:
                self._own_generation = None
            if kind not in _OF_RULES or generation == self._own_generation:
                continue
            fields = dict(attributes(body[_GENERIC_BYTES:]))
            if kind == _NEW_CHAIN and _name(fields, _CHAIN_NAME) == _MARK:
                self._own_generation = generation
            else:
                yield _name(fields, _TABLE), _name(fields, _CHAIN) if kind & 0xFF >= _NEW_RULE else ""


def _name(fields: Mapping[int, bytes], attribute: int) -> str:
    return fields.get(attribute, b"").rstrip(b"\0").decode(errors="replace")
