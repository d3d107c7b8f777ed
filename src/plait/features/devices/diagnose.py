"""Devices in events, and the limits of a device in `plait why`."""

import time

from plait.diagnose.extension import Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity
from plait.features import Placed
from plait.features.devices.model import Device
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.lookup.uses import uses_of
from plait.model.compose.applications import project_option
from plait.model.entities import Entity, Port
from plait.model.networks.addresses import is_host_mac
from plait.store import keys
from plait.store.api import Store


class DeviceSummary(Summary, frozen=True, kw_only=True, tag="device"):
    """A WireGuard client. Its port has a summary of its own."""

    network: str
    other_networks: tuple[str, ...]
    public_key: str
    hosts: tuple[str, ...]
    expires: str | None


class _Devices(Diagnosis):
    summaries = (Placed(DeviceSummary, before="floating"),)

    def describe(self, lens: RecordLens, record: Entity) -> DeviceSummary | None:
        if not isinstance(record, Device):
            return None
        return DeviceSummary(
            **identity(record),
            network=lens.name(keys.network(record.network), record.project),
            other_networks=tuple(lens.name(keys.network(id), record.project) for id in record.other_networks),
            public_key=record.public_key,
            hosts=record.hosts,
            expires=utc_text(record.expires_at),
        )

    async def refusal(self, store: Store, port: Port, *, is_external: bool) -> str:
        if not port.is_of_device:
            return ""
        device = next(iter((await uses_of(store, port.id)).by(Device)), None)
        if device is not None and device.is_expired(time.time()):
            command = f"plait device set {device.name} --expires 30d{project_option(device.project)}"
            return (
                f"device {device.name!r} has expired at {utc_text(device.expires_at)}: '{command}' renews it"
            )
        if is_external:
            return (
                f"{port.shown_name!r} is a device, whose tunnel reaches no host, and nothing outside of Plait"
            )
        return ""

    def separation(self, sender: Port, receiver: Port) -> str:
        if not sender.is_of_device or not is_host_mac(receiver.mac):
            return ""
        return f"{receiver.name!r} is a host's own port, and device {sender.name!r} reaches no host"


DIAGNOSIS = _Devices()
