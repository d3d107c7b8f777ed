"""The requests to one host's Open vSwitch, and its answers."""

from dataclasses import dataclass, field
from enum import StrEnum

from plait.model.entities import Transport
from plait.model.messages import Message, PlaitError
from plait.model.networks.libvirt import port_in
from plait.model.networks.segments import segment_of
from plait.model.underlay.tunnels import Tunnel
from plait.wire.ovsdb.values import Uuid

KERNEL = "system"
USERSPACE = "netdev"

AFXDP_MTU_BYTES = 3498
"""The largest frame that AF_XDP carries: a page of 4,096 bytes less 256 of headroom, 320 of the kernel's
bookkeeping behind the frame, an Ethernet header and two VLAN tags. If a device has a larger MTU, Open vSwitch
3.1 loses every frame that does not fit, and logs nothing.
"""

BORDER_PORT = "plait-border"
"""The tunnel port to racks and other clusters, which carries none of the cluster's own tunnels."""
GRE_OVER_IPV6 = "ip6gre"
"""An interface type of Open vSwitch; see `tunnels.py`."""
_TRANSPORTS = {**{str(each): each for each in Transport}, GRE_OVER_IPV6: Transport.GRE}
_DEVICE_TYPES = ("", "system", "afxdp", "afxdp-nonpmd")


class PortIo(StrEnum):
    """How the userspace datapath reads and writes a device: by a packet socket, or by AF_XDP."""

    PACKET = "packet"
    AFXDP = "afxdp"

    @property
    def interface_type(self) -> str:
        """The interface type in Open vSwitch (ovs-vswitchd.conf.db(5), Interface, type).

        `afxdp` without `-nonpmd` would keep a core busy for as long as the port is there.
        """
        return "afxdp-nonpmd" if self is PortIo.AFXDP else ""


class SwitchMisconfigured(PlaitError):
    """Open vSwitch is set up in a way that Plait must not change by itself. The message has the remedy."""


class SwitchNotResponding(Exception):
    """ovsdb-server took a change, ovs-vswitchd did not carry it out in time."""


class UnderlayUnusable(SwitchMisconfigured):
    """Tunnels can't be sent from `address`. The message has the reason and the remedy."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(Message.quoting(reason, after=f"underlay address {address} can't be used: "))


_SHORT = {Transport.VXLAN: "vx", Transport.GENEVE: "gn", Transport.GRE: "gre"}


@dataclass(frozen=True, slots=True)
class TunnelPort:
    """The one port for all tunnels of a kind, which leave from the underlay address `local_ip`.

    `local_ip` "": they arrive at any address of the host, and leave from that of their route.
    """

    tunnel: Tunnel
    local_ip: str

    @property
    def name(self) -> str:
        """The interface's name in Open vSwitch: at most 15 characters, without the standard's UDP port."""
        transport, port = self.tunnel
        is_standard = port == transport.standard_port
        return f"plait-{transport}" if is_standard else f"plait-{_SHORT[transport]}-{port}"

    @property
    def options(self) -> dict[str, str]:
        """Remote address and key come from the flows, packet by packet."""
        transport, port = self.tunnel
        options = {"remote_ip": "flow", "key": "flow"} | (
            {"local_ip": self.local_ip} if self.local_ip else {}
        )
        return options if port == transport.standard_port else {**options, "dst_port": str(port)}


@dataclass(frozen=True, slots=True)
class UplinkPort:
    """The uplink to a physical network, through a bridge that the operator created and added the device to.

    `vlan` is the VLAN of the uplink, or None for untagged frames.
    """

    physical: str
    bridge: str
    vlan: int | None = None

    @property
    def segment(self) -> str:
        """The name of the segment that it connects to."""
        return segment_of(self.physical, self.vlan)


@dataclass(frozen=True, slots=True)
class PeerPort:
    """A port that monitors `host`: a BFD session with it, a packet an interval.

    `leads_out` False: this host asks the other one not to use it as a gateway.
    """

    host: str
    interval_ms: int
    leads_out: bool = True


@dataclass(frozen=True, slots=True)
class SwitchConfig:
    """The bridge and its uplinks.

    `datapath_type`: "system" (kernel), "netdev" (userspace) or None: any. `services`: the device of the
    host's own services, or None. `calls_pool`: the bridge's controllers are Plait's.
    """

    bridge: str
    datapath_type: str | None = None
    uplinks: tuple[UplinkPort, ...] = ()
    services: str | None = None
    calls_pool: bool = False


@dataclass(frozen=True, slots=True)
class BridgeInfo:
    """The bridge as it is: `datapath_type` "system" or "netdev", `datapath_id` 16 hex digits."""

    name: str
    datapath_type: str
    datapath_id: str


@dataclass(frozen=True, slots=True)
class PlugRequest:
    """Device `device` of this host is to be port `port_id`. `mtu_bytes` None: the device's MTU stays.

    `is_subport`: there is no device, but a pair of patch ports (`subports.py`). `ifindex`: the device's
    index, if it is known. Otherwise the userspace datapath needs a second transaction to record it.
    """

    port_id: str
    device: str
    mtu_bytes: int | None = None
    io: PortIo = PortIo.PACKET
    is_subport: bool = False
    ifindex: int | None = None


@dataclass(frozen=True, slots=True)
class PlugFailure:
    """A request that was refused, the others of its batch having been carried out."""

    port_id: str
    device: str
    reason: str


@dataclass(frozen=True, slots=True)
class Attachment:
    """Port `port_id` is at OpenFlow port number `ofport` of the bridge. `machine`: see `Interface`."""

    port_id: str
    device: str
    ofport: int
    machine: str | None = None


@dataclass(frozen=True, slots=True)
class InterfaceProblem:
    """Open vSwitch can't use a device; `port_id` None for one that is no port's."""

    port_id: str | None
    device: str
    reason: str


@dataclass(frozen=True, slots=True)
class SwitchChange:
    """The changes since the last report: several changes of the same thing are one.

    `tunnel_ofports`, `uplink_ofports` (by physical network), `uplink_problems` (why there is none to it),
    `uplink_devices` (those that packet sockets read, with their MTUs),
    `services_ofport` (0: there is none), `peer_ofports` and `peers_up` (by host, and hosts, see peers.py),
    `leads_out` (whether an uplink has a carrier) and `bridge` are None where nothing changed. `solved` names
    the devices whose problem is gone, `released` the devices that were taken out of a bridge, any bridge.
    `is_bridge_lost`: the bridge is no longer there or no longer runs; ensure it again.
    """

    attached: tuple[Attachment, ...] = ()
    detached: tuple[str, ...] = ()
    problems: tuple[InterfaceProblem, ...] = ()
    solved: tuple[str, ...] = ()
    released: tuple[str, ...] = ()
    tunnel_ofports: dict[Tunnel, int] | None = None
    uplink_ofports: dict[str, int] | None = None
    uplink_problems: dict[str, str] | None = None
    uplink_devices: dict[str, int] | None = None
    services_ofport: int | None = None
    peer_ofports: dict[str, tuple[int, int]] | None = None
    peers_up: frozenset[str] | None = None
    leads_out: bool | None = None
    bridge: BridgeInfo | None = None
    is_bridge_lost: bool = False


@dataclass(frozen=True, slots=True)
class Underlay:
    """The egress of tunnels: the device that has the address, its MTU, and the IP version.

    `links`: the devices that the userspace datapath sends them by; one, unless the operator bonds several.
    """

    address: str
    device: str
    mtu_bytes: int
    version: int
    links: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Interface:
    """One row of the table Interface, with the bridge it is on (None: on none)."""

    name: str
    type: str = ""
    bridge: str | None = None
    port_uuid: Uuid | None = None
    ofport: int | None = None
    ofport_request: int | None = None
    port_id: str | None = None
    uplink: tuple[str, str] | None = None
    """If it is an end of an uplink: our bridge and the physical network."""
    peer: str | None = None
    """The host that it monitors."""
    collector: str | None = None
    """The id of the collector that it sends to."""
    subport: str | None = None
    """The port whose trunk end it is."""
    bfd: dict[str, str] = field(default_factory=dict)
    is_forwarding: bool = False
    """Whether its BFD session is up."""
    has_met_peer: bool = False
    """Whether the other end has answered since ovs-vswitchd began this session."""
    is_owned: bool = False
    options: dict[str, str] = field(default_factory=dict)
    error: str | None = None
    mtu_bytes: int | None = None
    mtu_request: int | None = None
    is_admin_up: bool = False
    is_up: bool = False
    """Whether it is administratively up, and has a carrier."""
    ifindex: int | None = None
    recorded_ifindex: int | None = None
    vlan: int | None = None
    """The VLAN of its port, if that is an access port; 0: untagged frames."""
    foreign_id: str | None = None
    attached_mac: str | None = None
    """The iface-id and the machine's MAC, as a hypervisor wrote them."""
    machine: str | None = None
    """The UUID of its machine in libvirt."""
    found_port: str | None = None
    """The id of the port that the agent has found by `attached_mac`."""
    has_other_mac: bool = False
    """Whether its port is known, and has another MAC than `attached_mac`."""
    is_stale: bool = False
    """Whether libvirt has left its row behind (`stale_taps.py`). It has no `port_id` then."""

    @property
    def followed_port(self) -> str | None:
        """The id of the port that follows this tap from host to host."""
        return self.found_port or port_in(self.foreign_id or "")

    @property
    def is_attached(self) -> bool:
        """Whether ovs-vswitchd gave it a port number (-1: it could not), and the device is still there."""
        return self.ofport is not None and self.ofport > 0 and not (self.is_gone or self.is_stale)

    @property
    def tunnel(self) -> Tunnel | None:
        """The kind of tunnel that it is a port for; None if it is for something else."""
        transport = _TRANSPORTS.get(self.type)
        if transport is None or self.collector is not None or self.name == BORDER_PORT:
            return None
        port = self.options.get("dst_port", "")
        return Tunnel(transport, int(port) if port.isdecimal() else transport.standard_port)

    @property
    def is_subport(self) -> bool:
        """Whether it is the place of a subport: see `subports.py`."""
        return self.type == "patch" and self.is_owned and self.port_id is not None

    @property
    def is_hybrid(self) -> bool:
        """Whether it connects to a machine through a Linux bridge, as os-vif's `ovs_hybrid_plug` does."""
        return self.name.startswith("qvo") and not self.is_owned

    @property
    def is_device(self) -> bool:
        """Whether it stands for a device of the host, rather than for one that Open vSwitch makes."""
        return self.type in _DEVICE_TYPES

    @property
    def io(self) -> PortIo:
        """How the device is read."""
        return PortIo.AFXDP if self.type.startswith("afxdp") else PortIo.PACKET

    @property
    def is_gone(self) -> bool:
        """Whether its device was deleted: the userspace datapath keeps the port, with a device of index 0."""
        return self.is_device and self.ifindex == 0

    @property
    def is_exchanged(self) -> bool:
        """Whether a new device has the name of the one that was attached.

        The userspace datapath keeps the deleted one, so no packet passes until the port is recreated.
        """
        is_other = bool(self.ifindex) and self.recorded_ifindex not in (None, self.ifindex)
        return is_other and self.is_device and self.is_owned and self.is_attached

    @property
    def is_safe_to_open(self) -> bool:
        """Whether the userspace datapath can open the device without undoing its owner's `ip link set up`.

        It makes a device promiscuous by writing back the flags that it first read (`update_flags` in
        netdev-linux.c). Plait's links to the host are promiscuous already, but an endpoint's may not be.
        """
        return self.port_id is None or self.is_admin_up

    @property
    def is_unrecorded(self) -> bool:
        """Whether our device is attached and its index not yet noted beside the port."""
        if self.is_gone:
            # Its absence is recorded as 0, because a device that returns from a namespace keeps its index.
            return self.is_owned and bool(self.recorded_ifindex)
        is_ours = self.is_device and self.is_owned and self.is_attached
        return is_ours and bool(self.ifindex) and self.recorded_ifindex is None
