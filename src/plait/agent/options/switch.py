"""This host's switch: its connections, the agent's bridge, and the uplinks to physical networks."""

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Self

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.model.routing.host_uplink import PHYSICAL
from plait.net.ovs.vswitch.types import PortIo
from plait.net.transport.stream import TlsFiles


class Datapath(StrEnum):
    """Where packets are forwarded."""

    AUTO = "auto"
    SYSTEM = "system"
    NETDEV = "netdev"


class FastPathMode(StrEnum):
    """Whether connections may bypass the switch."""

    AUTO = "auto"
    ON = "on"
    OFF = "off"


class BridgeMapping(str):
    """`physical:bridge`: a physical network, and this host's bridge that is connected to it."""

    def __new__(cls, value: str) -> Self:
        physical, _, bridge = value.partition(":")
        try:
            checks.name(physical, "physical network")
            checks.device(bridge)
        except checks.Invalid as error:
            raise ValueError(f"physical:bridge, like office:br-office, but {value!r}: {error}") from None
        return super().__new__(cls, value)

    @property
    def physical(self) -> str:
        return self.partition(":")[0]

    @property
    def bridge(self) -> str:
        return self.partition(":")[2]


@dataclass(frozen=True, kw_only=True)
class SwitchOptions:
    """Options for Open vSwitch."""

    ovs_rundir: Annotated[
        Path,
        Option(
            "The folder of Open vSwitch's sockets.",
        ),
    ] = Path("/var/run/openvswitch")
    ovsdb: Annotated[
        str,
        Option(
            "The switch's database: `unix:<path>`, `tcp:<host>:<port>` or `ssl:<host>:<port>`. Use `ssl:` "
            "over a network, because access to the database means control of the switch.",
        ),
    ] = "unix:{ovs_rundir}/db.sock"
    openflow: Annotated[
        str,
        Option(
            "The switch's OpenFlow connection, in the forms of `ovsdb`.",
        ),
    ] = "unix:{ovs_rundir}/{bridge}.mgmt"
    tls_ca: Annotated[
        Path | None,
        Option(
            "The certificate (PEM) of the CA that signed the switch's certificate, for `ssl:` connections.",
            automatic="none",
        ),
    ] = None
    tls_cert: Annotated[
        Path | None,
        Option("The agent's certificate (PEM), for `ssl:` connections.", automatic="none"),
    ] = None
    tls_key: Annotated[
        Path | None,
        Option(
            "The private key (PEM) of `tls_cert`. Only the agent's user should be able to read it.",
            automatic="none",
        ),
    ] = None
    bridge: Annotated[
        str,
        Option(
            "The agent's own bridge, which is created if it does not exist. The agent removes other "
            "programs' flows from it.",
        ),
    ] = "br-int"
    datapath: Annotated[
        Datapath,
        Option(
            "The datapath that forwards packets: the kernel module (`system`), or Open vSwitch in "
            "userspace (`netdev`), which runs everywhere but is slower. `auto` uses the kernel module if "
            "it is available.",
        ),
    ] = Datapath.AUTO
    port_io: Annotated[
        PortIo,
        Option(
            "How the userspace datapath reads the devices that the agent plugs in: with packet sockets "
            "(`packet`) or AF_XDP (`afxdp`). AF_XDP has more TCP throughput, but needs 74 MB of memory per "
            "port and an MTU of at most 3,498 bytes (see docs/how-to/datapath.md). After a change, the "
            "agent reopens existing ports when it starts, and they keep their connections.",
        ),
    ] = PortIo.PACKET
    fast_path: Annotated[
        FastPathMode,
        Option(
            "With `auto`, eBPF programs forward most packets past the userspace datapath, repeating what "
            "Open vSwitch did to earlier packets. With `on`, they also forward busy TCP connections past the "
            "kernel's datapath, and encrypted tunnels past the host's IP stack. With `off`, all packets pass "
            "through Open vSwitch. In the userspace datapath, a change applies to ports that are plugged in "
            "afterwards. To run without any eBPF, also set `port_first_packets_per_s = 0`.",
        ),
    ] = FastPathMode.AUTO
    offload: Annotated[
        bool,
        Option(
            "Set this where Open vSwitch has `hw-offload=true`. TCP then enters tunnels without a check of "
            "its size, and ports have no frame limits, because tc can take neither "
            "(see docs/how-to/offload.md).",
        ),
    ] = False
    bridge_mappings: Annotated[
        tuple[BridgeMapping, ...],
        Option(
            "The physical networks that this host is connected to, as `physical:bridge`. External networks "
            "refer to the physical name. You create the bridge in Open vSwitch, on the same datapath, and "
            "add the device that connects to that network. The agent connects the bridge to its own with "
            "patch ports.",
            automatic="none",
        ),
    ] = ()

    def check_switch(self) -> None:
        """Raises ConfigError."""
        if self.offload and self.datapath is Datapath.NETDEV:
            raise ConfigError(
                "option offload does nothing with datapath = 'netdev', because tc serves only the kernel's",
                "remove one of the two",
            )
        if self.port_io is PortIo.AFXDP and self.datapath is Datapath.SYSTEM:
            raise ConfigError(
                "option port_io = 'afxdp' does nothing with datapath = 'system', where the kernel reads the "
                "devices",
                "choose port_io = 'packet', or datapath = 'netdev'",
            )
        try:
            checks.device(self.bridge)
        except checks.Invalid as error:
            raise ConfigError(f"option bridge: {error}") from None
        self._check_mappings()
        for name, target in (("ovsdb", self.ovsdb), ("openflow", self.openflow)):
            if not target.startswith(("unix:", "tcp:", "ssl:")):
                raise ConfigError(
                    f"option {name} = {target!r} is wrong",
                    "it takes unix:<path>, tcp:<host>:<port> or ssl:<host>:<port>",
                )
            if target.startswith("ssl:") and self.tls is None:
                raise ConfigError(
                    f"option {name} = {target!r} needs tls_ca, tls_cert and tls_key", "set all three"
                )

    def _check_mappings(self) -> None:
        seen: dict[str, BridgeMapping] = {}
        for mapping in self.bridge_mappings:
            if mapping.physical == PHYSICAL:
                raise ConfigError(
                    f"option bridge_mappings: {PHYSICAL!r} is the host uplink", "choose another name"
                )
            if mapping.bridge == self.bridge:
                raise ConfigError(
                    f"option bridge_mappings: {mapping} names the agent's own bridge",
                    "name the bridge that has the device",
                )
            for label in (f"physical network {mapping.physical!r}", f"bridge {mapping.bridge!r}"):
                if (other := seen.setdefault(label, mapping)) is not mapping:
                    raise ConfigError(
                        f"option bridge_mappings: {other} and {mapping} both have {label}",
                        "remove one of them",
                    )

    @property
    def has_kernel_fast_path(self) -> bool:
        return self.fast_path is FastPathMode.ON

    @property
    def tls(self) -> TlsFiles | None:
        """The files for `ssl:` connections; None unless all three are set."""
        if self.tls_ca is None or self.tls_cert is None or self.tls_key is None:
            return None
        return TlsFiles(str(self.tls_ca), str(self.tls_cert), str(self.tls_key))
