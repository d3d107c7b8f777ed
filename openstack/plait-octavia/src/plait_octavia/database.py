"""Reading Octavia's database. All functions block.

The library for drivers can neither list load balancers nor read a provisioning status, and a driver is called
before the request's commit. So only the database shows what is due, also after a crash.
"""

import ipaddress
from typing import Any, TypeVar

import msgspec
from octavia.db import api, models
from sqlalchemy import select

from plait_octavia.balancer import Balancer, Listener, Member, Monitor, Part, Pool
from plait_octavia.config import PROVIDER

P = TypeVar("P", bound=Part)
_PENDING = ("PENDING_CREATE", "PENDING_UPDATE", "PENDING_DELETE")
_SOURCE_IP = "SOURCE_IP"


def ids(*, only_pending: bool = False) -> list[str]:
    """Return the ids of this provider's load balancers, without deleted ones."""
    status = models.LoadBalancer.provisioning_status
    which = status.in_(_PENDING) if only_pending else status != "DELETED"
    with api.get_session() as session:
        return list(
            session.scalars(
                select(models.LoadBalancer.id).where(which, models.LoadBalancer.provider == PROVIDER)
            )
        )


def read(id: str) -> Balancer | None:
    """Return a load balancer of this provider as of one moment; None if there is none, or it is deleted."""
    with api.get_session() as session, session.begin():
        row = session.get(models.LoadBalancer, id)
        if row is None or row.provider != PROVIDER or row.provisioning_status == "DELETED":
            return None
        addresses = (ipaddress.ip_address(each.ip_address) for each in (row.vip, *row.additional_vips))
        return _part(
            Balancer,
            row,
            network=row.vip.network_id,
            port=row.vip.port_id,
            addresses=tuple(sorted(map(str, addresses))),
            listeners=tuple(_part(Listener, each) for each in row.listeners),
            pools=tuple(map(_pool, row.pools)),
        )


def read_by_pool(pool: str) -> Balancer | None:
    """As `read`, for the load balancer of a pool."""
    with api.get_session() as session:
        id = session.scalar(select(models.Pool.load_balancer_id).where(models.Pool.id == pool))
    return None if id is None else read(id)


def _pool(row: Any) -> Pool:
    persistence = None if row.session_persistence is None else row.session_persistence.type
    return _part(
        Pool,
        row,
        is_sticky=_SOURCE_IP in (row.lb_algorithm, persistence),
        members=tuple(_part(Member, each) for each in row.members),
        health_monitor=None if row.health_monitor is None else _part(Monitor, row.health_monitor),
    )


def _part(kind: type[P], row: Any, **given: Any) -> P:
    """Return an object with the given fields, and the row's columns in the others; NULL is the default."""
    names = (each.name for each in msgspec.structs.fields(kind) if each.name not in given)
    return kind(**{name: value for name in names if (value := getattr(row, name)) is not None}, **given)
