"""The fields and the row of a port. The row has the state that the port's host reports."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypedDict

from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Limits, Notation, QosRow, option, qos_row, row_of
from plait.intent.cluster.silent_hosts import Silent, silent_among, since_text, utc_text
from plait.intent.policy.labels import labels
from plait.intent.ports.address_pairs import parse_pair
from plait.intent.ports.dhcp_options import option_text, parse_option
from plait.intent.ports.port_status import parents_of, port_statuses, state_of
from plait.model import checks, spelling
from plait.model.entities import AddressPair, Port, PortState, PortStatus
from plait.model.security.policy import CLOSED, IMPLICIT
from plait.store.api import Reader

STATES = (*PortState, "silent", "unknown")
NO_ADDRESS_CONFLICT = "--no-address excludes --address and --subnet"


def _multicast(text: str) -> str:
    return str(checks.multicast(text))


def _pair_text(pair: AddressPair) -> str:
    return pair.prefix if pair.mac is None else f"{pair.prefix},{pair.mac}"


PAIR = Notation(parse_pair, _pair_text)


@dataclass(frozen=True, kw_only=True)
class PortFields:
    network: str = option(
        REQUIRED,
        "Network that it is in.",
        table.name,
        Flag("--network NETWORK", create="The port's network: name or id.", is_required=True),
        refers_to="network",
    )
    addresses: tuple[str, ...] | None = table.addresses(
        Flag(
            "--address",
            create="Address of the port [default: one of each IP version]; repeatable.",
            clear=("--no-address", "Give the port no IP address."),
            conflict=NO_ADDRESS_CONFLICT,
        ),
        Flag(
            "--address ADDRESS",
            set="An IP address; repeatable.",
            clear=("--no-address", "Remove all IP addresses."),
        ),
    )
    subnets: tuple[str, ...] = table.subnets(
        "Allocate an address from this subnet (name, id or prefix); repeatable."
    )
    aliases: tuple[str, ...] = option(
        (),
        "Additional DNS names.",
        spelling.alias,
        Flag(
            "--alias NAME",
            "Additional DNS name; repeatable.",
            clear=("--no-aliases", "Remove all DNS aliases."),
        ),
    )
    title: str = table.title()
    mac: str | None = option(
        None,
        "MAC address [a free one].",
        checks.mac,
        Flag(
            "--mac MAC",
            create="MAC address of the port [default: generated].",
            set="New MAC address. Set it in the endpoint, too.",
        ),
        is_chosen=True,
    )
    host: str | None = option(
        None,
        "Host that it is on.",
        table.name,
        Flag(
            "--host HOST",
            create="The host on which the port is plugged in.",
            set="Move the port to this host.",
            clear=("--no-host", "Unbind the port from its host."),
            completes="host",
        ),
        is_pruned=False,
        follows=("parent",),
    )
    device: str | None = option(
        None,
        "Interface on that host.",
        checks.device,
        Flag(
            "--device DEVICE",
            create="The interface on the host that is plugged in; with --count it must contain {n}.",
            set="The interface on the host that is plugged in.",
            clear=("--no-device", "Plug in no interface."),
        ),
        is_pruned=False,
        follows=("parent",),
    )
    groups: tuple[str, ...] = option(
        (),
        "Security groups of the port.",
        table.name,
        Flag(
            "--group GROUP",
            "A security group whose rules filter the port's traffic; repeatable.",
            clear=("--no-groups", "Remove the port from all security groups."),
        ),
        refers_to="group",
    )
    port_security: bool = option(
        True,
        "Whether it may send only from its own addresses.",
        Flag(
            "--port-security/--no-port-security",
            "Anti-spoofing: let the port send only from its own addresses.",
        ),
        stored="security",
    )
    unknown_addresses: bool = option(
        False,
        "Whether it receives for addresses that Plait does not know.",
        Flag(
            "--unknown-addresses/--no-unknown-addresses",
            "Also receive for addresses within prefix pairs, or for any without port security.",
        ),
        stored="has_unknown_addresses",
    )
    bare_metal: bool = option(
        False,
        "Whether its machine is on the physical network itself.",
        Flag("--bare-metal/--no-bare-metal", "Let the host serve a machine on the physical network."),
        stored="is_bare_metal",
    )
    address_pairs: tuple[str, ...] = option(
        (),
        "PREFIX[,MAC] that it may send from, too.",
        PAIR,
        Flag(
            "--address-pair PREFIX[,MAC]",
            "An allowed address pair: a further address from which the port may send; repeatable.",
            clear=("--no-address-pairs", "Remove all allowed address pairs."),
        ),
    )
    multicast: tuple[str, ...] = option(
        (),
        "Multicast groups that it receives.",
        _multicast,
        Flag(
            "--multicast GROUP",
            "A multicast group to which the port subscribes; repeatable.",
            clear=("--no-multicast", "Remove all multicast groups."),
        ),
    )
    hostname: str | None = option(
        None,
        "Host name of the endpoint [the port's name].",
        spelling.domain,
        Flag(
            "--hostname NAME",
            "The hostname that DHCP gives the endpoint [default: the port's name].",
            clear=("--no-hostname", "Use the port's name as the hostname."),
        ),
    )
    options: tuple[str, ...] = option(
        (),
        "DHCP options, like 66=text:tftp.example.",
        Flag(
            "--option CODE=KIND:VALUE",
            "A DHCP option, like 67=text:boot or 6/59=text:http://boot.example; repeatable. With ipxe: or "
            "no-ipxe: in front, only for iPXE or for other clients. 'off' and '6/off' turn DHCP off.",
            clear=("--no-options", "Remove the port's own DHCP options."),
        ),
        notation=Notation(parse_option, option_text),
        stored="dhcp_options",
    )
    parent: str | None = option(
        None,
        "Port that it is a subport of.",
        table.name,
        Flag(
            "--parent PORT",
            "Make it a subport of this trunk port: a VLAN-tagged port of the same endpoint.",
            clear=("--no-parent", "Turn a subport into an ordinary port, which is on no host yet."),
        ),
        refers_to="port",
    )
    vlan: int | None = option(
        None,
        "VLAN tag of a subport.",
        Flag("--vlan VLAN", "The VLAN tag of a subport's frames on its parent."),
        follows=("parent",),
    )
    enabled: bool = option(
        True,
        "Whether packets pass.",
        Flag("--enabled/--disabled", "Forward or drop all packets of the port. Its device stays plugged in."),
    )
    qos: Limits = table.limits("Rate limits [those of the network].")


class PortRow(TypedDict):
    """An endpoint's attachment to a network. `reason` explains a state that is not up.

    `workload`: PROJECT/SERVICE of Compose, the service of a swarm, or else the `container`.
    """

    name: str
    title: str | None
    container: str | None
    workload: str | None
    id: str
    project: str
    network: str
    network_id: str
    addresses: list[str]
    mac: str
    host: str | None
    device: str | None
    parent: str | None
    vlan: int | None
    state: str
    reason: str | None
    last_state: str | None
    silent_since: str | None
    mtu: int | None
    took_ms: float | None
    sequence: int
    port_security: bool
    unknown_addresses: bool
    bare_metal: bool
    enabled: bool
    multicast: list[str]
    groups: list[str]
    address_pairs: list[str]
    hostname: str | None
    aliases: list[str]
    options: list[str]
    qos: QosRow | None


class PortDetails(PortRow):
    """A port with its uses. Only its own host has the counters `dropped` and `past_switch`.

    `other_ports`: the ids of the further ports that the name means.
    """

    other_ports: list[str]
    floating: list[str]
    published: list[str]
    learned: list[str]
    notes: list[str]
    dropped: dict[str, Any] | None
    past_switch: dict[str, Any] | None


async def port_rows(store: Reader, ports: Sequence[Port], networks: Mapping[str, str]) -> list[PortRow]:
    """Return a row for each port; `networks` are names by id."""
    statuses = await port_statuses(store, ports)
    groups = await labels(store, {group for port in ports for group in port.groups})
    silent = await silent_among(store, {port.host for port in ports if port.host is not None})
    parents = await parents_of(store, ports)

    def row(port: Port) -> PortRow:
        status, parent = statuses.get(port.id), parents.get(port.parent or "")
        state = state_of(port, status, has_agent=port.host not in silent)
        return row_of(PortRow, PortFields, port) | {
            "network": networks.get(port.network, port.network),
            "container": port.container_name,
            "network_id": port.network,
            "device": port.device if parent is None else parent.device,
            "parent": port.parent if parent is None else parent.name,
            "state": state,
            "reason": _reason(port, status, groups, silent),
            "last_state": state_of(port, status, has_agent=True) if state == "unknown" else None,
            "silent_since": utc_text(silent.get(port.host or "")),
            "mtu": status.mtu_bytes if status is not None else None,
            "took_ms": status.took_ms if status is not None else None,
            "groups": [groups.get(id, id) for id in port.groups if not id.startswith(IMPLICIT)],
            "qos": qos_row(port.qos),
        }

    return [row(port) for port in ports]


def _reason(port: Port, status: PortStatus | None, groups: Mapping[str, str], silent: Silent) -> str | None:
    """Return why no traffic passes, or why the state is unknown."""
    if port.host in silent:
        return f"the agent of host {port.host!r} has not reported{since_text(silent[port.host])}: start it"
    if CLOSED in (groups.get(id) for id in port.groups):
        return f"closed, because {port.why_closed}"
    return (status.reason or None) if status is not None else None
