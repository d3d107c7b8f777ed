"""The manager's service, which admits hosts, renews their certificates and revokes deleted hosts' access.

Rule 1: the store defines the members. etcd's users follow it, regardless of which process changed it.
Rule 2: an unauthenticated client gets the CA certificates, and causes bounded work: one short request.
Rule 3: the CA's key is read once for each request, and is sent only to managers.
Rule 4: a request uses one member of etcd from start to end, and reconciliation uses only this manager's.
After a recovery, the others may have another store, which must not follow this one's records.
"""

import asyncio
import ssl
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import assert_never

import msgspec
import structlog

from plait.cluster.admission import admission, join_protocol, pins, token_expiry
from plait.cluster.admission.credentials import Credential, NotPermitted
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskAuthorities,
    AskForAuthority,
    AskForHistory,
    AskToCommit,
    AskToDelete,
    AskToJoin,
    AskToRead,
    AskToRenew,
    AskToRevive,
    Authorities,
    Authority,
    CommitOutcome,
    Deleted,
    Records,
    Refused,
)
from plait.cluster.confinement.committing import Committer
from plait.cluster.confinement.disclosure import disclosed
from plait.cluster.confinement.upkeep import keep_confined
from plait.cluster.etcd import learners, managing
from plait.cluster.etcd.etcd import by_voter, service
from plait.cluster.etcd.etcd_members import EtcdMember, EtcdMembers
from plait.cluster.etcd.reports import Reports
from plait.cluster.etcd.users import Users
from plait.cluster.files import Files
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import Identity
from plait.cluster.recovery import standby
from plait.cluster.recovery.history import History, history_of
from plait.cluster.recovery.rivals import RivalSearch
from plait.cluster.services import MachineError
from plait.intent.cluster import acceptance
from plait.intent.errors import IntentError, NotGranted
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission, host_of_user
from plait.net.processes.notify import Notifier
from plait.net.transport import tls_server
from plait.runtime.input_file import load_key_pair
from plait.store import keys
from plait.store.api import Conflict, StoreError

log = structlog.get_logger("plait.manager")

MAX_CONNECTIONS = 256

_StoreQuestion = (
    AskToJoin
    | AskToRenew
    | AskToRevive
    | AskForAuthority
    | AskToDelete
    | AskForHistory
    | AskToCommit
    | AskToRead
)
_Answer = Authorities | Admitted | Authority | CommitOutcome | Deleted | History | Records | Refused


class Manager:
    """The server for join and renewal requests.

    `on_manager` gets the source address of each request that has a manager's certificate.
    """

    def __init__(
        self,
        files: Files,
        members: EtcdMembers,
        *,
        etcd_port: int,
        on_manager: Callable[[str], None] = lambda address: None,
    ) -> None:
        self._on_manager = on_manager
        self._files = files
        self._members = members
        unit = service(files).removesuffix(".service")
        self._users_of = partial(Users, etcd_port=etcd_port, unit=unit, turn=asyncio.Lock())
        self._connections = 0
        self._committer = Committer()
        self._read_turns = defaultdict[str, asyncio.Lock](asyncio.Lock)
        name = certificates.common_name(files.server.certificate.read_bytes())
        self._host = name.removeprefix(certificates.MANAGER)
        self._rivals = RivalSearch(members.own.store, self._host)

    async def run(self, port: int = join_protocol.JOIN_PORT) -> None:
        """Serve, and reconcile this manager's etcd, until cancelled. Raises OSError if the port is in use."""
        files = self._files.authorities, self._files.server.certificate, self._files.server.key
        context = tls_server.following(lambda: files, _tls_context)
        server = await asyncio.start_server(
            self._serve, port=port, ssl=context, limit=join_protocol.MAX_BYTES, ssl_handshake_timeout=10.0
        )
        log.info("admission service listens for joining hosts", port=port)
        Notifier().ready()
        own = self._members.own
        async with server, asyncio.TaskGroup() as tasks:
            tasks.create_task(self._users_of(own.store, own.admin).run(), name="users")
            tasks.create_task(Reports(own.store).run(), name="reports")
            tasks.create_task(learners.remove_abandoned(own.store, own.admin), name="learners")
            tasks.create_task(token_expiry.run(own.store), name="tokens")
            tasks.create_task(pins.keep_pinned(own.store), name="pins")
            tasks.create_task(keep_confined(own.store), name="confinements")
            tasks.create_task(self._rivals.run(), name="rivals")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            async with asyncio.timeout(join_protocol.WITHIN_S):
                if self._connections <= MAX_CONNECTIONS:
                    line = await _read_request(reader, is_member=bool(_client_name(writer)))
                    answer = await self._answer(line, writer)
                    writer.write(msgspec.json.encode(answer) + b"\n")
                    await writer.drain()
        except (OSError, TimeoutError, ValueError):
            pass  # The host reports the missing response itself.
        finally:
            self._connections -= 1
            writer.close()

    async def _answer(self, line: bytes, writer: asyncio.StreamWriter) -> _Answer:
        address = str(writer.get_extra_info("peername")[0]).removeprefix("::ffff:")
        if _client_name(writer).startswith(certificates.MANAGER):
            self._on_manager(address)
        try:
            question = msgspec.json.decode(line, type=AskAuthorities | _StoreQuestion)
            if isinstance(question, AskAuthorities):
                if question.greeting is not None:
                    self._rivals.receive(question.greeting, time.time())
                trusted = self._files.authorities.read_text()
                return Authorities(trusted, time.time(), self._files.recovery(), self._host)
            return await self._answer_from(await self._members.choose(), question, writer, address)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return Refused(
                "the manager can't parse the request: does this host run another version of Plait?"
            )
        except (IntentError, Invalid, MachineError) as error:
            log.info("refused a host", at=address, why=str(error))
            return Refused(str(error))
        except StoreError as error:
            return Refused(f"the manager's store does not answer: {error}")

    async def _answer_from(
        self, member: EtcdMember, question: _StoreQuestion, writer: asyncio.StreamWriter, address: str
    ) -> _Answer:
        match question:
            case AskToJoin():
                return await self._join(member, question, address)
            case AskToRenew():
                return await self._renew(member, writer, question, address)
            case AskToRevive(host=host, request=request):
                known = await admission.check_key(member.store, question)
                log.info("replaced a certificate that is not valid now", host=host, at=address)
                return await self._admission_response(member, known, request, signer=self._files.signer())
            case AskForAuthority(secret=secret):
                host = (await admission.authenticated(member.store, _credential(writer))).host
                await admission.promote(member.store, host, secret, time.time())
                log.info("sent the CA's key to a manager", host=host, at=address)
                return Authority(self._files.authority.key.read_text())
            case AskToDelete(host=host):
                asking = await admission.authenticated(member.store, _credential(writer))
                await admission.delete(member.store, host, asking=asking)
                log.info("deleted a host for a member", host=host, member=asking.host)
                return Deleted(host)
            case AskForHistory(secret=secret):
                await admission.check_token(member.store, secret, time.time())
                snapshot = await member.store.snapshot(keys.ROOT)
                return await asyncio.to_thread(lambda: history_of(standby.copy_of(snapshot)))
            case AskToCommit():
                return await self._commit(member, _credential(writer), question)
            case AskToRead():
                return await self._read(member, _credential(writer), question)
            case never:
                assert_never(never)

    async def _commit(self, member: EtcdMember, client: Credential, asked: AskToCommit) -> CommitOutcome:
        compares = asked.compares
        try:
            outcome = await self._committer.commit(
                member.store, client.host, compares, asked.changes, authenticate=client.check
            )
        except NotGranted as error:
            return CommitOutcome(refusal=(error.problem, error.way_out))
        if isinstance(outcome, Conflict):
            return CommitOutcome(failed=tuple(map(compares.index, outcome.failed)))
        return CommitOutcome(outcome.revision if outcome else None)

    async def _read(self, member: EtcdMember, client: Credential, asked: AskToRead) -> Records:
        host = await admission.authenticated(member.store, client)
        if not host.is_confined:
            return Records()
        try:
            async with self._read_turns[host.host]:
                return Records(await disclosed(member.store, host, asked.prefixes, asked.keys))
        except NotGranted as error:
            return Records(refusal=(error.problem, error.way_out))

    async def _join(self, member: EtcdMember, asked: AskToJoin, address: str) -> Admitted:
        signer = self._files.signer()
        name = certificates.fingerprint(signer.certificate)
        new, permit = await admission.admit(member.store, asked, address, signed_by=name, now=time.time())
        # `Users.run` would also create the user, but the host uses the store immediately.
        await self._users_of(member.store, member.admin).update(asked.host)
        if asked.returns:
            await acceptance.accept(member.store, [asked.host])
        log.info("admitted a host", host=asked.host, at=address)
        return await self._admission_response(
            member, new, asked.request, signer=signer, may_manage=permit.for_managers
        )

    async def _renew(
        self, member: EtcdMember, writer: asyncio.StreamWriter, asked: AskToRenew, address: str
    ) -> Admitted:
        signer = self._files.signer()
        name = certificates.fingerprint(signer.certificate)
        known = await admission.returned(
            member.store, _credential(writer), asked, address, signed_by=name, now=time.time()
        )
        host = known.host
        if asked.returns and host != self._host:
            await managing.forget_voter(member.store, member.admin, host)
        # A recovery accepts no host in advance that could reach its store by chance (`recovering.py`).
        marks = await member.store.get([keys.RECOVERY, keys.written(host), keys.accepted(host)])
        if asked.returns or marks.items.keys() == {keys.RECOVERY}:
            await acceptance.accept(member.store, [host])
        return await self._admission_response(member, known, asked.request, signer=signer)

    async def _admission_response(
        self, member: EtcdMember, host: Admission, request: str, *, signer: Identity, may_manage: bool = False
    ) -> Admitted:
        settings = await admission.settings(member.store)
        signed = b""
        if request:
            signed = certificates.sign(signer, request.encode(), host.user, now=time.time())
        voters, own_copies = await by_voter(member.admin), self._files.authorities.read_text()
        return Admitted(
            certificate=signed.decode(),
            authorities=certificates.with_renewals("".join(settings.authorities), own_copies),
            managers=[endpoints[0] for endpoints in voters],
            endpoints=voters,
            path_mtu_bytes=settings.path_mtu_bytes,
            encryption=settings.encryption,
            may_manage=may_manage,
            mesh_port=settings.mesh_port,
            mesh_network=settings.mesh_network,
            recovery=self._files.recovery(),
            user=host.user,
        )


def _tls_context(authorities: Path, certificate: Path, key: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authorities)
    load_key_pair(context, certificate, key)
    # A host that joins has no certificate yet.
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


async def _read_request(reader: asyncio.StreamReader, *, is_member: bool) -> bytes:
    """Return one line. Raises ValueError if it is too long."""
    line, limit = b"", join_protocol.MAX_MEMBER_BYTES if is_member else join_protocol.MAX_BYTES
    while chunk := await reader.read(join_protocol.MAX_BYTES):
        part, end, _ = chunk.partition(b"\n")
        if len(line := line + part) > limit:
            raise ValueError("the request is too long")
        if end:
            break
    return line


def _client_name(writer: asyncio.StreamWriter) -> str:
    """Return the common name of the client's certificate; "" without one."""
    certificate = writer.get_extra_info("peercert") or {}
    names = [value for part in certificate.get("subject", ()) for name, value in part if name == "commonName"]
    return str(names[0]) if len(names) == 1 else ""


def _credential(writer: asyncio.StreamWriter) -> Credential:
    """Return the client's certificate, even a revoked one. Raises NotPermitted unless it is a host's."""
    if not host_of_user(user := _client_name(writer)):
        raise NotPermitted(
            "only members of the cluster may make this request", "join with 'plait cluster join TOKEN'"
        )
    pem = ssl.DER_cert_to_PEM_cert(writer.get_extra_info("ssl_object").getpeercert(binary_form=True)).encode()
    return Credential(user, certificates.key_in(pem), certificates.expires_at(pem))
