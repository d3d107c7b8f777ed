"""The service that Plait should have for a load balancer. Pure."""

import math
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import NamedTuple

from plait.intent.services.backend_spec import BackendSpec, canonical
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.model.services import MAX_SLOTS, MAX_WEIGHT, MIN_INTERVAL_MS, BackendCheck, Check, ServicePort
from plait_octavia.balancer import Balancer, Listener, Member, Monitor, Pool

PROTOCOLS = {"TCP": Protocol.TCP, "UDP": Protocol.UDP, "SCTP": Protocol.SCTP}
CHECKS = {"TCP": Check.TCP, "HTTP": Check.HTTP, "UDP-CONNECT": Check.UDP}


class Published(NamedTuple):
    """A port of the service at the floating IP with this id in Plait."""

    floating: str
    protocol: Protocol
    number: int


class Wanted(NamedTuple):
    """`service` is None while no listener is on. `left_out`: by Octavia's ids, the parts not in force."""

    service: ServiceSpec | None
    backends: frozenset[BackendSpec]
    published: frozenset[Published]
    left_out: Mapping[str, str]


NOTHING = Wanted(None, frozenset(), frozenset(), {})


def wanted(balancer: Balancer, healthy: Container[str], floating: Sequence[str]) -> Wanted:
    """`healthy`: the ids of the members that pass their check. `floating`: the ids of its floating IPs."""
    ports = tuple(sorted(map(_port, balancer.serving()), key=_number))
    if not ports:
        return NOTHING
    pools = [pool for pool in balancer.pools if any(balancer.serving(pool))]
    sticky = (_port(each) for pool in pools if pool.is_sticky for each in balancer.serving(pool))
    service = ServiceSpec(
        name=balancer.id,
        network=balancer.network,
        addresses=balancer.addresses,
        ports=ports,
        sticky_ports=tuple(sorted(map(_number, sticky))),
    )
    left_out = dict(_without_effect(balancer, has_floating=bool(floating)))
    heaviest = max(1, min(MAX_WEIGHT, MAX_SLOTS // max(1, sum(len(pool.members) for pool in pools))))
    backends = set()
    for pool in pools:
        members = [each for each in pool.members if each.is_on]
        weights, needs_backup = _weights(members, heaviest), _needs_backup(pool, members, healthy)
        for member, weight in zip(members, weights, strict=True):
            try:
                served = (_port(each, member.protocol_port) for each in balancer.serving(pool))
                spec = BackendSpec(
                    addresses=canonical([member.ip_address]),
                    name=member.id,
                    weight=weight,
                    is_draining=not member.weight or (member.backup and not needs_backup),
                    ports=tuple(sorted(served, key=_number)),
                    health=None if pool.monitor is None else check_of(pool.monitor, member),
                )
                backends.add(spec)
            except Invalid as error:
                left_out[member.id] = f"member {member.id} is left out: {error}"
    published = (Published(id, *_number(each)) for id in floating for each in ports)
    of_tcp_or_udp = frozenset(each for each in published if each.protocol is not Protocol.SCTP)
    return Wanted(service, frozenset(backends), of_tcp_or_udp, left_out)


def check_of(monitor: Monitor, member: Member) -> BackendCheck:
    """Return the health check of a member. Raises Invalid."""
    interval_ms = max(monitor.delay * 1000, MIN_INTERVAL_MS)
    is_http = CHECKS[monitor.type] is Check.HTTP
    return BackendCheck(
        CHECKS[monitor.type],
        port=member.monitor_port or member.protocol_port,
        path=monitor.url_path or "/",
        interval_ms=interval_ms,
        timeout_ms=min(monitor.timeout * 1000 or interval_ms, interval_ms),
        rise=monitor.rise_threshold,
        fall=monitor.fall_threshold,
        statuses=_statuses(monitor.expected_codes or "200") if is_http else (),
    )


def _statuses(codes: str) -> tuple[int, ...]:
    """Return the statuses of a text like `200`, `200, 202` or `200-204`."""
    ranges = (each.partition("-") for each in codes.split(","))
    return tuple(code for first, _, last in ranges for code in range(int(first), int(last or first) + 1))


def _port(listener: Listener, target: int | None = None) -> ServicePort:
    return ServicePort(PROTOCOLS[listener.protocol], listener.protocol_port, target or listener.protocol_port)


def _number(port: ServicePort) -> tuple[Protocol, int]:
    return port.protocol, port.number


def _weights(members: Sequence[Member], heaviest: int) -> list[int]:
    """Return weights from 1 to `heaviest`, in the members' own ratio if that fits."""
    unit = max(math.gcd(*(each.weight for each in members)), 1)
    scale = max(unit, max((each.weight for each in members), default=0) / heaviest)
    return [max(1, round(each.weight / scale)) for each in members]


def _needs_backup(pool: Pool, members: Sequence[Member], healthy: Container[str]) -> bool:
    """Whether no other member takes connections. Until any check has passed, all count as healthy."""
    is_known = pool.monitor is not None and any(each.id in healthy for each in members)
    return not any(
        each.weight and not each.backup and (each.id in healthy or not is_known) for each in members
    )


def _without_effect(balancer: Balancer, *, has_floating: bool) -> Iterator[tuple[str, str]]:
    for each in balancer.serving():
        if has_floating and PROTOCOLS[each.protocol] is Protocol.SCTP:
            yield f"{each.id}/floating", f"listener {each.id} is closed at the floating IP: use TCP or UDP"
        if (each.connection_limit or -1) > 0:
            yield each.id, f"the connection limit of listener {each.id} is not enforced: set it to -1"
