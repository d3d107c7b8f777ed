"""Members and users of an etcd cluster, for Plait's managers: they have the certificate of etcd's `root`.

etcd takes the common name of a client's certificate for its user (etcd's guide, "Role-based access control").
"""

from collections.abc import Sequence, Set
from contextlib import suppress
from dataclasses import dataclass

from plait.store.etcd.client import ALARM, COMPACT, MEMBERS, STATUS, USERS, EtcdClient, Method, Tls
from plait.store.etcd.condition import Database, EtcdCondition
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.store.etcd.quiet_grpc import grpc

ROOT = "root"
"""The user and role that etcd requires before any others."""

_ADD = Method("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse)
_UPDATE = Method("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MembersResponse)
_REMOVE = Method("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MembersResponse)
_PROMOTE = Method("/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MembersResponse)
_DEFRAGMENT = Method("/etcdserverpb.Maintenance/Defragment", pb.StatusRequest, pb.CompactionResponse)
"""Its own messages have the same fields as these: none, and a header."""
_SHRINKS_WITHIN_S = 120.0
_ENABLE = Method("/etcdserverpb.Auth/AuthEnable", pb.AuthRequest, pb.AuthResponse)
_ADD_USER = Method("/etcdserverpb.Auth/UserAdd", pb.AuthUserAddRequest, pb.AuthResponse)
_DELETE_USER = Method("/etcdserverpb.Auth/UserDelete", pb.AuthUserDeleteRequest, pb.AuthResponse)
_GRANT_ROLE = Method("/etcdserverpb.Auth/UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthResponse)
_ADD_ROLE = Method("/etcdserverpb.Auth/RoleAdd", pb.AuthRoleAddRequest, pb.AuthResponse)
_USER = Method("/etcdserverpb.Auth/UserGet", pb.AuthNameRequest, pb.AuthRolesResponse)
_REVOKE_ROLE = Method("/etcdserverpb.Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthResponse)
_ROLE = Method("/etcdserverpb.Auth/RoleGet", pb.AuthNameRequest, pb.AuthRoleGetResponse)
_DELETE_ROLE = Method("/etcdserverpb.Auth/RoleDelete", pb.AuthNameRequest, pb.AuthResponse)
_FORBID = Method(
    "/etcdserverpb.Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, pb.AuthResponse
)
_PERMIT = Method("/etcdserverpb.Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, pb.AuthResponse)


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster; one that was only announced has no name and no client addresses yet."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


@dataclass(frozen=True, slots=True)
class Range:
    """Keys from `first` up to but not including `end` that a role may read, and write if `is_writable`."""

    first: str
    end: str
    is_writable: bool


class EtcdAdmin:
    """The cluster behind `endpoints` ("host:port"). Each method raises StoreError."""

    def __init__(self, endpoints: Sequence[str], tls: Tls | None, *, timeout_s: float = 5.0) -> None:
        self._client = EtcdClient(endpoints, tls=tls, login=None, timeout_s=timeout_s)

    async def members(self) -> list[Member]:
        return _members((await self._client.ask(MEMBERS, pb.MemberListRequest())).members)

    async def version(self) -> str:
        """Return the version of one of the servers."""
        return (await self._client.ask(STATUS, pb.StatusRequest())).version

    async def database(self) -> Database:
        """Return the sizes of the first server's file."""
        return await EtcdCondition(self._client).database(self._client.members(timeout_s=5.0)[0])

    async def shrink(self) -> None:
        """Discard all history, and defragment the first server, which answers no request meanwhile."""
        server = self._client.members(timeout_s=_SHRINKS_WITHIN_S)[0]
        try:
            revision = (await server.ask(STATUS, pb.StatusRequest())).header.revision
            with suppress(grpc.aio.AioRpcError):  # The history is compacted already.
                await server.ask(COMPACT, pb.CompactionRequest(revision=revision, physical=True))
            await server.ask_once(_DEFRAGMENT, pb.StatusRequest())
        finally:
            await server.close()

    async def allow_writes(self) -> None:
        """End all alarms for a lack of space. A member that still lacks it raises its alarm again."""
        for each in (await self._client.ask(ALARM, pb.AlarmRequest())).alarms:
            if each.alarm == pb.NOSPACE:
                ended = pb.AlarmRequest(
                    action=pb.AlarmRequest.DEACTIVATE, memberID=each.memberID, alarm=each.alarm
                )
                await self._client.ask(ALARM, ended)

    async def add_learner(self, *peer_urls: str) -> list[Member]:
        """Announce a member that takes part in no vote until `promote`; returns all."""
        question = pb.MemberAddRequest(peerURLs=peer_urls, isLearner=True)
        return _members((await self._client.ask_once(_ADD, question)).members)

    async def promote(self, member: int) -> None:
        """Let a learner vote. Raises StoreError until it has caught up with the leader."""
        await self._client.ask_once(_PROMOTE, pb.MemberPromoteRequest(ID=member))

    async def move(self, member: int, *peer_urls: str) -> None:
        """Set the addresses at which the other members reach one."""
        await self._client.ask(_UPDATE, pb.MemberUpdateRequest(ID=member, peerURLs=peer_urls))

    async def remove(self, member: int) -> None:
        await self._client.ask_once(_REMOVE, pb.MemberRemoveRequest(ID=member))

    async def users(self) -> set[str]:
        return set((await self._client.ask(USERS, pb.AuthRequest())).users)

    async def roles_of(self, user: str) -> set[str] | None:
        """Return a user's roles; None if there is no such user."""
        found = await self._client.ask_unless("not found", _USER, pb.AuthNameRequest(name=user))
        return None if found is None else set(found.roles)

    async def set_user(self, name: str, roles: Set[str]) -> None:
        """Admit certificates of that name with exactly these roles; new ones are granted first."""
        present = await self.roles_of(name)
        if present is None:
            present, options = set(), pb.UserAddOptions(no_password=True)
            await self._client.ask_unless(
                "already exists", _ADD_USER, pb.AuthUserAddRequest(name=name, options=options)
            )
        for role in sorted(roles - present):
            await self._client.ask(_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role))
        for role in sorted(present - roles):
            await self._client.ask_unless(
                "not granted", _REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=name, role=role)
            )

    async def delete_user(self, name: str) -> None:
        """Refuse a user's next requests; a watch that is open goes on until its connection ends."""
        await self._client.ask_unless("not found", _DELETE_USER, pb.AuthUserDeleteRequest(name=name))

    async def set_role(self, name: str, ranges: Set[Range]) -> None:
        """Create or update a role with exactly these rights; new ones are granted first."""
        found = await self._client.ask_unless("not found", _ROLE, pb.AuthNameRequest(name=name))
        if found is None:
            await self._client.ask_unless("already exists", _ADD_ROLE, pb.AuthRoleAddRequest(name=name))
        present = {(each.key, each.range_end): each.permType for each in (found.perm if found else ())}
        for each in ranges:
            kind = pb.Permission.READWRITE if each.is_writable else pb.Permission.READ
            first, end = each.first.encode(), each.end.encode()
            if present.pop((first, end), None) != kind:
                permission = pb.Permission(permType=kind, key=first, range_end=end)
                await self._client.ask(_PERMIT, pb.AuthRoleGrantPermissionRequest(name=name, perm=permission))
        for first, end in present:
            question = pb.AuthRoleRevokePermissionRequest(role=name, key=first, range_end=end)
            await self._client.ask_unless("not granted", _FORBID, question)

    async def delete_role(self, name: str) -> None:
        await self._client.ask_unless("not found", _DELETE_ROLE, pb.AuthNameRequest(name=name))

    async def close_to_strangers(self) -> None:
        """Enable authentication: from now on etcd answers only its users."""
        await self._client.ask(_ENABLE, pb.AuthRequest())

    async def close(self) -> None:
        await self._client.close()


def _members(found: Sequence[pb.Member]) -> list[Member]:
    return [
        Member(each.ID, each.name, tuple(each.peerURLs), tuple(each.clientURLs), each.isLearner)
        for each in found
    ]
