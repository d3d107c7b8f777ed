"""Records of the cluster's members, and of the tokens that admit them."""

import re
from typing import ClassVar

import msgspec

from plait.migrations.recoveries import is_same_without_id
from plait.model import checks
from plait.model.cluster.grants import Grant
from plait.model.entities import Entity

KEY_TAG_DIGITS = 7
_USER = re.compile(rf"host:(.+)|([^@:]+)@[0-9a-f]{{{KEY_TAG_DIGITS}}}")


class StoredJoinToken(Entity, frozen=True, kw_only=True, gc=False):
    """A join token as the store knows it: until when it admits hosts (seconds since 1970), and how many more.

    `uses` None: any number. `for_managers`: it also admits managers, which get the CA's key.
    `grants`: as in `Admission`; it then admits only `host`, because services are placed by a host's name.
    """

    kind: ClassVar[str] = "join token"

    expires_at: float
    uses: int | None = None
    for_managers: bool = False
    grants: tuple[Grant, ...] | None = None
    host: str = ""


class Admission(Entity, frozen=True, kw_only=True, gc=False):
    """A host that has a certificate from the cluster's CA, until `expires_at` (seconds since 1970).

    `public_key`: a hash of the key that it is for. `permit`: a hash of the token that admitted it. `address`:
    where the host was last seen. `signed_by` and `trusts`: fingerprints of CAs. `is_limited`: without it, a
    manager of 0.5.0 lets the host write other hosts' records. `proven_key`: a hash of the key
    with which the host last authenticated, which differs from `public_key` if it could not save a renewal.
    `mesh_pin`: the address and the public key that are this host's in the mesh. `grants`: it is confined to
    these, and to the services that are placed on it; None: it is not confined. `is_read_only`: it is
    confined, and has exceeded its quota. `key_tag`: the start of the `public_key` with which it was admitted;
    "" for the first manager, and if a manager had 0.5.0 or less then. `reads_by_manager`: it is
    confined, and etcd hides secrets from it; see `can_read_by_manager`.
    """

    kind: ClassVar[str] = "admission"

    host: str
    public_key: str
    permit: str
    address: str
    expires_at: float
    signed_by: str
    trusts: tuple[str, ...] = ()
    is_manager: bool = False
    is_limited: bool = False
    proven_key: str = ""
    mesh_pin: tuple[str, ...] = ()
    grants: tuple[Grant, ...] | None = None
    is_read_only: bool = False
    key_tag: str = ""
    reads_by_manager: bool = False

    def __post_init__(self) -> None:
        checks.name(self.host, "host")
        checks.hex_digits(self.public_key, "public key")
        checks.address(self.address, "address")

    @property
    def is_confined(self) -> bool:
        return self.grants is not None

    @property
    def user(self) -> str:
        """The common name of its certificate, which is its user in etcd."""
        return f"{self.host}@{self.key_tag}" if self.key_tag else f"host:{self.host}"


def host_of_user(user: str) -> str:
    """Return the host of an `Admission.user`; "" for any other user."""
    parts = _USER.fullmatch(user)
    return parts[1] or parts[2] if parts else ""


class ClusterSettings(Entity, frozen=True, kw_only=True, gc=False):
    """The settings that all hosts share. `authorities`: CA certificates in PEM; the first one signs.
    Managers may have renewed copies of them.

    `mesh_port`, `mesh_network`, `path_mtu_bytes`: the agents' options; None leaves them to each host.
    """

    kind: ClassVar[str] = "settings of the cluster"

    encryption: str
    authorities: tuple[str, ...]
    mesh_port: int | None = None
    mesh_network: str | None = None
    path_mtu_bytes: int | None = None


class Recovery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The last recovery of a cluster. `term` counts them.

    `former_authorities`: the fingerprints of the CAs that the cluster had before. `source`, `revision` and
    `digest` identify the copy that it used, unless the operator chose to lose changes. `lost`: the managers
    that it shut out. `id` distinguishes two recoveries of one term. `confined`: see `trust.py`.
    """

    term: int = 0
    former_authorities: tuple[str, ...] = ()
    source: str | None = None
    revision: int = 0
    digest: str = ""
    lost: tuple[str, ...] = ()
    id: str = ""
    confined: str = ""

    def is_same_as(self, other: "Recovery") -> bool:
        return self.id == other.id if self.id and other.id else is_same_without_id(self, other)


def enforces_roles(version: str) -> bool:
    """Whether this etcd has the fixes of GHSA-rfx7-8w68-q57q and GHSA-x35m-3gp4-4fh5."""
    numbers = tuple(int(each) for each in re.findall(r"\d{1,9}", version)[:3])
    first_fixed = ((3, 4, 44), (3, 5, 30), (3, 6, 11))
    return numbers >= next((each for each in first_fixed if each[:2] == numbers[:2]), first_fixed[-1])
