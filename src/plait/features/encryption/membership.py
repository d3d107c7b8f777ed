"""This host's part in the mesh: it enters when its agent starts, or leaves if the option is off.

Its part and the other hosts' are kept on disk, so that neither needs the store:

<state_dir>/mesh-key        the private key; the file's time is its age
<state_dir>/mesh-key.next   its successor, until the store has that
<state_dir>/mesh            the host's own record, and the others' as the device has them
"""

import binascii
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from ipaddress import IPv4Network, ip_address
from pathlib import Path

import msgspec
import structlog
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from plait.agent.options.config import Config
from plait.agent.switch.underlay import Vtep
from plait.features.encryption.kernel import mesh_path
from plait.features.encryption.kernel.mesh_guards import remove_switch_route
from plait.features.encryption.kernel.mesh_path import UNUSABLE
from plait.intent.cluster.host_states import host_states
from plait.intent.cluster.mesh import join_mesh, leave_mesh
from plait.intent.errors import IntentError
from plait.model import formats
from plait.model.checks import Invalid
from plait.model.entities import MAX_MTU_BYTES, LiveHost
from plait.model.messages import socket_text
from plait.model.underlay.mesh import IN_FRAGMENTS, Encryption, MeshHost
from plait.net.devices.host_services import digest_of
from plait.net.disk.files import read_secret, write_secret
from plait.net.ip import own_addresses
from plait.net.ovs.appctl import AppctlError
from plait.runtime.retry import Retry
from plait.runtime.threads import to_its_end
from plait.store.api import Store, StoreError
from plait.store.frozen import UnlessFrozen

log = structlog.get_logger("plait.mesh")

FILE = "mesh"
AGAIN_S = 2.0
"""The longest pause between attempts to write this host's record."""


class Membership(msgspec.Struct, frozen=True):
    """The record of this host, and of those that are peers of its device."""

    here: MeshHost
    peers: tuple[MeshHost, ...] = ()


def public_key(key_file: Path) -> str:
    """Return the public key of this host; its private one is made if there is none. Raises OSError."""
    kept = read_secret(key_file)
    try:
        if kept is not None:
            return _public(X25519PrivateKey.from_private_bytes(_decoded(kept)))
    except ValueError:
        log.warning("this host's WireGuard key is damaged, generating a new one", path=str(key_file))
    made = X25519PrivateKey.generate()
    write_secret(key_file, _encoded(made.private_bytes_raw()) + b"\n")
    return _public(made)


def made_at(key_file: Path) -> int:
    """Return when a key was made, in seconds since 1970, and never 0. Raises OSError."""
    return max(1, int(key_file.stat().st_mtime))


def with_successor(here: MeshHost, key_file: Path) -> MeshHost:
    """Return the host's record with the key that follows its present one. Raises OSError."""
    key = public_key(key_file)
    return replace(
        here, public_key=key, key_made_at=made_at(key_file), detour_key="", first_key=here.identity
    )


def remembered(file: Path) -> Membership | None:
    """Return what the last agent left; None if that is nothing, or damaged."""
    kept = read_secret(file)
    try:
        return None if kept is None else formats.decode(Membership, kept, file)
    except (msgspec.DecodeError, formats.NewerFormat) as error:
        log.warning("saved mesh membership is damaged, reading it from the store", reason=str(error))
        return None


def remember(file: Path, membership: Membership) -> None:
    """Raises OSError."""
    write_secret(file, formats.encode(membership))


def _public(key: X25519PrivateKey) -> str:
    return _encoded(key.public_key().public_bytes_raw()).decode()


def _encoded(key: bytes) -> bytes:
    return binascii.b2a_base64(key, newline=False)


def _decoded(text: bytes) -> bytes:
    return binascii.a2b_base64(text.strip(), strict_mode=True)


class Stage(StrEnum):
    """See `agent.py`."""

    PREPARED = "prepared"
    MOVED = "moved"
    SEALED = "sealed"


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshSettings:
    """Settings of this host's part in the mesh. Others reach it at the address `outside` and the UDP port.

    `digest`: see `host_services.digest_of`. `migrates`: the cluster had plain tunnels. Its running
    endpoints can't follow a lower MTU, so the MTU stays, and WireGuard's largest packets travel in fragments.
    `advertised`, `path_mtu_bytes`: the options. `discovers`: see `own_addresses.announced`.
    """

    state_dir: Path
    outside: str
    port: int
    network: IPv4Network
    digest: str
    migrates: bool = False
    advertised: tuple[str, ...] = ()
    discovers: bool = False
    path_mtu_bytes: int = MAX_MTU_BYTES

    def endpoints(self) -> tuple[str, ...]:
        """Return this host's present endpoints. Blocks; raises OSError."""
        found = own_addresses.announced(self.outside, self.advertised, discovers=self.discovers)
        return tuple(socket_text(each, self.port) for each in found)

    @property
    def key_file(self) -> Path:
        return self.state_dir / "mesh-key"

    @property
    def next_key_file(self) -> Path:
        return self.state_dir / "mesh-key.next"

    @property
    def file(self) -> Path:
        return self.state_dir / FILE

    @property
    def stage_file(self) -> Path:
        return self.state_dir / "mesh-stage"

    def read_stage(self) -> Stage | None:
        """Return the stage of the host's migration; None without one, or if the file is damaged."""
        kept = read_secret(self.stage_file)
        return next((each for each in Stage if each.encode() == kept), None)

    def write_stage(self, stage: Stage) -> None:
        """Raises OSError."""
        write_secret(self.stage_file, stage.encode())


class MeshVtep(Vtep):
    """A host in the mesh, as its agent begins. `stage` None: it has nothing to migrate."""

    def __init__(self, membership: Membership, settings: MeshSettings) -> None:
        super().__init__(settings.outside)
        self.membership = membership
        self.settings = settings
        self.stage = settings.read_stage()

    @property
    def accepts_plain(self) -> bool:
        return self.stage in (Stage.PREPARED, Stage.MOVED)

    @property
    def address(self) -> str:
        return self.outside if self.stage is Stage.PREPARED else self.membership.here.address

    @property
    def next_hops(self) -> dict[str, str | None]:
        plain = super().next_hops if self.accepts_plain else {}
        return {self.membership.here.address: mesh_path.gateway_of(self.settings.network), **plain}

    def describe(self, here: LiveHost, kind: str) -> LiveHost:
        """Return the host's record with its encryption, by this `kind` of WireGuard."""
        if self.stage is Stage.PREPARED:
            return replace(here, other_vtep=self.membership.here.address)
        details = f"{kind}, {IN_FRAGMENTS}" if self.settings.migrates else kind
        former = "" if self.stage is None else self.outside
        return replace(here, encryption=f"wireguard ({details})", other_vtep=former)

    def reaches(self, host: LiveHost) -> bool:
        if not host.encryption:
            return self.accepts_plain
        # A former address inside the mesh would bring the host the tunnels of another one.
        is_inside = [ip_address(each) in self.settings.network for each in host.vteps]
        return is_inside in ([True], [True, False])


async def choose_vtep(config: Config, store: Store, plain: Vtep) -> Vtep:
    """Enter or leave the mesh, as the options demand. Raises as `enter`."""
    settings = MeshSettings(
        state_dir=config.state_dir,
        outside=plain.outside,
        port=config.mesh_port,
        network=config.mesh,
        migrates=config.encryption is Encryption.MIGRATE,
        advertised=config.advertised_addresses,
        discovers=config.underlay_address is None,
        path_mtu_bytes=config.path_mtu_bytes,
        digest=digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host),
    )
    if config.encryption is not Encryption.OFF:
        return await enter(UnlessFrozen(store), config.host, settings)
    await _leave(UnlessFrozen(store), config, settings)
    return plain


async def enter(store: Store, host: str, settings: MeshSettings) -> MeshVtep:
    """Return this host's part in the mesh: as it was, or a new one, which waits until the store answers.

    Raises OSError (the state directory; a network of the host that overlaps the mesh, or can't migrate).
    """
    if not settings.migrates:
        settings.stage_file.unlink(missing_ok=True)
    return MeshVtep(await _membership(store, host, settings), settings)


async def _begin_migration(store: Store, settings: MeshSettings) -> None:
    """Write the first stage, unless all hosts are in the mesh. Raises OSError, StoreError, Invalid."""
    living = [state.live for state in await host_states(store) if state.live is not None]
    if settings.stage_file.exists() or (living and all(each.encryption for each in living)):
        return
    if ip_address(settings.outside).version != 4:
        raise OSError(
            f"tunnels from {settings.outside} can't migrate, because the mesh has IPv4: "
            'choose encryption = "wireguard" on all hosts at once'
        )
    settings.write_stage(Stage.PREPARED)


async def _membership(store: Store, host: str, settings: MeshSettings) -> Membership:
    kept, successor = remembered(settings.file), settings.next_key_file
    if kept is not None and successor.exists() and public_key(successor) == kept.here.public_key:
        successor.replace(settings.key_file)  # The last agent ended just before this.
    key, key_made_at = public_key(settings.key_file), made_at(settings.key_file)
    endpoints = settings.endpoints()
    is_ours = kept is not None and (kept.here.name, kept.here.public_key) == (host, key)
    if kept is not None and is_ours and ip_address(kept.here.address) in settings.network:
        return replace(kept, here=replace(kept.here, endpoints=endpoints, key_made_at=key_made_at))
    if (rival := mesh_path.rival(settings.network, settings.digest)) is not None:
        raise OSError(
            f"the mesh {settings.network} overlaps {rival.prefix}, which this host has by {rival.device}: "
            "choose another prefix for all hosts (option mesh_network)"
        )
    wish = MeshHost(
        name=host,
        address=str(settings.network[1]),
        public_key=key,
        endpoints=endpoints,
        key_made_at=key_made_at,
    )
    async for retry in Retry(last_s=AGAIN_S):
        try:
            if settings.migrates:
                await _begin_migration(store, settings)
            here = await join_mesh(store, wish, settings.network)
            break
        except (StoreError, IntentError, Invalid) as error:
            log.log(retry.level, "this host has no address in the mesh yet, trying again", reason=str(error))
    log.info("this host has joined the mesh", address=here.address)
    membership = Membership(here)
    remember(settings.file, membership)
    return membership


async def _leave(store: Store, config: Config, settings: MeshSettings) -> None:
    """Remove what an agent that encrypted has left; without the store, try again at the next start."""
    if not settings.file.exists():
        return
    try:
        await remove_switch_route(config.ovs_rundir)
        await to_its_end(partial(mesh_path.remove, settings.digest, settings.network))
        await leave_mesh(store, config.host)
        settings.stage_file.unlink(missing_ok=True)
        settings.file.unlink()
        log.info("this host has left the mesh")
    except (StoreError, IntentError, Invalid, AppctlError, *UNUSABLE) as error:
        log.warning("this host has not left the mesh, trying again at the next start", reason=str(error))
