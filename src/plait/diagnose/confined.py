"""The effects of confined hosts on a connection, by the conditions of `model/view/screening.py`. Pure."""

from collections.abc import Iterator

from plait.diagnose.stand_ins import is_stand_in
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Port
from plait.model.view.screening import ungranted


def refusal(stored: Stored, port: Port, *, seen_by: str | None) -> str:
    """Return why a host refuses another host's port; "" if it does not."""
    confinement, network = (
        stored.confinement_of(port.host, seen_by=seen_by),
        stored.networks.get(port.network),
    )
    if confinement is None or network is None or is_stand_in(port):
        return ""
    lacking = ungranted(confinement, network, port.ips)
    return (
        lacking and f"{port.shown_name!r} is on confined host {port.host!r}, which has no right to {lacking}"
    )


def refusal_between(stored: Stored, sender: Port, receiver: Port) -> str:
    """Return why the host of one end refuses the other end; "" if neither does."""
    return refusal(stored, receiver, seen_by=sender.host) or refusal(stored, sender, seen_by=receiver.host)


def refusal_from_outside(stored: Stored, host: str, port: Port) -> str:
    """Return why a client that enters at a host is not forwarded to a port; "" if it is."""
    if stored.confinement_of(host, seen_by=port.host):
        return f"host {host!r} is confined, so it forwards clients outside only to its own endpoints"
    return refusal(stored, port, seen_by=host)


def groups_of(stored: Stored, port: Port, *, seen_by: str | None) -> tuple[str, ...]:
    """Return the security groups that a host counts a port among."""
    if (confinement := stored.confinement_of(port.host, seen_by=seen_by)) is None or is_stand_in(port):
        return port.groups
    if refusal(stored, port, seen_by=seen_by) or (grant := confinement.networks.get(port.network)) is None:
        return ()
    return tuple(filter(grant.has_group, port.groups))


def notes(stored: Stored, sender: Port | None, receiver: Port | None) -> Iterator[str]:
    """Yield the limits of a verdict whose ends are on confined hosts."""
    if sender is not None and sender.groups and sender.host in stored.confinements:
        yield f"confined host {sender.host!r} applies the sender's egress rules, so root there can skip them"
    for port in filter(None, (sender, receiver)):
        for group in sorted({*port.groups} - {*groups_of(stored, port, seen_by=None)}):
            yield (
                f"other hosts don't count {port.shown_name!r} as a member of "
                f"{stored.name_of('group', group)!r}, because host {port.host!r} has no grant for that"
            )
