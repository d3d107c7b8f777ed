"""Learners: the members of etcd that a promotion has announced, and that have no vote yet.

etcd allows one learner, so one that is left behind blocks all later promotions. A learner has no name until
its etcd has started. A host is recorded as a manager before its learner is announced.
"""

from collections.abc import Sequence
from urllib.parse import urlsplit

import structlog

from plait.cluster.admission import admission
from plait.cluster.etcd.reconciling import keep_reconciled
from plait.model.cluster.membership import Admission
from plait.store import keys
from plait.store.api import Store
from plait.store.etcd.admin import EtcdAdmin, Member

log = structlog.get_logger("plait.manager")


def address_of(member: Member) -> str:
    """Return a member's peer address."""
    return urlsplit(member.peer_urls[0]).hostname or ""


def addresses_of(member: Member) -> set[str]:
    """Return all of a member's peer addresses."""
    return {urlsplit(url).hostname or "" for url in member.peer_urls}


def host_of(member: Member, members: Sequence[Member], managers: Sequence[Admission]) -> str:
    """Return the name of a member's host, or the member's address if the name is not certain."""
    if member.name:
        return member.name
    waiting = _without_etcd(members, managers)
    # A manager's record has the source address of its packets, which may differ from its etcd's address.
    likely = [manager for manager in waiting if manager.address in addresses_of(member)] or waiting
    return likely[0].host if len(likely) == 1 else address_of(member)


def abandoned(members: Sequence[Member], managers: Sequence[Admission]) -> list[Member]:
    """Return the learners whose host was deleted or demoted."""
    names = {manager.host for manager in managers}
    return [
        member
        for member in members
        if member.is_learner
        and (member.name not in names if member.name else not _without_etcd(members, managers))
    ]


async def remove_abandoned(store: Store, admin: EtcdAdmin) -> None:
    """Remove abandoned learners whenever the cluster's hosts change, until cancelled."""

    async def reconcile(_: set[str]) -> None:
        # Read etcd's members first, so that the host of each learner among them is already recorded.
        members = await admin.members()
        if any(member.is_learner for member in members):
            for learner in abandoned(members, await admission.managers(store)):
                await admin.remove(learner.id)
                log.info("removed the learner of a host that is no manager", at=address_of(learner))

    await keep_reconciled(store, [keys.ADMITTED], reconcile, what="members of etcd")


def _without_etcd(members: Sequence[Member], managers: Sequence[Admission]) -> list[Admission]:
    """Return the managers whose etcd has never started."""
    # An etcd that was taken over keeps its own name, so its address counts, too.
    started = {text for member in members if member.name for text in (member.name, *addresses_of(member))}
    return [manager for manager in managers if started.isdisjoint((manager.host, manager.address))]
