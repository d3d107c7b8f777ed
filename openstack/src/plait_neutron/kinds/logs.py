"""The packets that Neutron's logs ask for: of security groups' ports, or of single ones.

A port with a log of its own is in one group more, which allows everything and logs.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

from neutron.db.models import securitygroup as groups
from neutron.db.models.loggingapi import Log
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.services.logapi import constants
from sqlalchemy import Row, or_

from plait.intent import Intent, Taken
from plait.model.security.policy import Action, Logged

_EVENTS = {constants.ACCEPT_EVENT: Logged.ACCEPTED, constants.DROP_EVENT: Logged.DROPPED}
_GROUPS = {
    f"plait-log-{logged}{'' if stateful else '-stateless'}": (logged, stateful)
    for logged in Logged
    for stateful in (True, False)
}
"""The groups of ports with a log of their own. A port is in stateful groups only, or in stateless ones."""


def read(context: Context, ids: Collection[str] | None = None) -> dict[str, Logged]:
    """Return what is logged of those of these security groups, or of all, that have a log.

    A log without a security group is for all of its project. Several logs of one group add up.
    """
    group = groups.SecurityGroup
    with db_api.CONTEXT_READER.using(context):
        found = (
            context.session.query(group.id, Log.event)
            .join(Log, or_(Log.resource_id == group.id, Log.project_id == group.project_id))
            .filter(Log.enabled, Log.target_id.is_(None))
            .filter(or_(Log.resource_id == group.id, Log.resource_id.is_(None)))
        )
        return _added_up(found if ids is None else found.filter(group.id.in_(ids)))


def groups_of_ports(context: Context, ids: Collection[str] | None = None) -> dict[str, str]:
    """Return the group that logs each of those of these ports, or of all, that have a log of their own.

    A log of a port and a security group lasts while the port is in that group.
    """
    member, group = groups.SecurityGroupPortBinding, groups.SecurityGroup
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(Log.target_id, Log.event)
        found = found.filter(Log.enabled, Log.target_id.is_not(None))
        is_member = context.session.query(member).filter(
            member.port_id == Log.target_id, member.security_group_id == Log.resource_id
        )
        found = found.filter(or_(Log.resource_id.is_(None), is_member.exists()))
        logged = _added_up(found if ids is None else found.filter(Log.target_id.in_(ids)))
        stateless = context.session.query(member.port_id).join(group, group.id == member.security_group_id)
        stateless = stateless.filter(member.port_id.in_(logged), group.stateful.is_(False))
        without_state = {id for (id,) in stateless}
    names = {kind: name for name, kind in _GROUPS.items()}
    return {id: names[what, id not in without_state] for id, what in logged.items()}


async def make_groups(plait: Intent, wanted: Iterable[str]) -> None:
    """Create those of these groups that log ports and are missing."""
    for name in _GROUPS.keys() & set(wanted):
        logged, stateful = _GROUPS[name]
        with suppress(Taken):
            await plait.groups.create(
                name, isolated=True, ingress=Action.ALLOW, egress=Action.ALLOW, stateful=stateful, log=logged
            )


def _added_up(found: Iterable[Row[tuple[str, str]]]) -> dict[str, Logged]:
    """Return what is logged of each object, by the events of its logs."""
    logged: dict[str, Logged] = {}
    for id, event in found:
        what = _EVENTS.get(event, Logged.ALL)
        logged[id] = what if logged.get(id, what) is what else Logged.ALL
    return logged


def of_project(context: Context, project: str) -> list[str]:
    """Return the ids of a project's security groups."""
    group = groups.SecurityGroup
    with db_api.CONTEXT_READER.using(context):
        return [id for (id,) in context.session.query(group.id).filter_by(project_id=project)]
