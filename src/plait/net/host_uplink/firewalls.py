"""Writes Plait's rules into other programs' firewalls; `firewall/forward_rules.py` decides which, and where.

firewalld's table takes no rules from others. There the link joins the zone `trusted`, which has the same
target as the zone of Docker's bridges.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from plait.model.routing.host_uplink import version_of
from plait.net.devices.namespaces import NamespaceUnusable, run
from plait.net.firewall import forward_rules, listing
from plait.net.firewall.forward_rules import Edit
from plait.net.firewall.listing import NFT, Chain, Table
from plait.net.firewall.matches import Packet
from plait.net.host_uplink import link
from plait.net.host_uplink.link import DEVICE

_FIREWALLD, _ZONE = "inet firewalld", "--zone=trusted"
_ROUNDS = 5
"""Docker rearranges its chain several times while it starts."""


def egress_probes() -> list[Packet]:
    """Return packets of a connection to the internet from each prefix behind the link. Raises OSError."""
    devices = link.internet_devices()
    sources = (each for each in link.prefixes() if version_of(each) in devices)
    return [packet for each in sources for packet in forward_rules.egress(each, devices[version_of(each)])]


def open_all() -> list[Table]:
    """Put Plait's rules in their places, and return the tables. Raises NamespaceUnusable, OSError."""
    plan = partial(forward_rules.edit, probes=egress_probes())
    tables = listing.read()
    for _ in range(_ROUNDS):
        if not _apply(tables, plan):
            break
        tables = listing.read()
    else:
        raise NamespaceUnusable(f"another program keeps moving the rules for {DEVICE}: see 'nft monitor'")
    # The shortcut only saves time, so it gets one try. Whatever disturbs that try causes another call.
    with suppress(NamespaceUnusable):
        if _apply(tables, forward_rules.shortcut):
            tables = listing.read()
    if any(table.name == _FIREWALLD and not _has_zone(table) for table in tables):
        run("firewall-cmd", _ZONE, f"--change-interface={DEVICE}")
        tables = listing.read()
    return tables


def close_all() -> None:
    """Remove all rules that `open_all` has added. Raises NamespaceUnusable."""
    tables = listing.read()
    _apply(tables, forward_rules.removal)
    if any(table.is_firewalld for table in tables):
        run("firewall-cmd", _ZONE, f"--remove-interface={DEVICE}", may_fail=True)


def _edits(tables: Sequence[Table], plan: Callable[[Table, Chain], Edit]) -> Iterator[tuple[Table, Edit]]:
    for table in (each for each in tables if not each.is_firewalld and not each.is_of_docker):
        edits = (plan(table, base) for base in table.at("forward"))
        yield from ((table, edit) for edit in edits if edit.added or edit.removed)


def _apply(tables: Sequence[Table], plan: Callable[[Table, Chain], Edit]) -> bool:
    """Change each chain in one transaction, even if another one refuses; return whether any has changed."""
    edits, errors = list(_edits(tables, plan)), []
    for table, edit in edits:
        try:
            if table.tool == NFT:
                run(NFT, "--file", "-", lines="".join(f"{line}\n" for line in _for_nft(table, edit)))
            else:
                lines = f"*{table.name}", *_for_iptables(table, edit), "COMMIT"
                run(
                    f"{table.tool}-restore",
                    "--wait",
                    "--noflush",
                    lines="".join(f"{line}\n" for line in lines),
                )
        except NamespaceUnusable as error:
            errors.append(error)
    if errors:
        raise errors[0]
    return bool(edits)


def _for_nft(table: Table, edit: Edit) -> Iterator[str]:
    name, number = edit.at
    for rule in edit.added:
        handles = table.chains[name].handles
        verb, position = ("insert", f"position {handles[number]} ") if handles[number:] else ("add", "")
        yield f"{verb} rule {table.name} {name} {position}{rule.text(table)}"
    for name, number in edit.removed:
        yield f"delete rule {table.name} {name} handle {table.chains[name].handles[number]}"


def _for_iptables(table: Table, edit: Edit) -> Iterator[str]:
    """Rules are removed by their text, because another program may have shifted their numbers by now."""
    for name, number in edit.removed:
        yield table.chains[name].rules[number].replace("-A", "-D", 1)
    name, number = edit.at
    number -= sum(place.chain == name and place.number < number for place in edit.removed)
    for position, rule in enumerate(edit.added, number + 1):
        yield f"-I {name} {position} {rule.text(table)}"


def _has_zone(table: Table) -> bool:
    """Return whether firewalld has the device in a zone: the operator may have chosen another one."""
    return any(f'"{DEVICE}"' in rule for chain in table.chains.values() for rule in chain.rules)
