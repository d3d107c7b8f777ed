"""The records of devices in the store.

device/<d>/info          a device
device-host/<host>/<d>   its copy for each of its hosts
report/<host>/devices    a host's public key and handshakes, which only that host may write
"""

from collections.abc import Sequence

from msgspec.structs import replace

from plait.features.devices.model import Device, DeviceHost
from plait.intent.commit.transactions import gone, updated
from plait.store import keys
from plait.store.api import Revision, Write
from plait.store.kinds import BUNDLED, COPY, INTENT, LOCAL, RecordKind, no_record, records_of
from plait.store.relations import Derived

address_claim = keys.KeyPattern[str]("alloc/device-address/{address}")
on_host = keys.KeyPattern[str, str]("device-host/{host}/{id}")


def key_claim(public_key: str) -> str:
    """Return the claim of a public key: a host finds the sender of a packet by that key alone."""
    return f"{keys.ALLOCATIONS}device-key/{public_key.replace('/', '_')}"


def _derived(device: Device) -> Derived:
    """Its public key and addresses, its uses of its ports, and its copies below its hosts."""
    yield key_claim(device.public_key), device.id
    yield from ((address_claim(each), device.id) for each in device.addresses)
    yield from ((keys.used(each.port, Device.kind, device.id), device.name) for each in device.ports)
    yield from ((on_host(host, device.id), device) for host in device.hosts)


def _release(device: Device, port: str, revision: Revision) -> Sequence[Write]:
    """A device is deleted with its first port. Its host then deletes the others."""
    if port == device.port:
        return gone(records_of(device))
    others = tuple(each for each in device.others if each.port != port)
    return updated(device, replace(device, others=others), revision)[1]


def port_keys(device: Device) -> list[str]:
    return [keys.port(each.network, each.port) for each in device.ports]


DEVICE = RecordKind(
    keys.ROOT + "device/{id}/info",
    INTENT | BUNDLED,
    Device,
    names="device",
    derived=_derived,
    needs=port_keys,
    used_as=Device.kind,
    release=_release,
)
REPORT = RecordKind(keys.report("{host}", "devices"), LOCAL | BUNDLED, DeviceHost, screen=no_record)
KINDS = DEVICE, RecordKind(on_host.pattern, COPY | BUNDLED, Device, view_id="{id}"), REPORT
