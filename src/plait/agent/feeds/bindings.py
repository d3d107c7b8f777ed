"""Ports of this host that still exist, although their records below `bound/` were removed.

Plait writes a port and its copy below its host in one commit. So if only the copy is removed, another tool
did it. The port's own record decides: the port stays plugged in, and its copy is written again.
"""

from collections.abc import Collection

import structlog

from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Compare, Conflict, KeyAt, Put, Store, Write

log = structlog.get_logger("plait.store")

_TOGETHER = MAX_COMMIT_OPS // 2


async def put_back(store: Store, host: str, missing: Collection[Port]) -> dict[str, bytes]:
    """Write the copies of ports that are still on `host` again, and return their records by port id.

    Raises StoreError. Reads once for `_TOGETHER` ports, and writes only where something is wrong.
    """
    ports = list(missing)
    found: dict[str, bytes] = {}
    for start in range(0, len(ports), _TOGETHER):
        found |= await _put_back(store, host, ports[start : start + _TOGETHER])
    if found:
        log.warning("ports were removed from this host by another tool, put back", ports=len(found))
    return found


async def _put_back(store: Store, host: str, ports: list[Port]) -> dict[str, bytes]:
    named = {port.id: (keys.port(port.network, port.id), keys.bound(host, port.id)) for port in ports}
    while True:
        existing = (await store.get([key for both in named.values() for key in both])).items
        there: dict[str, bytes] = {}
        compares: list[Compare] = []
        writes: list[Write] = []
        for id, (key, copy) in named.items():
            if copy in existing:
                there[id] = existing[copy].value
            elif key in existing and _is_on(host, existing[key].value):
                there[id] = existing[key].value
                compares += KeyAt(key, existing[key].revision), KeyAt(copy, ABSENT)
                writes.append(Put(copy, there[id]))
        if not writes or not isinstance(await store.commit(compares, writes), Conflict):
            return there


def _is_on(host: str, record: bytes) -> bool:
    """Whether a port is on `host`; also if its record can't be read."""
    try:
        return decode(Port, record).host == host
    except Invalid:
        return True
