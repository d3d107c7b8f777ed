"""`plait cluster recover`: make this host the only manager, with a new etcd that is filled from a copy.

Rule 1: the plan is on disk before anything changes, and a repeated command carries out the same plan.
Rule 2: etcd serves only loopback until it is complete and has its users.
Rule 3: a store that hosts may have used is never filled again.
"""

import time
from contextlib import suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from plait.cluster import bootstrap, options, services, starting
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import confinement_writes
from plait.cluster.etcd import etcd
from plait.cluster.etcd.users import Users
from plait.cluster.files import Files, write
from plait.cluster.machine import addresses, machine
from plait.cluster.pki import certificates
from plait.cluster.recovery.history import fork_records
from plait.cluster.recovery.recovery_plan import Plan, members
from plait.cluster.steps import Step
from plait.intent.cluster.hosts import Hosts
from plait.intent.cluster.mesh import leave_mesh
from plait.intent.cluster.silent_hosts import note_silence
from plait.intent.errors import InUse, NotFound
from plait.model import formats
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put, Store
from plait.store.identity import StoreIdentity
from plait.store.moving.records import commits


def unfinished_plan(files: Files) -> Plan | None:
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return formats.decode(Plan, files.recovery_plan.read_bytes(), files.recovery_plan)
    return None


@dataclass(slots=True)
class Recoverer:
    """The steps of a plan. The caller removes its file at the end."""

    files: Files
    plan: Plan

    def steps(self) -> list[Step]:
        files, plan = self.files, self.plan
        endpoint, settings = etcd.endpoint(files, plan.own.local), plan.settings
        ca = "a new CA" if plan.has_new_ca else "the CA"
        works = {
            "set aside the data of this host's etcd, if it has any": self._set_aside,
            f"sign a manager's certificates with {ca}": self._sign_certificates,
            "fill a new etcd from the copy": self._fill_etcd,
        }
        # A member keeps its options, because it may be at another stage of `plait cluster encrypt`.
        mesh = options.MeshOptions(settings.mesh_port, settings.mesh_network, settings.path_mtu_bytes)
        here = files.read()
        encryption = here.encryption or settings.encryption
        named = addresses.as_options(plan.own.named, sets_underlay=bool(here.underlay_address))
        *configure, start_agent = starting.as_member(
            files, plan.host, [endpoint], encryption, named, mesh=mesh
        )
        return [
            *starting.before_etcd(files, plan.own),
            *(Step(title, lambda: self.plan.is_filled, work) for title, work in works.items()),
            Step(f"start etcd with TLS at {endpoint}", lambda: False, self._start_etcd),
            *configure,
            starting.as_manager(),
            start_agent,
        ]

    def _save_plan(self) -> None:
        write(self.files.recovery_plan, formats.encode(self.plan), mode=0o600)

    async def _set_aside(self) -> None:
        self._save_plan()
        services.stop(services.RENEWAL_RUN)
        services.disable(services.MANAGER)
        settings = self.files.read().etcd
        if settings is not None and settings.token == self.plan.identity:
            etcd.stop(self.files)  # An interrupted attempt has half filled it.
        else:
            etcd.set_aside(self.files)

    async def _sign_certificates(self) -> None:
        files, plan = self.files, self.plan
        files.authority.write(certificates.Identity("".join(plan.authorities).encode(), plan.key))
        files.next_authority.unlink(missing_ok=True)
        starting.issue_for_manager(files, plan.host, plan.own)
        # The former store knows this host by its key, should it have to return there.
        users = (member.user for member in members(plan.copy) if member.host == plan.host)
        name, key = next(users, certificates.HOST + plan.host), files.host.key_or_new()
        files.host.write(certificates.issue(files.signer(), name, now=time.time(), key=key))
        files.note_recovery(plan.recovery)
        machine.forget(files.folder)

    def _etcd_settings(self) -> str:
        peers = {self.plan.host: etcd.peer_urls(self.files, self.plan.own)}
        text = etcd.settings(self.files, self.plan.host, self.plan.own, members=peers, is_first=True)
        # The token changes the id of etcd's cluster, so that it refuses its former peers.
        return f"{text}ETCD_INITIAL_CLUSTER_TOKEN={self.plan.identity}\n"

    async def _fill_etcd(self) -> None:
        files, local = self.files, etcd.endpoint(self.files)
        await starting.start_etcd(
            files, etcd.changed(self._etcd_settings(), {"LISTEN_CLIENT_URLS": f"https://{local}"})
        )
        async with etcd.store(files, local) as store, etcd.administration(files, local) as admin:
            await fill(store, self.plan, bootstrap.own_admission(files, self.plan.host, self.plan.address))
            await bootstrap.admit_first(admin, files.user(self.plan.host))
            users = Users(store, admin, etcd_port=etcd.port(files))
            for member in members(self.plan.copy):
                await users.update(member.host)
        self.plan = replace(self.plan, is_filled=True)
        self._save_plan()

    async def _start_etcd(self) -> None:
        await starting.start_etcd(self.files, self._etcd_settings())


async def fill(store: Store, plan: Plan, manager: Admission) -> None:
    """Write the plan's records to an empty store, and remove its lost managers. Raises StoreError."""
    for portion in commits(Put(*record) for record in _restored_records(plan, manager).items()):
        await store.commit([], portion)
    # This host's confinement ends. The copy may lack the others, or have other ports than they list.
    for member in members(plan.copy):
        if member.is_confined:
            await store.commit([], await confinement_writes(Reading(store), member.host))
    for host in plan.recovery.lost:
        await store.commit([], [Delete(keys.host(host))])
        await note_silence(store, host, time.time(), on_purpose=True)
        await leave_mesh(store, host)
    for host in plan.dead:
        with suppress(InUse, NotFound):  # `plait status` names a host that still has an operator's ports.
            await Hosts(store).delete_containers(host)
            await Hosts(store).delete(host)
    await bootstrap.keep_hosts_alive(store)


def _restored_records(plan: Plan, manager: Admission) -> dict[str, bytes]:
    copy = plan.copy
    former = {member.host: member for member in members(copy)}
    admitted = [replace(member, is_manager=False) for host, member in former.items() if host not in plan.dead]
    admitted.append(replace(manager, mesh_pin=former.get(plan.host, manager).mesh_pin))
    accepting = {key.removeprefix(keys.INVENTORY) for key in copy.records if key.startswith(keys.INVENTORY)}
    if plan.recovery.lost and not plan.has_new_ca:
        # A member knows this address beside those of the lost managers. Its renewal chooses between them.
        accepting -= former.keys()
    # A join token names its CA, and may have been for the managers of the former one.
    dropped = (keys.ADMITTED, keys.FORKS, keys.FORK_POLICIES, *([keys.PERMITS] if plan.has_new_ca else []))
    return {
        **copy.records,
        **{key: value for key, value in copy.membership.items() if not key.startswith(dropped)},
        **dict(fork_records(plan.forks)),
        **{keys.admitted(member.host): encode(member) for member in admitted},
        **{keys.accepted(host): plan.identity.encode() for host in {*accepting, plan.host}},
        keys.SETTINGS: encode(plan.settings),
        keys.RECOVERY: msgspec.json.encode(plan.recovery),
        keys.STORE_IDENTITY: encode(StoreIdentity(id=plan.identity, restored=copy.store)),
    }
