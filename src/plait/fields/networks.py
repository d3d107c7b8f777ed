"""The fields and the row of a network."""

from dataclasses import dataclass
from typing import TypedDict

from plait.fields import table
from plait.fields.table import Flag, Limits, QosRow, option, qos_row, row_of
from plait.model.entities import Network, ReachMode, TransportChoice
from plait.model.networks.segments import place_of, segment_of


def _segment(text: str) -> str:
    return segment_of(*place_of(text))


@dataclass(frozen=True, kw_only=True)
class NetworkFields:
    title: str = table.title()
    vni: int | None = table.vni("network")
    import_targets: tuple[str, ...] = table.route_targets(
        "import",
        "Also import routes with this BGP route target, such as 65000:5000; repeatable. '' imports only the "
        "network's own target.",
    )
    export_targets: tuple[str, ...] = table.route_targets(
        "export",
        "Share the network by announcing routes with this BGP route target; repeatable, '' for none.",
    )
    enabled: bool = option(
        True,
        "Whether packets pass.",
        Flag("--enabled/--disabled", set="Forward or drop all packets of the network."),
    )
    transport: TransportChoice = option(
        TransportChoice.VXLAN,
        "Encapsulation between hosts, or `direct`.",
        Flag(
            "--transport",
            create="The tunnel protocol between hosts; 'direct' uses no tunnel where the hosts allow that.",
            set="New transport between hosts.",
            shows_default=True,
        ),
        stored="transport_choice",
        setting="transport",
    )
    mtu: int | None = option(
        None,
        "Largest packet in bytes [as large as the hosts allow].",
        Flag(
            "--mtu BYTES",
            create="MTU of the endpoints [default: what all underlays allow].",
            set="New MTU of the endpoints.",
            clear=("--auto-mtu", "Use the MTU that all underlays allow."),
        ),
        stored="mtu_bytes",
    )
    physical: str | None = option(
        None,
        "Physical network that it is on.",
        table.name,
        Flag(
            "--physical --external PHYSICAL",
            create="Put the network on this physical network (see the agent's option bridge_mappings).",
        ),
        follows=("segments",),
    )
    vlan: int | None = option(
        None,
        "VLAN on the physical network [untagged].",
        Flag("--vlan VLAN", create="The VLAN on the physical network, 1 to 4094 [default: untagged frames]."),
        follows=("physical", "segments"),
    )
    segments: tuple[str, ...] = option(
        (),
        "PHYSICAL[/VLAN] of each segment of the network, in order of preference.",
        _segment,
        Flag(
            "--segment PHYSICAL[/VLAN]",
            create="One of several segments, instead of --physical and --vlan; repeatable. A host uses the "
            "first segment to which it has an uplink.",
            set="A segment of the network: a physical network and its VLAN; repeatable.",
        ),
        follows=("physical",),
    )
    vrf: str | None = option(
        None,
        "Name shared by physical networks that external routers join.",
        table.name,
        Flag(
            "--vrf NAME",
            "A name shared by physical networks that external routers join.",
            clear=("--no-vrf", "Leave the VRF."),
        ),
    )
    internal: bool = option(
        False,
        "Whether the network has no egress.",
        Flag(
            "--internal",
            create="Isolate the network: no router, no published port, and no DNS queries to other servers.",
        ),
        Flag("--internal/--no-internal", set="Whether the network is isolated."),
        stored="is_internal",
    )
    host_routed: bool = option(
        False,
        "Whether hosts see its endpoints' own addresses on the host uplink.",
        stored="is_host_routed",
        is_pruned=False,
    )
    cloud_metadata: bool = option(
        False,
        "Whether it reaches the metadata service of its hosts' cloud.",
        stored="reaches_metadata",
        is_pruned=False,
    )
    reach: ReachMode = option(
        ReachMode.ALL,
        "Whether hosts know all endpoints, or look them up on demand.",
        Flag(
            "--reach",
            "Which of the network's endpoints a host knows: all, or only those that it looks up on demand.",
            shows_default=True,
        ),
    )
    qos: Limits = table.limits("Rate limits of each port that has none of its own.")


class NetworkRow(TypedDict):
    """A layer-2 network. `external` is an older name of `physical`; `subnets` are prefixes.

    `capped_mtu` is the endpoints' MTU if the hosts carry less than `mtu`.
    """

    name: str
    title: str | None
    id: str
    project: str
    vni: int
    transport: str
    mtu: int | None
    capped_mtu: int | None
    physical: str | None
    external: str | None
    vlan: int | None
    segments: list[str]
    other_segments: list[str]
    vrf: str | None
    internal: bool
    reach: str
    qos: QosRow | None
    import_targets: list[str]
    export_targets: list[str]
    enabled: bool
    subnets: list[str]


def network_row(network: Network, subnets: list[str], *, capped_mtu: int | None) -> NetworkRow:
    """A network with the prefixes of its subnets."""
    return row_of(NetworkRow, NetworkFields, network) | {
        "capped_mtu": capped_mtu,
        "external": network.physical,
        "other_segments": list(network.other_segments),
        "qos": qos_row(network.qos),
        "subnets": subnets,
    }
