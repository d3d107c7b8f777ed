"""The condition of an etcd cluster: alarms, databases that are nearly full, members that don't answer.

A quota limits the size of the database file. Compacted history leaves free pages in the file, which are used
again. Only defragmentation makes the file smaller, and it blocks the member: so only the managers of a
`plait cluster` do it, to their own etcd.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

import msgspec

from plait.model.messages import Message
from plait.store.api import StoreError, StoreUnavailable, StoreUntrusted
from plait.store.etcd.client import ALARM, MEMBERS, STATUS, EtcdClient
from plait.store.etcd.errors import FULL, ON_MANAGERS
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.wire import http_status

DEFAULT_QUOTA_BYTES = 2 << 30
"""Etcd's own, where none is configured."""

CROWDED = 0.5
NEARLY_FULL = 0.8
"""Fractions of a quota in use: above the first, history is kept shorter; above the second, status warns."""

_LARGEST = 0.95
"""How much of its quota a file may have, free pages included: they are not always used first."""

TIMEOUT_S = 2.0
"""How long a member may take before it counts as unavailable."""

_ANY_REFUSAL = ""
"""Some servers answer only administrators."""
_METRICS_BYTES = 4 << 20
_QUOTA = b"\netcd_server_quota_backend_bytes "


class Database(msgspec.Struct, frozen=True):
    """A member's file: its size, how much of that is in use, and its quota (negative: there is none)."""

    size_bytes: int
    in_use_bytes: int
    quota_bytes: int

    @property
    def is_crowded(self) -> bool:
        return 0 <= CROWDED * self.quota_bytes < self.in_use_bytes

    @property
    def problem(self) -> str | None:
        """The problem with its space, and the remedy; None if there is enough."""
        if self.quota_bytes < 0:
            return None
        size = f"its database has {_mib(self.size_bytes)} of at most {_mib(self.quota_bytes)}"
        used = f"{_mib(self.in_use_bytes)} in use"
        if self.in_use_bytes > NEARLY_FULL * self.quota_bytes:
            return f"{size}: start it with a larger --quota-backend-bytes"
        if self.size_bytes > _LARGEST * self.quota_bytes:
            return f"{size}, {used}: run `etcdctl defrag`, which blocks it for a moment ({ON_MANAGERS})"
        return None


class EtcdCondition:
    """Inspects the cluster of `client`."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._quotas: dict[str, int] = {}

    async def problems(self, *, has_managers: Callable[[], Awaitable[bool]]) -> tuple[str, ...]:
        """Return one line for each problem, with the remedy. Raises StoreUnavailable.

        `has_managers`: whether it is the etcd of a `plait cluster`, whose URL may lack a new manager.
        """
        answer = await self._client.ask_unless(_ANY_REFUSAL, MEMBERS, pb.MemberListRequest())
        members = list(answer.members) if answer else []
        voters = [member for member in members if member.clientURLs and not member.isLearner]
        is_alone = len(voters) == len(self._client.addresses) == 1
        if voters and not is_alone and await has_managers():
            found = await asyncio.gather(*map(self._problem_of_manager, voters))
        else:
            found = await asyncio.gather(*map(self._problem_of_endpoint, self._client.addresses))
        return (*await self._alarms(), *filter(None, found), *self._never_started(members))

    async def _problem_of_manager(self, member: pb.Member) -> str | None:
        addresses = [urlsplit(url).netloc for url in member.clientURLs]
        addresses = [address for address in addresses if address in self._client.addresses] or addresses
        refusal = None
        for address in addresses:
            try:
                return await self._problem(address)
            except StoreUntrusted as error:
                refusal = refusal or error
            except StoreUnavailable:
                continue
        if refusal is not None:
            return Message.quoting(refusal, after=f"the manager {member.name} runs, but ")
        # The URL is right, because others answer. A member that has lost entries of its log panics for ever.
        return Message(
            f"etcd can't be reached ({addresses[0]}, the manager {member.name})",
            "start that host, or run 'plait doctor' there; if it was restored from a snapshot, run 'plait "
            "cluster demote' there, and then 'plait cluster promote TOKEN' with another manager's 'plait "
            "cluster token --manager'",
        )

    async def _problem_of_endpoint(self, address: str) -> str | None:
        try:
            return await self._problem(address)
        except StoreUnavailable as error:
            return Message.quoting(error)

    def _never_started(self, members: Sequence[pb.Member]) -> list[str]:
        """Return a problem for each member that was announced, and has no name because it has not started."""
        return [
            f"etcd member {each.ID:x} at {each.peerURLs[0]} has never started, and blocks new members: "
            "start it, or remove it "
            f"(on a manager: `plait cluster demote {urlsplit(each.peerURLs[0]).hostname}`)"
            for each in members
            if not each.name
        ]

    async def _alarms(self) -> list[str]:
        answer = await self._client.ask_unless(_ANY_REFUSAL, ALARM, pb.AlarmRequest())
        return [_alarm(alarm) for alarm in (answer.alarms if answer else ())]

    async def is_crowded(self) -> bool:
        """Whether half of its quota is in use at one of the members."""
        for member in self._client.members(timeout_s=TIMEOUT_S):
            with suppress(StoreError):
                if (await self.database(member)).is_crowded:
                    # An operator may raise them.
                    self._quotas.clear()
                    return True
        return False

    async def _problem(self, address: str) -> str | None:
        """Raises StoreUnavailable."""
        try:
            problem = (await self.database(self._client.at(address, timeout_s=TIMEOUT_S))).problem
        except StoreUnavailable:
            raise
        except StoreError:
            # Only administrators may ask this server.
            return None
        return None if problem is None else f"etcd {address}: {problem}"

    async def database(self, member: EtcdClient) -> Database:
        """Raises StoreError. Closes `member`."""
        (address,) = member.addresses
        try:
            status = await member.ask(STATUS, pb.StatusRequest())
        finally:
            await member.close()
        if address not in self._quotas:
            self._quotas[address] = status.dbSizeQuota or await _quota_bytes(member) or DEFAULT_QUOTA_BYTES
        return Database(status.dbSize, status.dbSizeInUse, self._quotas[address])


def _alarm(alarm: pb.AlarmMember) -> str:
    member = f"etcd member {alarm.memberID:x}"
    if alarm.alarm == pb.NOSPACE:
        return f"{member} {FULL}"
    return (
        f"{member} has corrupt data: remove it from the cluster, and add it again with an empty data folder"
    )


async def _quota_bytes(member: EtcdClient) -> int | None:
    """The quota in the member's metrics, for etcd before 3.6; None if they can't be read.

    The request is that of a health check, because every agent may send it (docs/design/libraries.md).
    """
    host, _, port = member.addresses[0].rpartition(":")
    host = host.strip("[]")
    with suppress(OSError, StoreError, ValueError, EOFError, asyncio.LimitOverrunError):
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                host, int(port), ssl=member.tls_context(), limit=_METRICS_BYTES
            )
            try:
                writer.write(http_status.encode_request(host, int(port), "/metrics"))
                await reader.readuntil(_QUOTA)
                return int(float(await reader.readline()))
            finally:
                writer.close()
    return None


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):.0f} MiB"
