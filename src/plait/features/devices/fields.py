"""The fields and the row of a device."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TypedDict

from plait.features.devices.model import LAST_EXPIRY, Device, public_key, split_endpoint
from plait.features.devices.states import read_states
from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Notation, option, row_of
from plait.intent import Intent
from plait.intent.closing import named_groups
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.lookup import names
from plait.intent.policy.labels import labels
from plait.model import spelling
from plait.model.checks import Invalid


def moment(text: str) -> int:
    """Return a date or a time of ISO 8601 as seconds since 1970. Without a zone it is in UTC."""
    try:
        read = datetime.fromisoformat(text.strip().upper())
        at = int((read if read.tzinfo else read.replace(tzinfo=UTC)).timestamp())
    except (ValueError, OverflowError):
        at = -1
    if not 0 <= at <= LAST_EXPIRY:
        raise Invalid(f"time {text!r} can't be read", "write it like 2030-01-31 or 2030-01-31T18:00:00Z")
    return at


def expiry(text: str, now: float) -> int | None:
    """Return a `moment`, the end of a duration like 8h, or None for "never". Raises Invalid."""
    if text.strip().lower() == "never":
        return None
    try:
        # A bare number is refused, because 2030 and 20300131 look like dates.
        at = int(now + spelling.seconds(text)) if spelling.is_duration(text) else moment(text)
    except (Invalid, OverflowError):
        at = -1
    if not 0 <= at <= LAST_EXPIRY:
        raise Invalid(f"expiry {text!r} can't be read", "write it like 8h, 30d, 2030-01-31 or never")
    return at


def _endpoint(text: str) -> str:
    split_endpoint(text.strip())
    return text.strip()


def _key(text: str) -> str:
    return public_key(text.strip())


@dataclass(frozen=True, kw_only=True)
class DeviceFields:
    network: str = option(
        REQUIRED,
        "Network that it joins.",
        table.name,
        Flag("--network NETWORK", create="The network that the device joins: name or id.", is_required=True),
        refers_to="network",
    )
    other_networks: tuple[str, ...] = option(
        (),
        "Further networks that it reaches.",
        table.name,
        Flag(
            "--other-network NETWORK",
            "A further network that the device reaches, by the same tunnel; repeatable.",
            clear=("--no-other-networks", "Leave all networks but the first."),
        ),
        refers_to="network",
    )
    public_key: str = option(
        REQUIRED,
        "Its public key, as 'wg pubkey' prints it.",
        Notation(_key, str),
        Flag(
            "--public-key KEY",
            create="The public key of the device, whose private key then stays there [default: a new pair].",
            set="Another public key. The former one is cut off.",
        ),
    )
    groups: tuple[str, ...] = option(
        (),
        "Security groups of its port [plait-devices].",
        table.name,
        Flag(
            "--group GROUP",
            "A security group of the device; repeatable. Without one it is in plait-devices, and accepts no "
            "connection.",
            clear=("--no-groups", "Move the device to the security group plait-devices."),
        ),
        refers_to="group",
        stored=None,
    )
    hosts: tuple[str, ...] = option(
        (),
        "Hosts that accept its tunnel [one].",
        table.name,
        Flag(
            "--host HOST",
            create="A host that accepts the tunnel; repeat it for a standby [default: one host].",
            set="A host that accepts the tunnel; repeatable.",
            completes="host",
        ),
        is_chosen=True,
    )
    endpoint: str | None = option(
        None,
        "HOST[:PORT] in the client's file [that of each host].",
        Notation(_endpoint, str),
        Flag(
            "--endpoint HOST[:PORT]",
            "The name or address at which the client reaches its hosts [default: each host's own].",
            clear=("--no-endpoint", "Use each host's own address."),
        ),
    )
    expires: str | None = option(
        None,
        "Time at which it is cut off, like 2030-01-31 (UTC) [never].",
        Notation(moment, utc_text),
        Flag(
            "--expires TIME", "When the device is cut off: like 8h, 30d, 2030-01-31 or never.", is_unread=True
        ),
        stored="expires_at",
    )


class DeviceRow(TypedDict):
    """A WireGuard client. Its port is on `host`, which is one of its `hosts`.

    `state` is connected (a handshake in the last 3 minutes), idle, expired or down.
    """

    name: str
    id: str
    project: str
    network: str
    other_networks: list[str]
    addresses: list[str]
    groups: list[str]
    public_key: str
    host: str | None
    hosts: list[str]
    endpoint: str | None
    state: str
    reason: str | None
    last_handshake: str | None
    expires: str | None


async def device_rows(intent: Intent, devices: Sequence[Device]) -> list[DeviceRow]:
    """Return devices with their states, and the names of their networks and groups."""
    states = await read_states(intent.store, devices)
    networks = await names.network_names(
        intent.store, (each.network for device in devices for each in device.ports), project=intent.project
    )
    groups = await labels(intent.store, {id for each in states if each.port for id in each.port.groups})
    return [
        row_of(DeviceRow, DeviceFields, each.device)
        | {
            "network": networks[each.device.network],
            "other_networks": sorted(networks[id] for id in each.device.other_networks),
            "addresses": list(each.device.addresses),
            "groups": sorted(groups.get(id, id) for id in (named_groups(each.port) if each.port else ())),
            "host": None if each.port is None else each.port.host,
            "state": each.condition,
            "reason": each.reason or None,
            "last_handshake": utc_text(each.shook_hands_at),
        }
        for each in states
    ]
