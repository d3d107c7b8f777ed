"""`plait cluster init`: turn a machine with Open vSwitch into the first manager of a new cluster."""

import time
from dataclasses import dataclass

from plait.cluster import services, starting
from plait.cluster.admission.admission import check_name
from plait.cluster.etcd import etcd, roles
from plait.cluster.etcd.users import set_shared_roles
from plait.cluster.files import Files
from plait.cluster.machine import addresses
from plait.cluster.machine.addresses import Addresses
from plait.cluster.membership import USUAL_PORT
from plait.cluster.options import NO_MESH_OPTIONS, MeshOptions
from plait.cluster.pki import certificates
from plait.cluster.services import MachineError
from plait.cluster.steps import Step
from plait.intent.egress import enable_host_uplink
from plait.intent.external.reserved_ports import OF_NEW_CLUSTERS
from plait.model.cluster.membership import Admission, ClusterSettings, host_of_user
from plait.model.codec import encode
from plait.model.messages import socket_text
from plait.store import keys
from plait.store.api import ABSENT, KeyAt, Put, Store
from plait.store.etcd.admin import ROOT, EtcdAdmin
from plait.store.open import split_url
from plait.store.reads import portions

JOIN_WITHIN_S = 7 * 86400.0
"""How long the hosts of a cluster that is taken over count as alive before they have joined."""


@dataclass(frozen=True, slots=True)
class Founder:
    """The desired state of the first manager.

    `takes_over` is true if this host's etcd has the store of a cluster without certificates, which is kept.
    """

    files: Files
    host: str
    own: Addresses
    encryption: str
    takes_over: bool = False
    mesh: MeshOptions = NO_MESH_OPTIONS

    def __post_init__(self) -> None:
        check_name(self.host)

    def steps(self) -> list[Step]:
        managers = [
            socket_text(address, self._port) for address in self.files.read().managers or [self.own.local]
        ]
        named = addresses.as_options(self.own.named, sets_underlay=False)
        return [
            starting.check_switch(),
            *starting.before_etcd(self.files, self.own),
            Step("create the cluster's CA and certificates", self._has_keys, self._make_keys),
            Step(
                f"start etcd with TLS at {socket_text(self.own.first, self._port)}",
                lambda: starting.has_etcd(self.files, self.own),
                self._start_etcd,
            ),
            Step(
                "restrict the store to the cluster's members",
                lambda: self.files.is_member,
                self._restrict_store,
            ),
            *starting.as_member(self.files, self.host, managers, self.encryption, named, mesh=self.mesh),
            starting.as_manager(),
        ]

    @property
    def _port(self) -> int:
        return USUAL_PORT if self.takes_over else etcd.port(self.files)

    def _has_keys(self) -> bool:
        certificate = self.files.host.certificate
        is_own = (
            certificate.exists()
            and host_of_user(certificates.common_name(certificate.read_bytes())) == self.host
        )
        return is_own and starting.has_keys(self.files, self.own)

    async def _make_keys(self) -> None:
        authority = self.files.authority
        if not authority.key.exists() or not authority.certificate.exists():
            authority.write(certificates.new_authority(time.time()))
        starting.issue_for_manager(self.files, self.host, self.own)
        name = self.files.user(self.host)
        self.files.host.write(certificates.issue(authority.read(), name, now=time.time()))

    async def _start_etcd(self) -> None:
        if self.files.is_member and self.files.etcd_settings.exists():
            await starting.start_etcd(self.files, self.files.etcd_settings.read_text())
            return
        members = {self.host: [etcd.url(address, self._port + 1) for address in self.own.for_peers]}
        text = etcd.settings(
            self.files, self.host, self.own, members=members, is_first=True, keeps_data=self.takes_over
        )
        try:
            await starting.start_etcd(self.files, text)
        except MachineError:
            # Otherwise systemd would restart it forever.
            etcd.switch_off(self.files)
            if self.takes_over:
                services.enable(services.DEBIANS_ETCD)
            raise

    async def _restrict_store(self) -> None:
        await starting.until_etcd_answers(self.files)
        if self.takes_over:
            async with etcd.store(self.files) as store:
                await keep_hosts_alive(store)
        async with etcd.administration(self.files) as admin:
            # Its first start bound it to loopback, or to the address of an earlier attempt.
            await etcd.announce(self.files, admin, self.own)
            await admit_first(admin, self.files.user(self.host))
        admitted = own_admission(self.files, self.host, self.own.first)
        settings = ClusterSettings(
            encryption=self.encryption,
            authorities=(self.files.authorities.read_text(),),
            mesh_port=self.mesh.port,
            mesh_network=self.mesh.network,
            path_mtu_bytes=self.mesh.path_mtu_bytes,
        )
        async with etcd.store(self.files) as store:
            if not self.takes_over:  # An existing cluster's networks keep their isolation.
                await enable_host_uplink(store)
                is_new = KeyAt(keys.SETTINGS, ABSENT)
                await store.commit([is_new], [Put(keys.RESERVED_PORTS, encode(OF_NEW_CLUSTERS))])
            await store.commit(
                [], [Put(keys.SETTINGS, encode(settings)), Put(keys.admitted(self.host), encode(admitted))]
            )


def own_admission(files: Files, host: str, address: str) -> Admission:
    """Return the record of a manager that no token has admitted, by its certificate."""
    return Admission(
        host=host,
        public_key=certificates.key_of(certificates.request(files.host.key.read_bytes())),
        permit="0" * 64,
        address=address,
        expires_at=certificates.expires_at(files.host.certificate.read_bytes()),
        signed_by=certificates.fingerprint(files.authorities.read_bytes()),
        is_manager=True,
        is_limited=True,
        key_tag=files.user(host).partition("@")[2],
    )


async def keep_hosts_alive(store: Store) -> None:
    """Give the live hosts a long lease, because they keep forwarding but can't renew it until they join."""
    lease = await store.grant(JOIN_WITHIN_S)
    records = [Put(key, item.value, lease) for key, item in (await store.snapshot(keys.HOSTS)).items.items()]
    for portion in portions(records):
        await store.commit([], portion)


async def admit_first(admin: EtcdAdmin, user: str) -> None:
    """Create etcd's users and their permissions, and then enable authentication."""
    await admin.set_user(ROOT, {ROOT})
    await set_shared_roles(admin)
    await admin.set_user(user, {roles.MANAGER})
    await admin.close_to_strangers()


def has_store(url: str, address: str) -> bool:
    """Whether a store's URL is that of an etcd at this host's `address` without TLS and users."""
    parts = split_url(url)
    return parts.scheme == "etcd" and parts.hostname == address and "@" not in parts.netloc
