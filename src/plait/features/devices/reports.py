"""A host's writes to the store for its devices: its report, and the changes of their ports."""

import asyncio
import time
from collections.abc import Mapping, Sequence

import structlog
from msgspec.structs import replace

from plait.agent.part import Part
from plait.agent.report.own_records import OwnReport
from plait.features.devices.model import Device, DeviceHost
from plait.features.devices.records import REPORT
from plait.intent import IntentError
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.store.api import Item, Store, StoreError, Write
from plait.store.reads import readable

log = structlog.get_logger("plait.devices")


class HostReport(OwnReport[DeviceHost]):
    """The writer of the host's report, by the host's name."""

    WHAT = "the report of devices"
    KIND = REPORT

    def _due(self, id: str, record: DeviceHost | None, found: Mapping[str, Item]) -> Write | None:
        """Keep the stored time of a handshake that WireGuard has forgotten, as it does at a boot."""
        if record is None:
            return super()._due(id, None, found)
        stored = next(readable(DeviceHost, found), None)
        earlier = {} if stored is None else stored.handshakes
        merged = replace(
            record, handshakes={id: at or earlier.get(id, 0) for id, at in record.handshakes.items()}
        )
        return None if merged == stored else super()._due(id, merged, found)


class PortChanges(Part):
    """Moves the ports of devices to this host, disables those of expired devices, and deletes leftovers.

    A change that fails is not repeated here, because the next poll of the handshakes asks for it again.
    """

    def __init__(self, store: Store, host: str) -> None:
        self._store = store
        self._host = host
        self._claimed: Sequence[Device] = ()
        self._expired: Sequence[Device] = ()
        self._unowned: Sequence[Port] = ()
        self._wake = asyncio.Event()
        self._may_write = False

    def allow_writes(self, is_allowed: bool) -> None:
        self._may_write = is_allowed

    def want(self, *, claimed: Sequence[Device], expired: Sequence[Device], unowned: Sequence[Port]) -> None:
        """Replace the devices that have shaken hands here while their port is elsewhere, and the expired."""
        self._claimed, self._expired, self._unowned = claimed, expired, unowned
        if self._may_write and (claimed or expired or unowned):
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while await self._wake.wait():
            from plait.features.devices.intent import delete_leftover, disable_expired, take_over

            self._wake.clear()
            try:
                for device in self._claimed:
                    if await take_over(self._store, device.id, self._host):
                        log.info("device has moved to this host", device=device.name, project=device.project)
                for device in self._expired:
                    if await disable_expired(self._store, device.id, time.time()):
                        log.info("device has expired", device=device.name, project=device.project)
                for port in self._unowned:
                    if await delete_leftover(self._store, port):
                        log.info("port of a deleted device is deleted", port=port.name, project=port.project)
            except (StoreError, IntentError, Invalid) as error:
                log.warning("the port of a device can't be changed, trying again", reason=str(error))
