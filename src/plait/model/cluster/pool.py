"""Records of the controller pool: its controllers, and the agentless hosts that they drive."""

from collections.abc import Iterable
from typing import ClassVar

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import MAX_UDP_PORT, Entity
from plait.model.messages import socket_text

OPENFLOW_PORT, OVSDB_PORT = 6653, 6640
"""The ports that IANA assigned."""
PROBE_MS = 10_000
"""The pause between a switch's probes, which are all that an idle controller works for. It is twice the
default, and still finds a controller whose machine has rebooted before its grace period ends."""
DATAPATHS = ("system", "netdev")
HOST_FOLDER = "/etc/openvswitch/plait"
"""A host's key, its certificates, and the script that undoes its joining."""
WITHOUT_WATCH = "without-watch"
"""Among the abilities of a host that lacks the only reach plane of hosts without an agent."""
_UNDERLAY_MTUS = 1280, 65535

_LACKS = (
    "health checks (its backends count as alive)",
    "metadata for guests",
    "DNS over TCP",
    "encryption",
    "metrics for Prometheus",
    "confirmation by the switch's cache (--wait may return a moment early)",
)
_USERSPACE_LACKS = (
    "isolated devices (endpoints can reach its kernel, unless Docker's relay or you isolated theirs)",
    "flushes of cached flows (one may outlive a removed rule, as seen in Open vSwitch 3.1)",
    "the fast path",
)


def needs_agent(host: str) -> str:
    """Return the remedy for a host without an agent in a cluster that encrypts."""
    return (
        f"run 'plait host delete {host}' and join it with an agent ('plait cluster token'), "
        "or add it to a new cluster, from 'plait cluster init --encryption off' on a host that is in none"
    )


class AgentlessHost(Entity, frozen=True, kw_only=True, gc=False):
    """A host whose switch connects to the pool. `certificate`: the fingerprint of the only one that it may
    present. `is_lasting`: that one and its copy of the CA have no end.

    The other fields are the options of an agent of the same names.
    """

    kind: ClassVar[str] = "host without an agent"

    name: str
    certificate: str
    underlay_address: str
    underlay_mtu_bytes: int = 1500
    datapath: str = "system"
    bridge: str = "br-int"
    bridge_mappings: tuple[str, ...] = ()
    docker: bool = False
    direct_ranges: tuple[str, ...] = ()
    direct_gateways: tuple[str, ...] = ()
    direct_nat: tuple[str, ...] = ()
    is_lasting: bool = False

    def __post_init__(self) -> None:
        checks.name(self.name, "host")
        checks.address(self.underlay_address, "underlay address")
        checks.device(self.bridge)
        checks.in_range(self.underlay_mtu_bytes, *_UNDERLAY_MTUS, "underlay MTU", " bytes")
        if self.datapath not in DATAPATHS:
            raise Invalid(f"datapath {self.datapath!r} is unknown", f"choose {' or '.join(DATAPATHS)}")

    @property
    def lacks(self) -> tuple[str, ...]:
        """The features that an agent would provide on this host, and that controllers do not."""
        lacks = _LACKS if self.docker else (*_LACKS, "the host uplink (it needs --docker)")
        return (*_USERSPACE_LACKS, *lacks) if self.datapath == "netdev" else lacks


class Controller(Entity, frozen=True, kw_only=True, gc=False):
    """A live controller, under its lease. Hosts connect to it at `address`.

    `authority`: the fingerprint of the pool's certificate. `callers`: the hosts that are connected to it by
    both protocols; `half_callers`: by OVSDB alone.
    """

    kind: ClassVar[str] = "controller"

    name: str
    address: str
    authority: str
    openflow_port: int = OPENFLOW_PORT
    ovsdb_port: int = OVSDB_PORT
    version: str = ""
    callers: tuple[str, ...] = ()
    half_callers: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.name, "controller")
        checks.address(self.address, "address")
        for port in (self.openflow_port, self.ovsdb_port):
            checks.in_range(port, 1, MAX_UDP_PORT, "port")
        if self.openflow_port == self.ovsdb_port:
            raise Invalid(f"OpenFlow and OVSDB both have port {self.ovsdb_port}", "change one of them")

    @property
    def openflow_target(self) -> str:
        """Its address as `ovs-vsctl set-controller` takes it."""
        return f"ssl:{socket_text(self.address, self.openflow_port)}"

    @property
    def ovsdb_target(self) -> str:
        """Its address as `ovs-vsctl set-manager` takes it."""
        return f"ssl:{socket_text(self.address, self.ovsdb_port)}"


class PoolMember(Entity, frozen=True, kw_only=True, gc=False):
    """A controller that has run, whether it runs now or not. Switches connect to it until it `is_retired`.

    `targets` are those for OVSDB and OpenFlow. `former` has its earlier ones, which switches may still have.
    `awaited`: the hosts that may still have its `obsolete` targets; these end with the last such host.
    """

    kind: ClassVar[str] = "member of the controller pool"

    name: str
    targets: tuple[str, str]
    former: tuple[tuple[str, str], ...] = ()
    is_retired: bool = False
    awaited: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.name, "controller")

    @property
    def obsolete(self) -> tuple[tuple[str, str], ...]:
        """The targets that switches are to forget."""
        return (self.targets, *self.former) if self.is_retired else self.former

    @classmethod
    def of(
        cls, controller: Controller, known: "PoolMember | None", hosts: Iterable[str] = ()
    ) -> "PoolMember":
        """Return the record of a running controller, which was `known` before, in a pool with `hosts`."""
        targets = controller.ovsdb_target, controller.openflow_target
        former = () if known is None else sorted({known.targets, *known.former} - {targets})
        awaited = known.awaited if known is not None and known.targets == targets else hosts
        return cls(
            name=controller.name,
            targets=targets,
            former=tuple(former),
            awaited=tuple(sorted(awaited)) if former else (),
        )
