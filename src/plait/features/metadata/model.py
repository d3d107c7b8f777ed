"""Metadata of a guest: what a virtual machine or container asks its host about itself when it boots."""

import re
from typing import ClassVar, Self, TypedDict

from msgspec.structs import replace

from plait.model.checks import Invalid
from plait.model.entities import PortAnnex

MAX_USER_DATA_BYTES = 64 << 10
"""The limit of Nova, which is higher than that of EC2."""
MAX_SSH_KEYS = 32
MAX_SSH_KEY_CHARACTERS = 4096

_SSH_KEY = re.compile(r"(?:ssh|ecdsa|sk)-[\w@.-]+ [A-Za-z0-9+/]+={0,2}(?: .*)?", re.ASCII)
_FOREIGN_ID = re.compile(r"[\w.:-]{1,255}", re.ASCII)


class Metadata(PortAnnex, frozen=True, kw_only=True, gc=False):
    """Metadata of the guest at a port, which the port's host serves by HTTP.

    `user_data` is for the guest's first boot, such as cloud-init's `#cloud-config`. `ssh_keys`: the public
    keys that may log in, as in authorized_keys(5). `instance` and `tenant`: the guest's id and its owner's in
    another system, such as Nova; None: the port's id and its project.
    """

    kind: ClassVar[str] = "metadata"

    user_data: bytes = b""
    ssh_keys: tuple[str, ...] = ()
    instance: str | None = None
    tenant: str | None = None

    def __post_init__(self) -> None:
        if len(self.user_data) > MAX_USER_DATA_BYTES:
            raise Invalid(
                f"user data has more than {MAX_USER_DATA_BYTES} bytes",
                "compress it with gzip, or have it fetch the rest by '#include URL'",
            )
        if len(self.ssh_keys) > MAX_SSH_KEYS:
            raise Invalid(
                f"{len(self.ssh_keys)} SSH keys are too many for one port", f"{MAX_SSH_KEYS} is the most"
            )
        for key in self.ssh_keys:
            ssh_key(key)
        for value, what in ((self.instance, "instance id"), (self.tenant, "tenant id")):
            if value is not None and not _FOREIGN_ID.fullmatch(value):
                way_out = "use 1 to 255 letters, digits, '.', ':', '_' or '-'"
                raise Invalid(f"{what} {value!r} is not valid", way_out)

    def digested(self) -> Self:
        import hashlib  # It loads OpenSSL, which takes 5 ms that a listing does not need.

        return replace(self, user_data=hashlib.sha256(self.user_data).digest())


class MetadataSettings(TypedDict, total=False):
    """Settings that can be changed, with the meaning of `Metadata`; those left out stay as they are."""

    user_data: bytes
    ssh_keys: tuple[str, ...]
    instance: str | None
    tenant: str | None


def ssh_key(value: str) -> str:
    """Return a public key as it is. Raises Invalid."""
    if len(value) > MAX_SSH_KEY_CHARACTERS or not value.isprintable() or not _SSH_KEY.fullmatch(value):
        shown = value if len(value) <= 40 else f"{value[:40]}…"
        raise Invalid(f"{shown!r} is not a public SSH key", "write it like 'ssh-ed25519 AAAA… name'")
    return value
