"""The faults of a host's border that explain a connection with a foreign machine. Pure.

The codes are those of `features/border/faults.py`.
"""

from collections.abc import Collection, Iterable

from plait.model.entities import Health, LiveHost, Network
from plait.model.routing.routers import Router

WITHOUT_TUNNELS = ("border-address-missing", "border-port")
WITHOUT_ROUTES = (
    *("bgp-daemon", "bgp-neighbor-down", "bgp-wrong-as", "bgp-neighbor-unused"),
    *("bgp-route-limit", "border-path"),
)
REFUSED_ROUTE, MALFORMED, SILENT = "bgp-route-refused", "announcement-refused", "border-tunnels-silent"


def has_evpn_plane(health: Health) -> bool:
    """Whether a host runs the reach plane `evpn`, which needs no neighbour in the store."""
    return any(name == "reach by evpn" for name, _ in health.components)


def tunnel_fault(health: Health, vteps: Collection[str] = ()) -> str:
    """Return why no packet crosses a host's border, or none to any of these VTEPs; "" if one may."""
    faults = [problem.text for problem in health.problems if problem.code in WITHOUT_TUNNELS]
    silent = {problem.subject: problem.text for problem in health.problems if problem.code == SILENT}
    faults += [silent[vtep] for vtep in vteps] if silent.keys() >= {*vteps} else []
    return next((f"host {health.host!r} reports: {text}" for text in faults), "")


def route_faults(health: Health, host: LiveHost | None, segments: Iterable[Network | Router]) -> list[str]:
    """Return the reasons why a host may lack routes of these networks and routers."""
    subjects = {f"{segment.kind} {segment.name!r}" for segment in segments}
    faults = [
        f"host {health.host!r} reports: {problem.text}"
        for problem in health.problems
        if problem.code in WITHOUT_ROUTES
        or (problem.code == REFUSED_ROUTE and problem.subject.partition("@")[0] in subjects)
        or (problem.code == MALFORMED and problem.text.startswith("route "))
    ]
    if faults or host is None or host.border or has_evpn_plane(health):
        return faults
    return [f"host {host.name!r} has no BGP neighbor: 'plait bgp add' adds one"]
