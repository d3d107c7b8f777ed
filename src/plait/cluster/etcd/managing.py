"""`plait cluster promote` and `demote`: add and remove etcd members, one at a time.

A new member has no vote until it has caught up with the leader (etcd's guide, "Learner").
"""

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from plait.cluster import options, services, starting
from plait.cluster.admission import admission, joining, reaching
from plait.cluster.admission.join_protocol import AskForAuthority, Authority
from plait.cluster.etcd import etcd, etcd_versions, learners
from plait.cluster.files import Files, write
from plait.cluster.machine import addresses
from plait.cluster.machine.addresses import Addresses
from plait.cluster.membership import OWN_DATA
from plait.cluster.pki import certificates
from plait.cluster.services import MachineError
from plait.cluster.steps import Step
from plait.model.underlay.mesh import endpoint
from plait.net.ip.netlink import device_with_address
from plait.runtime.tasks import closed_after
from plait.store.api import Store, StoreDenied, StoreError, StoreUnavailable
from plait.store.etcd.admin import EtcdAdmin, Member
from plait.store.open import open_store

T = TypeVar("T")

_LEARNS_WITHIN_S = 60.0
_SETTLES_WITHIN_S = 10.0
"""How long etcd reports the cluster as unhealthy after a change, which is 4 s with 3.4."""
_TOO_EARLY = (
    "too many learner members",
    "unhealthy cluster",
    "in sync with leader",
    "not enough started members",
)
"""etcd's transient errors (api/v3rpc/rpctypes/error.go)."""


class TwoClusters(MachineError):
    """A manager that this host knows runs the etcd of another term."""


@dataclass(frozen=True, slots=True)
class NewManager:
    """A member that becomes a manager. `secret` is from a manager token."""

    files: Files
    host: str
    own: Addresses
    secret: str

    def steps(self) -> list[Step]:
        return [
            *starting.before_etcd(self.files, self.own),
            Step("fetch the CA's key", lambda: False, self._get_key),
            starting.sign_certificates(self.files, self.host, self.own),
            Step(
                f"start etcd with TLS at {etcd.endpoint(self.files, self.own.first)}",
                lambda: starting.has_etcd(self.files, self.own),
                lambda: self._withdraw_on_failure(self._start_etcd),
            ),
            Step(
                "become a voting member of etcd",
                lambda: False,
                lambda: self._withdraw_on_failure(self._become_voter),
            ),
            starting.as_manager(),
        ]

    async def _get_key(self) -> None:
        # Ask even if the key is here, because the host may have been demoted since and must be recorded as a
        # manager.
        response = await joining.ask_any(self.files, AskForAuthority(self.secret), Authority)
        write(self.files.authority.key, response.key.encode(), mode=0o600)

    async def _withdraw_on_failure(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work`. If that fails, remove this host's learner, which would block other promotions."""
        try:
            await work()
        except (MachineError, StoreError):
            with suppress(MachineError, StoreError):
                async with etcd.administration(self.files, *self._other_managers()) as admin:
                    own_members = await self._own_members(admin)
                    if all(member.is_learner for member in own_members):
                        etcd.switch_off(self.files)
                        for member in own_members:
                            await _remove_member(admin, member)
            raise

    async def _own_members(self, admin: EtcdAdmin) -> list[Member]:
        """Return this host's etcd members, including the learner of an attempt at another address."""

        def is_own(member: Member) -> bool:
            at = learners.address_of(member)
            is_here = member.name == self.host or device_with_address(at) is not None
            return self.own.first in learners.addresses_of(member) or (member.is_learner and is_here)

        return [member for member in await admin.members() if is_own(member)]

    async def _start_etcd(self) -> None:
        _check_version(await _oldest_version(self.files, self._other_managers()))
        async with etcd.administration(self.files, *self._other_managers()) as admin:
            for member in await self._own_members(admin):
                # An earlier attempt was interrupted. Its data may lack entries that the other members assume
                # it has.
                await _remove_member(admin, member)
            members = await self._add_learner(admin)
        await joining.greet_managers(
            self.files, (at for member in members for at in learners.addresses_of(member))
        )
        etcd.stop(self.files)
        shutil.rmtree(OWN_DATA, ignore_errors=True)
        peers = {member.name or self.host: member.peer_urls for member in members}
        text = etcd.settings(self.files, self.host, self.own, members=peers, is_first=False)
        try:
            await starting.start_etcd(self.files, text)
        except MachineError:
            raise MachineError(
                "etcd has not joined the other managers (see 'journalctl -u plait-etcd'): allow TCP port "
                f"{etcd.port(self.files) + 1} between all managers, which must reach {self.own.first} "
                "(behind a NAT, name the public address with --address), then repeat this command"
            ) from None

    async def _add_learner(self, admin: EtcdAdmin) -> list[Member]:
        peer_urls = etcd.peer_urls(self.files, self.own)
        try:
            return await _retry_transient(lambda: admin.add_learner(*peer_urls), _LEARNS_WITHIN_S)
        except StoreError:
            if not (waiting := await unfinished_promotions(self.files, besides=self.host)):
                raise
        raise MachineError(
            f"the promotion of {waiting[0]} has not finished, and etcd allows one at a time: "
            f"repeat it there, or run 'plait cluster demote {waiting[0]}' on a manager"
        )

    async def _become_voter(self) -> None:
        # Only the leader promotes, because a follower does not answer a client that authenticates by
        # certificate (3.4).
        *first, last = self._other_managers() or [etcd.endpoint(self.files)]
        for manager in first:
            with suppress(StoreUnavailable):
                return await self._become_voter_through(manager)
        return await self._become_voter_through(last)

    async def _become_voter_through(self, manager: str) -> None:
        async with etcd.administration(self.files, manager) as admin:
            own_members = (
                member for member in await admin.members() if self.own.first in learners.addresses_of(member)
            )
            if (member := next(own_members, None)) is None:
                raise MachineError(
                    "another manager has removed this host's etcd in the meantime: repeat this command"
                )
            if member.is_learner:
                await _retry_transient(lambda: admin.promote(member.id), _LEARNS_WITHIN_S)
            await reaching.follow(self.files, await etcd.by_voter(admin))
        options.change(self.files, addresses.as_options(self.own.named, sets_underlay=False))
        services.restart(services.AGENT)

    def _other_managers(self) -> list[str]:
        """Return the etcd endpoints of the existing managers."""
        return [
            etcd.endpoint(self.files, manager)
            for manager in self.files.read().managers
            if manager not in self.own.advertised
        ]


async def unfinished_promotions(files: Files, *, besides: str = "") -> list[str]:
    """Return the hosts that have a learner in etcd, by name or else by address. Raises StoreError.

    `besides`: a host that is known to have none.
    """
    async with etcd.store(files) as store, etcd.administration(files) as admin:
        members, managers = await admin.members(), await admission.managers(store)
    others = [manager for manager in managers if manager.host != besides]
    return [learners.host_of(member, members, others) for member in members if member.is_learner]


def ensure_administrator(files: Files) -> None:
    """Sign the certificate of etcd's administrator, if a promotion was interrupted before that."""
    if not files.administrator.certificate.exists():
        authority = files.authority.read()
        files.administrator.write(certificates.issue(authority, certificates.ADMINISTRATOR, now=time.time()))


async def demote(files: Files, name: str) -> None:
    """Remove a manager's etcd from the cluster, whether it is running or not. Raises MachineError.

    `name` may also be the address of its etcd.
    """
    ensure_administrator(files)
    await _refuse_two_clusters(files, files.read().managers)
    async with etcd.store(files) as store, etcd.administration(files) as admin:
        members, managers = await admin.members(), await admission.managers(store)
        hosts = {member: learners.host_of(member, members, managers) for member in members}
        here = files.read()
        is_own = name == here.host
        names = {name, *here.etcd_addresses[:1]} if is_own else {name}
        matching = [member for member in members if names & {hosts[member], *learners.addresses_of(member)}]
        staying = [
            voter for voter in await etcd.by_voter(admin) if voter not in map(etcd.clients_of, matching)
        ]
        if not staying:
            raise MachineError(f"host {name!r} is the last manager: promote another host first")
        # An earlier attempt may have removed its etcd already.
        if not (matching or is_own or any(manager.host == name for manager in managers)):
            raise MachineError(
                f"host {name!r} is not a manager: the managers are {', '.join(sorted(hosts.values()))}"
            )
    # Send the request to the other members, because a member that removes itself stops before it answers.
    servers = await reaching.choose(files, staying)
    await _refuse_two_clusters(files, {endpoint(server)[0] for server in servers} - set(here.managers))
    async with etcd.administration(files, *servers) as admin:
        for member in matching:
            await _remove_member(admin, member)
    await reaching.follow(files, staying)
    async with etcd.store(files) as store:
        for host in {name, *map(hosts.__getitem__, matching)} & {manager.host for manager in managers}:
            await admission.resigned(store, host)


async def _refuse_two_clusters(files: Files, managers: Collection[str]) -> None:
    """Raise TwoClusters unless all of these that answer are in one cluster, with this host's etcd."""
    addresses = [starting.LOOPBACK, *managers] if managers and files.read().is_voter else list(managers)
    lists = await asyncio.gather(*(etcd.members_at(files, address) for address in addresses))
    answers = [(address, members) for address, members in zip(addresses, lists, strict=True) if members]
    for address, members in answers[1:]:
        if not etcd.is_one_cluster(answers[0][1], members):
            raise TwoClusters(
                f"the manager at {address} runs another store since a recovery: run 'plait cluster token' on "
                "the side that stays, and 'plait cluster join TOKEN' on the other, as 'plait status' shows"
            )


async def forget_voter(store: Store, admin: EtcdAdmin, host: str) -> None:
    """Remove a manager that has given up its etcd for another term's. Raises MachineError, StoreError."""
    if await admission.is_manager(store, host):
        for member in await admin.members():
            if member.name == host:
                await _remove_member(admin, member)
        await admission.resigned(store, host)


async def _remove_member(admin: EtcdAdmin, member: Member) -> None:
    try:
        await _retry_transient(lambda: admin.remove(member.id), within_s=_SETTLES_WITHIN_S)
    except StoreError as error:
        if "unhealthy cluster" not in str(error):
            raise
        raise MachineError(
            "another manager's etcd does not answer, and removing this one would lose the quorum: start "
            "that etcd, or demote its host first"
        ) from None


def demotion(files: Files, name: str) -> list[Step]:
    """Return the steps of `plait cluster demote`."""

    async def give_up() -> None:
        resign(files)

    steps = [Step(f"remove host {name!r} from etcd's members", lambda: False, lambda: demote(files, name))]
    if name == files.read().host:
        steps.append(Step("remove etcd's data and the CA's key", lambda: False, give_up))
    return steps


async def is_promotion_due(files: Files, secret: str) -> bool:
    """Whether this member joined with that token, and it is a manager token. Raises StoreError."""
    here = files.read()
    try:
        async with closed_after(open_store(here.store)) as store:
            return await admission.joined_as_manager(store, here.host, secret)
    except StoreDenied:
        raise MachineError("the cluster has deleted this host: run 'plait cluster leave' first") from None


def resign(files: Files) -> None:
    """Remove this host's manager services and files. The host stays a member."""
    services.disable(services.MANAGER)
    etcd.stop(files)
    files.etcd_settings.unlink(missing_ok=True)
    files.administrator.remove()
    shutil.rmtree(files.etcd, ignore_errors=True)
    # The CA's key is removed last, because a repeated command recognizes a manager by it.
    for key in (files.recovery_plan, files.next_authority, files.authority.key):
        key.unlink(missing_ok=True)


def step_down(files: Files) -> None:
    """Like `resign`, but keep etcd's data, which may have changes that no other manager has."""
    if files.is_manager:
        etcd.set_aside(files)
        resign(files)


async def _oldest_version(files: Files, managers: Sequence[str]) -> str:
    """Return the cluster's version, which is that of its oldest member. Raises StoreError if none answers."""
    versions = []
    for manager in managers:
        with suppress(StoreUnavailable):
            async with etcd.administration(files, manager) as admin:
                versions.append(await admin.version())
    if not versions:
        async with etcd.administration(files, *managers) as admin:
            versions.append(await admin.version())
    return min(versions, key=etcd_versions.numbers)


def _check_version(of_cluster: str) -> None:
    """Raise MachineError if this host's etcd can't run beside the others."""
    installed = etcd.installed_version()
    if installed and (refusal := etcd_versions.refusal(installed, of_cluster)):
        raise MachineError(refusal)


async def _retry_transient(work: Callable[[], Awaitable[T]], within_s: float) -> T:
    """Retry a membership change while etcd returns a transient error. Raises StoreError."""
    deadline = asyncio.get_running_loop().time() + within_s
    while True:
        try:
            return await work()
        except StoreError as error:
            is_early = any(reason in str(error) for reason in _TOO_EARLY)
            if not is_early or asyncio.get_running_loop().time() > deadline:
                raise
        await asyncio.sleep(0.5)
