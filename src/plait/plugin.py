"""The public interface of plugins: network services from other packages. See docs/how-to/plugins.md.

A package registers `load(arguments: Sequence[str]) -> App` as an entry point in the group "plait.plugins".
Its app is a pure function from an endpoint to rules. Plait makes the flows, so no rule can open anything.
"""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from ipaddress import ip_network

__all__ = ["MAX_RULES", "Action", "App", "Endpoint", "Rule", "Stage"]

MAX_RULES = 1000
"""The limit applies to one app for one endpoint."""
_WITH_PORTS = ("tcp", "udp", "sctp")


class Stage(StrEnum):
    """The places in the pipeline. At both, a packet has the addresses that the endpoint sees."""

    EGRESS = "egress"
    """From the endpoint: after port security; before load balancing, security groups, routing and NAT."""
    INGRESS = "ingress"
    """To the endpoint: after all of these."""


class Action(StrEnum):
    DROP = "drop"
    PASS = "pass"
    """Skip this app's later rules. Other plugins and security groups still apply."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """A port of this host. `workload`: its container's name, or PROJECT/SERVICE of Compose; else ""."""

    name: str
    network: str
    project: str
    addresses: tuple[str, ...] = ()
    workload: str = ""


@dataclass(frozen=True, slots=True)
class Rule:
    """An action for single IP packets; an app's first matching rule decides. Raises ValueError.

    `remote`: the other end's address or prefix. `protocol`: tcp, udp, sctp or icmp. `port` is the endpoint's
    own, `remote_port` the other end's. None matches all. `dscp` marks the packets that pass at EGRESS.
    """

    stage: Stage
    action: Action
    _: KW_ONLY
    remote: str | None = None
    protocol: str | None = None
    port: int | None = None
    remote_port: int | None = None
    dscp: int | None = None

    def __post_init__(self) -> None:
        kind = Stage(self.stage), Action(self.action)
        if self.remote is not None and "%" in str(ip_network(str(self.remote))):
            raise ValueError(f"remote {self.remote!r} has a zone, so leave that out")
        if self.protocol not in (None, "icmp", *_WITH_PORTS):
            raise ValueError(f"protocol {self.protocol!r} is not tcp, udp, sctp or icmp")
        for name, low, high in (("port", 1, 65535), ("remote_port", 1, 65535), ("dscp", 0, 63)):
            if (value := getattr(self, name)) is not None and not (
                type(value) is int and low <= value <= high
            ):
                raise ValueError(f"{name} {value!r} is not a number from {low} to {high}")
        if (self.port or self.remote_port) and self.protocol not in _WITH_PORTS:
            raise ValueError(f"port {self.port or self.remote_port} needs the protocol tcp, udp or sctp")
        if self.dscp is not None and kind != (Stage.EGRESS, Action.PASS):
            raise ValueError(f"dscp {self.dscp} needs the stage EGRESS and the action PASS")


App = Callable[[Endpoint], Iterable[Rule]]
