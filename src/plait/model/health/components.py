"""The faults of the agent's components. A component's state is "ok", "starting", or an error's message."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from plait.model.entities import Problem
from plait.model.health.fault_kinds import WITHOUT_REMEDY
from plait.model.health.faults import Fault, FaultKind

_LOG = "read the agent's log (journalctl -u plait-agent)"
_STORE = "start the store, or correct option store"


def _foreign(name: str, remedy: str, *explained_by: str) -> FaultKind:
    """Declare a component whose state is another program's error, which has no remedy."""
    return FaultKind(
        name.replace(" ", "-"), f"{name}: {{error}}", remedy, explained_by=explained_by, layout=WITHOUT_REMEDY
    )


def _own(code: str, text: str, *explained_by: str, remedy: str = _LOG) -> FaultKind:
    """Declare a component whose state is one of Plait's messages, which may have a more exact remedy."""
    return FaultKind(code, text, remedy, explained_by=explained_by)


KERNEL_DATAPATH = _own("kernel-datapath", "the switch can't use the kernel's datapath")
KINDS = (
    _foreign("store", _STORE),
    _foreign("view", "fix the store or the switch, for which the agent waits", "store", "switch-database"),
    _foreign("disk", "free disk space for state_dir"),
    _foreign("switch database", f"check that Open vSwitch runs, and {_LOG}"),
    _foreign(
        "switch flows", f"check that ovs-vswitchd runs, restart the agent, and {_LOG}", "switch-database"
    ),
    _foreign("reach by watch", _STORE, "store"),
    _foreign(
        "reach by gossip", "free the port of gossip, or choose another on all hosts (option gossip_port)"
    ),
    _foreign("reach by evpn", "start GoBGP, or correct option gobgp"),
    _foreign("host services", _LOG),
    _foreign("names", _LOG, "host-services"),
    _foreign("migration", _LOG),
    _own(
        "addresses-outside",
        "the host lacks its SNAT address, or another machine has it",
        remedy="correct the subnet's pool",
    ),
    _own("container-names", "containers don't ask the host's resolver", remedy="change their DNS options"),
    _own(
        "containers",
        "a container's label is not in force, or the container is closed",
        "store",
        remedy="correct its labels or networks, and create it again",
    ),
    _own("direct", "the transport direct does not work"),
    _own("docker", "a controller can't reach the host's Docker"),
    _own("encryption", "hosts differ in their encryption"),
    _own("host-name", "another agent has this host's name"),
    _own("host-uplink", "the host uplink is not as desired"),
    KERNEL_DATAPATH,
    _own("mesh", "the WireGuard mesh is not as desired"),
    _own("mesh-key", "the mesh's key can't be rotated"),
    _own("mesh-route", "the switch has no route into the mesh", "mesh"),
    _own(
        "metadata", "Nova gives guests no metadata", remedy="check Nova's metadata API and its shared secret"
    ),
    _own("metrics", "the port of the metrics can't be opened"),
    _own("mtu", "an MTU is too small"),
    _own("networks-of-the-host", "the host can't join a network of option host_networks"),
    _own("podman", "podman's containers can't be read", remedy="correct option podman_storage"),
    _own("proxy", "Caddy does not run, or the proxy lacks a port", "host-uplink"),
    _own("tunnels", "a tunnel port can't be created"),
    _own("uplinks", "an uplink of option bridge_mappings is unusable"),
)
_BY_CODE = {kind.code: kind for kind in KINDS}


def kind_of(component: str) -> FaultKind:
    """Return the kind of a component's faults. A newer agent may have an unknown component."""
    code = component.replace(" ", "-")
    return _BY_CODE.get(code) or _own(code, component)


def fault_of(component: str, state: str, remedy: str | None = None) -> Fault:
    """Return the fault of a component whose stored state is not "ok"."""
    kind = kind_of(component)
    return Fault(kind, f"{component}: {state}", remedy or kind.remedy)


def faults_of(component: str, state: str, remedy: str | None, details: Iterable[Problem]) -> Iterator[Fault]:
    """As `fault_of`, but each of the `details` in that state is a fault by itself, with its subject."""
    for detail in details:
        before, found, after = state.partition(detail.text)
        if found:
            kind = replace(kind_of(component), is_planned=detail.is_planned)
            yield Fault(kind, f"{component}: {found}", detail.remedy, detail.subject, detail.causes)
            state = (before + after.removeprefix("; ")).removesuffix("; ")
            if not state:
                return
            if not after:
                remedy = None  # It was that of the last fault.
    yield fault_of(component, state, remedy)
