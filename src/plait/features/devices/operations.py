"""`plait device`, and its REST resources."""

import asyncio
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from io import StringIO
from typing import TYPE_CHECKING, Literal

import click

from plait.api.resource import ApiExtension, P, Resource
from plait.features.devices.client_file import NO_KEY, client_file, endpoint_of, private_key_in
from plait.features.devices.fields import DeviceFields, DeviceRow, device_rows, expiry
from plait.features.devices.model import Device, DeviceHost, split_endpoint
from plait.features.devices.states import CONDITIONS, read_reports
from plait.intent import NotFound, NotUp
from plait.intent.cluster.silent_hosts import silent_among
from plait.intent.lookup.reading import ViewReader
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError, object_option, timeout_option
from plait.operations.parameters import File, FileContent
from plait.operations.results import Block, Columns, Remark, Result
from plait.store.api import Store
from plait.store.follow import reread

if TYPE_CHECKING:
    from plait.api.access.audit import Edit

_Dns = Literal["all", "split", "none"]
_PRIVATE = tuple(map(span, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))

LIST = ListOf(
    DeviceRow,
    Columns(
        ("name", "network", "addresses", "groups", "host", "state", "last_handshake", "expires"),
        if_any=("other_networks", "reason"),
        wide=("hosts", "public_key", "id"),
        spare=("id", "public_key", "groups", "network"),
    ),
    filters={"state": ("state",), "address": ("addresses",)},
    states=CONDITIONS,
)


class ConfiguredDevice(DeviceRow):
    """A device with the `config` of its client. That has the private key only if this request created it.

    `standby_configs`: by host, the configurations for its other hosts, if they differ.
    """

    config: str
    standby_configs: dict[str, str]
    warnings: list[str]


class _ClientFile(FileContent):
    """A configuration of a client; its value is the private key."""

    most_bytes = 1 << 20

    def parse(self, files: Sequence[File]) -> str:
        return private_key_in(files[0].text())


device = Operations(
    "device",
    "Manage devices: laptops and phones that join a network with any WireGuard client.",
    "DEVICE is a name or an id. A device is also a port of the same name, in each of its networks.",
)
DEVICES = Collection(device, Device, lambda intent: intent.devices, device_rows, DeviceRow)
_no_dns = click.option("--no-dns", is_flag=True, help="Leave the client's DNS servers as they are.")
_split_dns = click.option(
    "--split-dns",
    is_flag=True,
    help="Ask the tunnel only for Plait's names; for Linux with systemd-resolved.",
)


@device.operation(
    "add",
    "plait device add ana --network web --group admins > ana.conf",
    "plait device add phone --network web --expires 30d --qr",
    "plait device add bob --network web --host h1 --host h2",
    "plait device add eve --network shop_back --other-network blog_back",
)
@click.argument("name")
@create_flags(DeviceFields, "network other-network group expires public-key host endpoint")
@click.option("--qr", is_flag=True, help="Also print the configuration as a QR code, on standard error.")
@_no_dns
@_split_dns
@timeout_option(30, "How long to wait for the hosts.")
async def add(
    context: Context,
    name: str,
    *,
    settings: Settings,
    qr: bool,
    no_dns: bool,
    split_dns: bool,
    timeout_s: float,
) -> Result[ConfiguredDevice]:
    """Add a device, and print the configuration of its WireGuard client.

    Plait does not keep the private key, so only this command prints it. If a host can't serve the device,
    nothing is added.
    """
    if qr and "public_key" in settings:
        raise UsageError("a QR code needs the private key", "leave out --public-key or --qr")
    if qr and not context.is_for_people:
        raise UsageError(
            "--qr prints text for people", f"leave out --qr, or the output format {context.form}"
        )
    if qr and split_dns:
        raise UsageError("the apps for phones have no split DNS", "leave out --qr or --split-dns")
    dns, read = _dns(no_dns, split_dns), _with_expiry(settings)
    for doubt in context.intent.devices.review(
        read.get("expires_at"), spelled=settings.get("expires_at", "")
    ):
        raise doubt
    private_key = NO_KEY
    if "public_key" not in read:
        private_key, read["public_key"] = _key_pair()
    intent = context.intent
    added = await intent.devices.create(name, **read)
    try:
        context.activity = f"waiting for {', '.join(added.hosts)}"
        hosts = await _serving(intent.store, added, timeout_s)
        await intent.ports.wait_all_up(
            [await intent.ports.get(each.port) for each in added.ports], timeout_s=timeout_s
        )
        row = await _configured(context, added, hosts, private_key=private_key, dns=dns)
    except BaseException:
        await asyncio.shield(intent.devices.delete(added.id))
        raise
    return Result(row, _text(row, has_qr=qr))


@device.operation(
    "config", "plait device config ana", "plait device config ana --host h2 --key-from ana.conf > ana-h2.conf"
)
@DEVICES.argument
@object_option("--host", help="The host that the client is to use [default: the one that has the port].")
@click.option(
    "--key-from", type=_ClientFile(), help="An earlier configuration, whose private key completes this one."
)
@_no_dns
@_split_dns
async def config(
    context: Context, device: str, *, host: str | None, key_from: str | None, no_dns: bool, split_dns: bool
) -> Result[ConfiguredDevice]:
    """Print the present configuration of a device's client, without its private key unless you give it.

    The client needs one for each standby host, and a new one when the device can reach other networks.
    """
    dns, found = _dns(no_dns, split_dns), await context.intent.devices.get(device)
    if key_from is not None and _key_pair(key_from)[1] != found.public_key:
        raise Invalid(
            f"the file of --key-from is not that of device {found.name!r}", "name its configuration"
        )
    if host is not None and host not in found.hosts:
        raise NotFound(f"{host!r} is no host of device {found.name!r}", f"it has {', '.join(found.hosts)}")
    first = host or (await context.intent.ports.get(found.port)).host
    reports = await read_reports(context.store, found.hosts)
    hosts = [reports[each] for each in found.hosts if each in reports and not reports[each].problem]
    hosts.sort(key=lambda each: each.host != first)
    if not hosts or host not in (None, hosts[0].host):
        raise NotUp(f"host {first!r} does not serve device {found.name!r}", "'plait status' shows why")
    row = await _configured(context, found, hosts, private_key=key_from or NO_KEY, dns=dns)
    return Result(row, _text(row, has_qr=False))


@replaces_lists(DEVICES.read)
@device.operation("set", "plait device set ana --expires 30d", "plait device set ana --host h2 --host h3")
@DEVICES.argument
@set_flags(DeviceFields, "other-network group expires public-key host endpoint")
async def set_(context: Context, device: str, settings: Settings) -> Result[DeviceRow]:
    """Change a device. A repeatable option replaces the whole list.

    For another network, the client needs the new file of 'plait device config'.
    """
    if not settings:
        raise UsageError("nothing to change", "give --expires or another option")
    return await DEVICES.named(context, await context.intent.devices.set(device, **_with_expiry(settings)))


DEVICES.plain_list("List the project's devices, with their last handshakes.", LIST, "plait device list")
DEVICES.plain_show("Show one device.", "plait device show ana")
DEVICES.plain_delete("Delete devices with their ports. Their hosts cut them off.", "plait device delete ana")


def _dns(no_dns: bool, split_dns: bool) -> _Dns:
    if no_dns and split_dns:
        raise click.UsageError("--no-dns and --split-dns exclude each other")
    return "none" if no_dns else "split" if split_dns else "all"


def _with_expiry(settings: Settings) -> Settings:
    """Return the settings with the expiry as a time. Raises Invalid."""
    text = settings.get("expires_at")
    return {**settings} if text is None else {**settings, "expires_at": expiry(text, time.time())}


def _key_pair(private: str | None = None) -> tuple[str, str]:
    """Return a private key, by default a new one, and its public key."""
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey  # Listings need no OpenSSL.

    key = X25519PrivateKey.from_private_bytes(b64decode(private)) if private else X25519PrivateKey.generate()
    return b64encode(key.private_bytes_raw()).decode(), b64encode(
        key.public_key().public_bytes_raw()
    ).decode()


async def _serving(store: Store, device: Device, timeout_s: float) -> list[DeviceHost]:
    """Wait until all hosts of a device report it, and return their reports. Raises NotUp."""
    for host in await silent_among(store, device.hosts):
        raise NotUp(f"the agent of host {host!r} does not run", "start it, or choose another host")
    missing = device.hosts[0]
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(timeout_s),
            aclosing(reread(store, partial(read_reports, store, device.hosts))) as states,
        ):
            async for reports in states:
                current = {host: each for host, each in reports.items() if device.id in each.handshakes}
                for each in current.values():
                    if each.problem:
                        raise NotUp(f"host {each.host!r} can't serve devices", each.problem)
                if not (missing := next((each for each in device.hosts if each not in current), "")):
                    return [current[each] for each in device.hosts]
    raise NotUp(f"host {missing!r} has not reported the device after {timeout_s:g} s", "see 'plait status'")


async def _configured(
    context: Context, device: Device, hosts: Sequence[DeviceHost], *, private_key: str, dns: _Dns
) -> ConfiguredDevice:
    ports, reading = (
        [await context.intent.ports.get(each.port) for each in device.ports],
        ViewReader(context.store),
    )
    await reading.hosts()
    for port in ports:
        await reading.endpoint(port)
    await reading.surroundings(ports)
    lens = Lens(reading.stored.view(ports[0].host or ""))
    split = await _site_names(context, device) if dns == "split" else None
    lines_for = partial(
        client_file, lens, device, ports, private_key=private_key, has_dns=dns != "none", split_domains=split
    )
    configs = {each.host: "".join(f"{line}\n" for line in lines_for(each)) for each in hosts}
    first = configs[hosts[0].host]
    standby = {host: each for host, each in configs.items() if each != first}
    warnings = [text for each in hosts for text in _warnings(device, each)]
    if dns == "all" and device.expires_at is not None:
        warnings.append(
            "after the expiry, the client resolves no names until its tunnel is off: see --split-dns"
        )
    row = await DEVICES.row(context.intent, device)
    return ConfiguredDevice(**row, config=first, standby_configs=standby, warnings=warnings)


async def _site_names(context: Context, device: Device) -> list[str]:
    """Return the host names of the sites for devices, which are aliases of the proxies' ports."""
    ports = [port for each in device.ports for port in await context.intent.ports.list(network=each.network)]
    return sorted({alias for port in ports if port.is_auxiliary for alias in port.aliases})


def _warnings(device: Device, host: DeviceHost) -> Iterator[str]:
    if host.firewall:
        yield host.firewall
    address, _ = split_endpoint(endpoint_of(device, host))
    with suppress(Invalid):  # It is a name.
        if device.endpoint is None and any(each.covers(span(address)) for each in _PRIVATE):
            yield (
                f"host {host.host!r} has the private address {address}: for remote clients, name its "
                "public one by --endpoint, or by the agent's option device_endpoint"
            )


def _text(row: ConfiguredDevice, *, has_qr: bool) -> Iterator[Block]:
    lines = row["config"].splitlines()
    yield from lines
    if has_qr:
        yield from _qr_code(row["config"])
    for host, standby in row["standby_configs"].items():
        if has_qr:
            yield Remark(f"A second tunnel, for the standby host {host}:")
            yield from _qr_code(standby)
        else:
            project = "" if row["project"] == DEFAULT_PROJECT else f" --project {row['project']}"
            command = f"plait device config {row['name']}{project} --host {host} --key-from FILE"
            yield Remark(f"'{command}' prints the file for host {host}.")
    if f"PrivateKey = {NO_KEY}" in lines:
        yield Remark(f"Replace {NO_KEY} by the device's private key.")
    yield from (Remark(f"warning: {each}") for each in row["warnings"])


def _qr_code(text: str) -> Iterator[Remark]:
    import segno

    drawn = StringIO()
    segno.make_qr(text, error="L").terminal(drawn, compact=True)
    return map(Remark, drawn.getvalue().splitlines())


def _privileges(edit: "Edit") -> Iterator[str]:
    """A member may restrict and delete devices, but gives no client access, or longer access."""
    before, after = edit.before, edit.after
    if not isinstance(after, Device):
        return
    if not isinstance(before, Device) or edit.changes("public_key"):
        yield "admit a device's key"
    elif not set(after.other_networks) <= set(before.other_networks):
        yield "admit a device to another network"
    elif edit.changes("hosts") or edit.changes("endpoint"):
        yield "choose the hosts of a device"
    elif before.expires_at is not None and (after.expires_at is None or after.expires_at > before.expires_at):
        yield "postpone the expiry of a device"


_FOLDER = P + "/devices"
_ITEM = _FOLDER + "/{device}"
API = ApiExtension(
    [
        Resource("GET", _FOLDER, device["list"]),
        Resource("POST", _FOLDER, device["add"], without=("qr",)),
        Resource("GET", _ITEM, device["show"]),
        Resource("PATCH", _ITEM, device["set"], is_brief=True),
        Resource("DELETE", _ITEM, device["delete"], is_brief=True),
        Resource("GET", _ITEM + "/config", device["config"], without=("key_from",)),
    ],
    "export",
    _privileges,
)
