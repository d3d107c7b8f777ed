"""`plait port`."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address
from typing import TypedDict

import click
from msgspec import structs

from plait.diagnose.missing_address import missing_address
from plait.features import PORT_FLAGS, Hook
from plait.fields.ports import NO_ADDRESS_CONFLICT, STATES, PortDetails, PortFields, PortRow, port_rows
from plait.fields.table import NamedRow
from plait.intent import Intent, PortSpec
from plait.intent.errors import Ambiguous, NotFound, some
from plait.intent.lookup import listing
from plait.intent.lookup.uses import uses_of
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Port, PortState
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import (
    Context,
    Operations,
    UsageError,
    Work,
    agent_socket,
    object_option,
    wait_options,
)
from plait.operations.project.counters import counts_text, drops_text, port_counters
from plait.operations.results import Columns, Details, Result, Table, detailed, named

FEATURE_PORT_FLAGS: Hook[Callable[[Work], Work]] = Hook(PORT_FLAGS)

NUMBER = "{n}"
_SHARED_FLAGS = (
    "title multicast port-security unknown-addresses bare-metal enabled parent vlan group address-pair"
    " hostname alias"
)
_OF_CONTAINERS = ("enabled", "groups", "security")
"""The settings that apply to all ports of a container."""
LIST = ListOf(
    PortRow,
    Columns(
        ("name", "network", "addresses", "mac", "host", "device", "state", "id"),
        if_any=("container", "reason"),
        wide=("groups", "mtu", "port_security", "enabled", "aliases", "workload"),
        spare=("id", "device", "mac"),
    ),
    filters={"state": ("state",), "address": ("addresses",), "mac": ("mac",)},
    states=STATES,
)


class PortAddresses(NamedRow):
    """A port with all its addresses, the newest last."""

    addresses: list[str]


class StoppedContainer(TypedDict):
    """A container that has no port now. A change applies to its later starts."""

    name: str


class LibvirtInterface(NamedRow):
    """A port with its element for a domain of libvirt."""

    xml: str


async def _rows(intent: Intent, ports: Sequence[Port]) -> list[PortRow]:
    return await port_rows(intent.store, ports, await listing.network_names(intent.store, ports))


port = Operations(
    "port",
    "Manage the network ports of containers and VMs.",
    "PORT is a port's name or id, a container's name, or PROJECT/SERVICE of Compose.",
)
PORTS = Collection(port, Port, lambda intent: intent.ports, _rows, PortRow)


def _feature_flags(work: Work) -> Work:
    for add_flags in FEATURE_PORT_FLAGS:
        work = add_flags(work)
    return work


@port.operation(
    "create",
    "plait port create web-1 --network web --host h1 --device veth1 --wait",
    "plait port create worker --network web --group web --count 20",
)
@click.argument("name")
@create_flags(
    PortFields,
    f"network host device address subnet mac count {_SHARED_FLAGS}",
    click.Option(
        ["--count"],
        type=click.IntRange(1, 100_000),
        metavar="N",
        help="Number of ports, named NAME-1 to NAME-N.",
    ),
)
@_feature_flags
@wait_options
async def create(
    context: Context,
    name: str,
    *,
    count: int | None,
    settings: Settings,
    wait: bool,
    timeout_s: float,
) -> Result[PortRow | list[PortRow]]:
    """Create a port. With --count, either all ports are created or none."""
    alike = PortSpec(**settings)
    if count is not None:
        _check_count(alike)
    if alike.addresses == () and alike.subnets:
        raise click.UsageError(NO_ADDRESS_CONFLICT)
    if wait and alike.host is None and alike.parent is None:
        raise UsageError(
            "--wait needs --host", "leave --wait out for a machine's port, which gets its host later"
        )
    names = [name] if count is None else [f"{name}-{n + 1}" for n in range(count)]
    specs = [
        structs.replace(alike, name=each, device=alike.device and alike.device.replace(NUMBER, str(number)))
        for number, each in enumerate(names, 1)
    ]
    intent, began = context.intent, time.monotonic()
    ports = await intent.ports.create_many(specs, on_progress=context.counter("ports created", len(specs)))
    networks = intent.ports.remembered_names(alike.network)
    if wait:
        up = context.counter("ports up", len(specs))
        await intent.ports.wait_all_up(ports, timeout_s=timeout_s, on_progress=up)
    rows = await (port_rows(intent.store, ports, networks) if networks else _rows(intent, ports))
    if count is None:
        return named(rows[0])
    state = f", {sum(row['state'] == PortState.UP for row in rows)} up" if wait else ""
    took_s = time.monotonic() - began
    return Result(rows, [f"{count} ports created on network {rows[0]['network']}{state} in {took_s:.2f} s"])


def _check_count(spec: PortSpec) -> None:
    for value, option in ((spec.addresses, "--address"), (spec.mac, "--mac")):
        if value:
            raise UsageError(f"{option} is for one port, --count creates many", "leave one of them out")
    if spec.device is not None and NUMBER not in spec.device:
        raise UsageError(
            f"--device {spec.device!r} would be the same for all", f"write {NUMBER} where its number belongs"
        )


@port.operation(
    "list",
    "plait port list --host h1 --state down --watch",
    "plait port list --group web --sort address -o wide",
    "plait port list -q --filter 'name=worker-*'",
    only_reads_store=True,
)
@object_option("--network", help="Only ports in this network.")
@object_option("--host", help="Only ports on this host.")
@object_option("--group", help="Only ports in this security group.")
@list_options(LIST)
async def list_(
    listed: Listing, network: str | None, host: str | None, group: str | None
) -> Result[list[PortRow]]:
    """List ports."""
    find = partial(listing.ports, network=network, host=host, group=group)
    return await listed.read(find, lambda walk: walk.ports(network=network, host=host, group=group), _rows)


@port.operation("show", "plait port show web-1")
@agent_socket
@PORTS.argument
async def show(context: Context, port: str) -> Result[PortDetails]:
    """Show one port; on its own host also which of its packets were dropped, and why.

    PORT may also be the port's IP address.
    """
    intent = context.intent
    found, *others = await _by_name_or_address(intent, port)
    uses = await uses_of(intent.store, found.id)
    learned = await intent.ports.learned(found)
    drops, past = await port_counters(context, found.id)
    row: PortDetails = {
        **await PORTS.row(intent, found),
        "other_ports": [each.id for each in others],
        "floating": [each.address for each in uses.floating],
        "published": [f"{each.public_number}/{each.protocol}" for each in uses.publications],
        "learned": list(learned),
        "notes": await _notes(intent, found, learned),
        "dropped": drops,
        "past_switch": past,
    }
    in_words = {"dropped": drops and drops_text(drops), "past_switch": past and counts_text(past)}
    shown = {field: value for field, value in {**row, **in_words}.items() if field != "other_ports"}
    beside = await _rows(intent, others) if others else []
    return Result(row, [Details(shown), Table(beside, LIST.columns, "other ports")])


async def _by_name_or_address(intent: Intent, ref: str) -> list[Port]:
    """Raises NotFound, Ambiguous, Invalid."""
    try:
        return await intent.lookup.ports(ref)
    except (NotFound, Invalid) as error:
        try:
            wanted = str(ip_address(ref))
        except ValueError:
            raise error from None
    found = [each for each in await intent.ports.list() if wanted in each.ips]
    if not found:
        raise NotFound(
            f"no port of project {intent.project!r} has the address {wanted}",
            f"'plait port list -A --address {wanted}' searches all projects",
        )
    if len(found) > 1:
        raise Ambiguous(f"{some('port', [each.name for each in found])} have {wanted}", "name one of them")
    return found


async def _notes(intent: Intent, port: Port, learned: Sequence[str]) -> list[str]:
    from plait.model.view.autoconfiguration import replaced

    instead = replaced(port.mac, port.ips, learned)
    subnets = {each.id: each.name for each in await intent.subnets.list(port.network)} if instead else {}
    return [missing_address(port, address, made, subnets) for address, made in instead.items()]


@replaces_lists(PORTS.read)
@port.operation(
    "set", "plait port set web-1 --host h2 --wait", "plait port set web-1 --group web --group monitored"
)
@PORTS.argument
@set_flags(PortFields, f"host device address mac {_SHARED_FLAGS}")
@wait_options
async def set_(
    context: Context, port: str, *, settings: Settings, wait: bool, timeout_s: float
) -> Result[PortRow | StoppedContainer]:
    """Change a port, or move it to another host. A repeatable option replaces the whole list.

    --enabled, --disabled, security groups and port security apply to all ports of a container. Its security
    groups and --disabled also apply to its later starts: see 'plait restrictions'.
    """
    from plait.intent.restrictions import NamedRestrictions
    from plait.intent.targets import Target
    from plait.operations.project.restrictions import store_settings

    intent, lookup = context.intent, context.intent.lookup
    shared = {name: value for name, value in settings.items() if name in _OF_CONTAINERS}
    target = await NamedRestrictions(intent).target(port) if shared else Target(None, ())
    if not (ports := target.ports) and shared:
        if not settings.keys() <= {"enabled", "groups"}:
            raise NotFound(f"container {port!r} has no port now", "start it first")
        await store_settings(context, port, target, shared)
        return Result(StoppedContainer(name=str(target.selector)), [str(target.selector)])
    first = ports[0] if shared and shared == settings else await lookup.one(port)
    disabled, changed = await store_settings(context, port, target, shared), list[Port]()
    for id, own in (
        {first.id: settings} | {each.id: shared for each in ports if each.id != first.id}
    ).items():
        changed.append(await intent.ports.set(id, **(own | {"enabled": False} if id in disabled else own)))
    for each in changed if wait else ():
        context.activity = f"waiting until {each.name} is up"
        await intent.ports.wait_up(each, timeout_s=timeout_s)
    return (await PORTS.named(context, changed[0])).followed_by(*(each.name for each in changed[1:]))


@port.operation("delete", "plait port delete web-1 web-2")
@PORTS.arguments
async def delete(context: Context, refs: tuple[str, ...]) -> Result[list[PortRow]]:
    """Delete ports and free their addresses.

    A port's name means only that port here, as 'plait port list -q' prints it. container:NAME means all.
    """
    lookup, doomed, meant = context.intent.lookup, dict[str, Port](), dict[str, Port]()
    for ref in dict.fromkeys(refs):
        ports = await lookup.ports(ref)
        meant |= {each.id: each for each in ports}
        doomed |= {each.id: each for each in (ports[:1] if ports[0].name == ref else ports)}
    for name in sorted({each.shown_name for id, each in meant.items() if id not in doomed}):
        context.remark(f"warning: {name} has more ports: 'plait port delete container:{name}' deletes them")
    found = list(doomed.values())
    rows = await _rows(context.intent, found)
    await context.intent.ports.delete_all(found)
    return PORTS.deleted(rows)


@port.operation("libvirt", "plait port libvirt vm-1")
@PORTS.argument
@click.option("--bridge", metavar="NAME", default="br-int", show_default=True, help="The agents' bridge.")
async def libvirt(context: Context, port: str, bridge: str) -> Result[LibvirtInterface]:
    """Print the interface element that connects a machine of libvirt to a port.

    A port without a device then follows its machine to the host where it starts or migrates to.
    """
    from plait.model.networks.libvirt import interface_xml
    from plait.model.view.records import Change
    from plait.model.view.view import View

    checks.device(bridge)
    intent, view = context.intent, View("")
    found = await intent.lookup.one(port)
    if found.has_patch_ports or found.namespace or found.workload or found.of_device:
        raise Invalid(
            f"port {found.name!r} can't have a machine's tap", "create one with 'plait port create'"
        )
    hosts = [each.live for each in await intent.hosts.list() if each.live is not None]
    view.apply(Change(LiveHost, each.name, each) for each in hosts)
    xml = interface_xml(
        found,
        bridge=bridge,
        mtu_bytes=view.mtu_bytes(await intent.networks.get(found.network)),
        has_offloads=bool(hosts) and not any(each.is_userspace for each in hosts),
    )
    return Result(LibvirtInterface(name=found.name, id=found.id, xml=xml), xml.splitlines())


address = port.part("address", "Add or remove single addresses of a port.")


@address.operation(
    "add", "plait port address add web-1 10.0.0.50", "plait port address add web-1 --subnet front"
)
@PORTS.argument
@click.argument("address", required=False)
@object_option("--subnet", help="Allocate the next free address of this subnet (name, id or prefix).")
async def add_address(
    context: Context, port: str, address: str | None, subnet: str | None
) -> Result[PortAddresses]:
    """Add an address to a port: ADDRESS, or a free one from --subnet."""
    if (address is None) == (subnet is None):
        raise click.UsageError("name either an ADDRESS or a --subnet")
    found = await context.intent.lookup.one(port)
    after = await context.intent.secondary_addresses.add(found.id, address=address, subnet=subnet)
    return Result(PortAddresses(name=after.name, id=after.id, addresses=list(after.ips)), [after.ips[-1]])


@address.operation("remove", "plait port address remove web-1 10.0.0.50")
@PORTS.argument
@click.argument("address")
async def remove_address(context: Context, port: str, address: str) -> Result[PortAddresses]:
    """Remove an address from a port."""
    found = await context.intent.lookup.one(port)
    after = await context.intent.secondary_addresses.remove(found.id, address)
    return detailed(PortAddresses(name=after.name, id=after.id, addresses=list(after.ips)))
