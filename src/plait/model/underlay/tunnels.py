"""The UDP ports of tunnels: which ones this host listens on, and which others it needs. Pure.

Open vSwitch sends to the UDP port on which it listens itself. So a host has a switch port for its own UDP
port, and one for every other UDP port that a live host uses. An agent that knows only the standard ports
sends to those, and other hosts listen on them for as long as that agent runs.

A host that changes its UDP port keeps listening on the former one until no live host sends there any more.
Each host lists the ports that it sends to in its record (`LiveHost.sends_also_to`), so no timer is needed,
and no packet is lost.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from plait.model.entities import LiveHost, Transport

DEFAULT_PORTS: Mapping[Transport, int] = {Transport.VXLAN: 7948, Transport.GENEVE: 7949, Transport.GRE: 0}
"""Next to the port of gossip. IANA has not assigned them, and kernels give higher ones to clients.

Other overlays have 4789 (Docker, Calico), 8472 (flannel, Cilium) and 6081 (OVN, Antrea).
"""

OFFLOADS = "offloads"
"""The ability of a host whose switch gives its cached flows to tc."""


class Tunnel(NamedTuple):
    """A tunnel port of the switch: a transport, and the UDP port of both ends (0: GRE has none)."""

    transport: Transport
    port: int

    def __str__(self) -> str:
        return (
            f"{self.transport} tunnels at UDP port {self.port}" if self.port else f"{self.transport} tunnels"
        )


def own_ports(
    transports: Iterable[Transport],
    configured: Mapping[Transport, int],
    before: LiveHost | None,
    others: Collection[LiveHost],
) -> dict[Transport, int]:
    """Choose the UDP port at which this host's tunnels arrive, for each transport.

    It is the configured port; else the one that the host had `before`, because firewalls allow that; else the
    one that most other hosts have. The first host of a cluster takes the default.
    """
    chosen = {}
    for transport in transports:
        used = Counter(sorted(each.port(transport) for each in others))
        if transport in configured:
            chosen[transport] = configured[transport]
        elif before is not None:
            chosen[transport] = before.port(transport)
        else:
            chosen[transport] = used.most_common(1)[0][0] if used else DEFAULT_PORTS[transport]
    return chosen


def needed(
    own: Mapping[Transport, int],
    before: LiveHost | None,
    others: Collection[LiveHost],
    existing: Collection[Tunnel],
) -> list[Tunnel]:
    """Return the tunnels that this host needs, its own first.

    `before`: its record as others have it. Existing tunnels stay while other hosts still send to them.
    """
    wanted = dict.fromkeys(Tunnel(transport, port) for transport, port in own.items())
    for host in _by_ports((*others, *(() if before is None else (before,)))):
        wanted |= dict.fromkeys(Tunnel(each, host.port(each)) for each in own if each in host.transports)
    sent_to = {port for host in others for port in host.sends_also_to}
    wanted |= dict.fromkeys(
        each for each in sorted(existing) if each.transport in own and each.port in sent_to
    )
    return list(wanted)


def other_ports(own: Mapping[Transport, int], others: Iterable[LiveHost]) -> tuple[int, ...]:
    """Return the UDP ports besides `own` to which this host sends (`LiveHost.sends_also_to`), sorted."""
    ports = {host.port(each) for host in _by_ports(others) for each in own if each in host.transports}
    return tuple(sorted(ports - {0, *own.values()}))


def _by_ports(hosts: Iterable[LiveHost]) -> Iterable[LiveHost]:
    """Return one host for each choice of transports and ports: a large cluster has only a few."""
    return {(host.transports, host.vxlan_port, host.geneve_port): host for host in hosts}.values()
