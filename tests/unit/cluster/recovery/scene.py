"""One host with real files, between fakes of systemd, etcd and the managers. No fake opens a socket.

The cluster has the managers m1 and m2, the member h3, and the confined host h4.
"""

import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from plait.cluster import membership, options, services, starting
from plait.cluster.admission import join_protocol
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskAuthorities,
    AskForHistory,
    AskToJoin,
    AskToRenew,
    Authorities,
    NoAnswer,
    NotAdmitted,
)
from plait.cluster.admission.tokens import Token
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.machine.addresses import Addresses
from plait.cluster.pki import certificates
from plait.cluster.recovery import following, recovery_plan, returning, standby
from plait.cluster.recovery.evidence import Evidence
from plait.cluster.recovery.history import history_of
from plait.cluster.recovery.recovery_plan import Plan
from plait.cluster.recovery.standby import Copies, Copy
from plait.cluster.recovery.standby_keeper import Keeper
from plait.model.cluster.membership import Admission, ClusterSettings, Recovery
from plait.model.codec import encode
from plait.model.entities import Host
from plait.net.processes import programs
from plait.store import keys
from plait.store.api import Put, StoreError, StoreUnavailable
from plait.store.etcd.admin import Member
from plait.store.identity import StoreIdentity
from plait.store.kinds import records_of_all
from plait.store.memory import MemoryStore

ADDRESS = {"m1": "127.0.0.11", "m2": "127.0.0.12", "h3": "127.0.0.13", "h4": "127.0.0.14"}
CA, NEW_CA = certificates.new_authority(time.time()), certificates.new_authority(time.time())
FIRST_TERM = Recovery()
RECOVERED = Recovery(term=1, id="second", former_authorities=(certificates.fingerprint(CA.certificate),))


class PowerCut(Exception):
    """Ends a command at once."""


def admission(host: str) -> Admission:
    member = Admission(
        host=host, public_key="00", permit="", address=ADDRESS[host], expires_at=0, signed_by=""
    )
    return replace(member, is_manager=host in ("m1", "m2"), grants=() if host == "h4" else None)


def server(host: str) -> str:
    return f"{ADDRESS[host]}:{membership.OWN_PORT}"


async def store_of(term: Recovery) -> MemoryStore:
    records = records_of_all(Host(name=host) for host in ADDRESS)
    records |= {keys.admitted(host): encode(admission(host)) for host in ADDRESS}
    records[keys.SETTINGS] = encode(ClusterSettings(encryption="off", authorities=(CA.certificate.decode(),)))
    records[keys.STORE_IDENTITY] = encode(StoreIdentity(id=term.id or "first"))
    records[keys.RECOVERY] = msgspec.json.encode(term)
    store = MemoryStore()
    await store.commit([], [Put(*record) for record in records.items()])
    return store


@dataclass
class Manager:
    """A running manager. `store`: the error of each request, if its etcd serves none."""

    host: str
    term: Recovery = FIRST_TERM
    store: MemoryStore | StoreError = field(default_factory=lambda: StoreUnavailable("no quorum"))
    authority: certificates.Identity = CA
    knows_certificates: bool = True
    other_voters: tuple[str, ...] = ()
    users: set[str] = field(default_factory=set)

    @property
    def token(self) -> Token:
        fingerprint = certificates.fingerprint(self.authority.certificate)
        return Token(fingerprint, "secret", ADDRESS[self.host], join_protocol.JOIN_PORT)

    async def answer(self, question: join_protocol.Question, key: bytes) -> object:
        bundle, voters = self.authority.certificate.decode(), [*map(server, (self.host, *self.other_voters))]
        match question:
            case AskAuthorities():
                return Authorities(bundle, time.time(), self.term, self.host)
            case AskForHistory(secret="secret"):
                return history_of(standby.copy_of(await self.store.snapshot(keys.ROOT)))
            case AskToRenew() if self.knows_certificates:
                return Admitted("", bundle, voters, "off", [[voter] for voter in voters])
            case AskToJoin(host=host):
                self.knows_certificates = True
                signed = certificates.issue(self.authority, f"host:{host}", now=time.time(), key=key)
                return Admitted(
                    signed.certificate.decode(), bundle, voters, "off", [[voter] for voter in voters]
                )
        raise NotAdmitted("this host is not a member")


class EtcdClient:
    """A connection to a manager's etcd, as a store and for its administration."""

    def __init__(self, manager: Manager | None) -> None:
        self._manager = manager

    def __getattr__(self, name: str):
        store = self._manager.store if self._manager else StoreUnavailable("connection refused")
        if isinstance(store, StoreError):
            raise store
        return getattr(store, name)

    async def members(self) -> list[Member]:
        if self._manager is None:
            raise StoreUnavailable("connection refused")
        voters = (self._manager.host, *self._manager.other_voters)
        return [Member(hash(host), host, (), (f"https://{server(host)}",), False) for host in voters]

    async def users(self) -> set[str]:
        return set(self._manager.users)

    async def set_user(self, user: str, roles: set[str]) -> None:
        self._manager.users.add(user)

    async def _succeed(self, *arguments: object) -> None:
        pass

    close = version = set_role = delete_role = delete_user = close_to_strangers = _succeed


class Machine:
    """The host. `on_command` is called before each command to systemd."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.files, self.copies = Files(folder / "etc"), Copies(folder / "state")
        self.etcd_data = folder / "etcd/data"
        self.managers: dict[str, Manager] = {}
        self.on_command: Callable[[tuple[str, ...]], None] = lambda command: None
        self.host, self.gossip = "", Evidence()
        patch.setattr(recovery_plan, "DOUBT_S", 0)
        patch.setattr(programs, "run", self._run_program)
        patch.setattr(services, "_DROP_INS", folder / "units")
        patch.setattr(shutil, "chown", lambda file, user: None)
        patch.setattr(starting, "before_etcd", lambda files, own: [])
        patch.setattr(starting, "source_towards", lambda host: None)
        patch.setattr(join_protocol, "_exchange", self._exchange)
        for module, name in ((membership, "OWN_DATA"), (etcd, "OWN_DATA"), (etcd, "_DEBIANS_DATA")):
            patch.setattr(module, name, self.etcd_data)
        for name in ("EtcdStore", "EtcdAdmin"):
            patch.setattr(etcd, name, lambda servers, tls: self._connect(servers[0]))
        for module in (following, recovery_plan, returning):
            patch.setattr(module, "open_store", lambda url: self._connect(url.removeprefix("etcds://")))

    async def become(self, host: str, term: Recovery = FIRST_TERM) -> MemoryStore:
        """Write a member's files and its standby copy. Return the store, which no manager serves yet."""
        self.host, files = host, self.files
        files.authority.write(CA)
        identity = certificates.issue(CA, f"host:{host}", now=time.time())
        files.host.key.write_bytes(identity.key)
        files.host.certificate.write_bytes(identity.certificate)
        files.note_recovery(term)
        options.change(files, {"host": host, "store": options.store_url(files, [server("m1"), server("m2")])})
        if admission(host).is_manager:
            own = Addresses.only(ADDRESS[host])
            files.etcd_settings.write_text(etcd.settings(files, host, own, members={}, is_first=True))
            (self.etcd_data / "former").mkdir(parents=True)
        else:
            files.authority.key.unlink()
        await self.copy(store := await store_of(term))
        return store

    async def copy(self, store: MemoryStore) -> Copy:
        await Keeper(store, self.host, self.copies).write_copy()
        return standby.read(self.copies.current)

    def sees(self, *managers: Manager) -> None:
        self.managers = {ADDRESS[manager.host]: manager for manager in managers}

    async def decide(self, *, is_forced: bool = False, is_own_copy: bool = True) -> Plan:
        return await recovery_plan.decide(
            self.files,
            standby.read(self.copies.current),
            host=self.host,
            own=Addresses.only(ADDRESS[self.host]),
            is_forced=is_forced,
            is_own_copy=is_own_copy,
            replaced=None,
            ask_gossip=self._ask_gossip,
        )

    async def _ask_gossip(self) -> Evidence:
        return self.gossip

    @property
    def follows(self) -> tuple[Recovery, list[str]]:
        """Its term, and the managers that its agent uses."""
        in_use = self.files.read().managers
        return self.files.recovery(), [host for host, address in ADDRESS.items() if address in in_use]

    @property
    def data_set_aside(self) -> list[str]:
        return [file.name for file in self.etcd_data.parent.glob("data.before-*/*")]

    def _run_program(self, *command: str, **_: object) -> programs.Result:
        self.on_command(command)
        if command == ("systemctl", "start", services.ETCD) and not self.etcd_data.exists():
            (self.etcd_data / "new").mkdir(parents=True)
            self.managers[ADDRESS[self.host]] = Manager(self.host, store=MemoryStore())
        return programs.Result(0, "", "")

    def _connect(self, endpoint: str) -> EtcdClient:
        address = endpoint.partition(":")[0]
        return EtcdClient(self.managers.get(ADDRESS[self.host] if address == "127.0.0.1" else address))

    async def _exchange(self, address: str, port: int, context: object, question, kind: type) -> object:
        if address not in self.managers:
            raise NoAnswer(f"no manager answers at {address}")
        return await self.managers[address].answer(question, self.files.host.key.read_bytes())
