"""Plans the pairs of patch ports of subports; see `flows/trunk.py`. Pure."""

import hashlib
from collections.abc import Iterator
from typing import Any

from plait.flows.trunk import trunk_end
from plait.flows.zones import LAST_PORT
from plait.net.ovs.vswitch.index import SUBPORT, SwitchIndex
from plait.net.ovs.vswitch.types import Interface


def subport_device(port_id: str) -> str:
    """Return the name of a subport's interface, where other ports have a device."""
    return f"ps-{_digest(port_id)}"


def trunk_device(port_id: str) -> str:
    """Return the name of its trunk end's."""
    return f"pt-{_digest(port_id)}"


def subport_rows(port_id: str, number: int, owned: dict[str, str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The rows of both Interfaces; `owned` are the external_ids of what Plait makes."""
    subport, end = subport_device(port_id), trunk_device(port_id)
    return (
        {
            "name": subport,
            "type": "patch",
            "options": {"peer": end},
            "ofport_request": number,
            "external_ids": {**owned, "iface-id": port_id},
        },
        {
            "name": end,
            "type": "patch",
            "options": {"peer": subport},
            "ofport_request": trunk_end(number),
            "external_ids": {**owned, SUBPORT: port_id},
        },
    )


def pair(index: SwitchIndex, port_id: str) -> Iterator[Interface]:
    """Yield those of a subport's two interfaces that exist."""
    for name in (subport_device(port_id), trunk_device(port_id)):
        if (interface := index.interfaces.get(name)) is not None:
            yield interface


def is_made(index: SwitchIndex, port_id: str) -> bool:
    """Whether the database has both interfaces, as `subport_rows` makes them."""
    both = {each.name: each for each in pair(index, port_id) if each.is_owned}
    subport, end = both.get(subport_device(port_id)), both.get(trunk_device(port_id))
    if subport is None or end is None or subport.bridge != end.bridge or subport.ofport_request is None:
        return False
    return end.ofport_request == trunk_end(subport.ofport_request)


def is_whole(index: SwitchIndex, subport: Interface) -> bool:
    """Whether the switch has both, and the trunk end by the number that flows know."""
    end = index.interfaces.get(trunk_device(subport.port_id or ""))
    if end is None or end.ofport is None or subport.ofport is None or subport.ofport > LAST_PORT:
        return False
    return end.bridge == subport.bridge and end.ofport == trunk_end(subport.ofport)


def number_taken(index: SwitchIndex, subport: Interface) -> str | None:
    """Return why the trunk end has another number than it needs; None if that is not so."""
    end = index.interfaces.get(trunk_device(subport.port_id or ""))
    if end is None or end.ofport is None or end.ofport == end.ofport_request:
        return None
    return (
        f"OpenFlow port number {end.ofport_request} is taken: give the interface that has it another one, "
        "ovs-vsctl set interface NAME ofport_request=NUMBER"
    )


def _digest(port_id: str) -> str:
    return hashlib.sha256(port_id.encode()).hexdigest()[:12]
