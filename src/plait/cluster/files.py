"""The files of a member below /etc/plait, each written atomically.

cluster.toml            the agent's options that the cluster has decided
pki/ca.crt              the CA certificates that this host trusts
pki/host.crt, .key      this host's identity
pki/recovery            the last recovery that this host has followed
pki/managers            all addresses of each manager, of which cluster.toml has one
pki/machine             the machine that has this identity (`machine.py`)
pki/recovering          the decisions of an unfinished recovery (`recovery_plan.py`)
pki/ca.key              the CA's private key; this file and those below are only on managers
pki/root.crt, .key      etcd's administrator
pki/etcd/server.crt, .key, ca.crt   etcd's own, which its user can read
etcd.env                etcd's settings
unfinished              the command that has begun to change these files (`local_faults.py`)
"""

import errno
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl

from plait.cluster import membership
from plait.cluster.pki.certificates import (
    HOST,
    Identity,
    common_name,
    is_key_of,
    new_key,
    request,
    split_bundle,
)
from plait.model import formats
from plait.model.checks import Invalid
from plait.model.cluster.membership import Recovery, host_of_user
from plait.net.disk.files import replace_file
from plait.runtime.input_file import read_key_pair
from plait.store.open import split_url

FOLDER = Path("/etc/plait")
_ACL = "system.posix_acl_access"
_ALL_BYTES = 128 << 10


@dataclass(frozen=True, slots=True)
class Paths:
    """The paths of a certificate and its key."""

    certificate: Path
    key: Path

    def read(self) -> Identity:
        """Raises OSError."""
        return Identity(*read_key_pair(self.certificate, self.key))

    def key_or_new(self) -> bytes:
        """Return the key, or a new one if it is missing or damaged. Raises OSError."""
        with suppress(FileNotFoundError, ValueError):
            request(key := self.key.read_bytes())
            return key
        return new_key()

    def write(self, identity: Identity) -> None:
        """Write the key first, because a key without a certificate is harmless. Raises OSError."""
        write(self.key, identity.key, mode=0o600)
        write(self.certificate, identity.certificate)


class RenewablePaths(Paths):
    """A certificate and its key that change in one step, for readers and across a crash.

        host.crt -> .host/host.crt       .host -> .host.0, or .host.1
        host.key -> .host/host.key

    A renewal fills the idle folder, and then points the link `.host` to it.
    """

    def write(self, identity: Identity) -> None:
        """Replace the pair. Raises OSError, and then the former pair stays in force."""
        with _locked(self.key.parent):
            if not (self.key.is_symlink() and self.certificate.is_symlink()):
                # A restored backup may have plain files: their content stays while they become links.
                with suppress(FileNotFoundError):
                    self._switch_to(self.read())
                for path in (self.key, self.certificate):
                    _replace_link(path, f"{self._current.name}/{path.name}")
            self._switch_to(identity)

    def remove(self) -> None:
        """Remove the pair, and the former one."""
        for link in (self.key, self.certificate, self._current):
            link.unlink(missing_ok=True)
        for folder in self._folders:
            shutil.rmtree(folder, ignore_errors=True)

    @property
    def _current(self) -> Path:
        return self.key.with_name(f".{self.key.stem}")

    @property
    def _folders(self) -> list[Path]:
        return [Path(f"{self._current}.{number}") for number in (0, 1)]

    def _switch_to(self, identity: Identity) -> None:
        idle = next(folder for folder in self._folders if folder.name != self._current.resolve().name)
        fresh = Paths(idle / self.certificate.name, idle / self.key.name)
        fresh.write(identity)
        # The former key's readers, such as etcd or Neutron, can read the new one from its first moment.
        idle.chmod(0o755)
        if self.key.exists():
            _copy_acl(self.key, fresh.key)
            os.chown(fresh.key, self.key.stat().st_uid, -1)
        _replace_link(self._current, idle.name)


@dataclass(frozen=True, slots=True)
class Files:
    """The paths of a member's files."""

    folder: Path = FOLDER

    @property
    def options(self) -> Path:
        return self.folder / "cluster.toml"

    @property
    def pki(self) -> Path:
        return self.folder / "pki"

    @property
    def authorities(self) -> Path:
        return self.pki / "ca.crt"

    @property
    def host(self) -> RenewablePaths:
        return RenewablePaths(self.pki / "host.crt", self.pki / "host.key")

    @property
    def authority(self) -> Paths:
        """The signing CA, whose certificate is the first in `authorities`."""
        return Paths(self.authorities, self.pki / "ca.key")

    @property
    def administrator(self) -> RenewablePaths:
        return RenewablePaths(self.pki / "root.crt", self.pki / "root.key")

    @property
    def etcd(self) -> Path:
        """The folder that etcd's user can read."""
        return self.pki / "etcd"

    @property
    def etcd_authorities(self) -> Path:
        """`authorities` as etcd has read them, at its last start."""
        return self.etcd / "ca.crt"

    @property
    def next_authority(self) -> Path:
        """The key of a new CA that not all hosts trust yet."""
        return self.pki / "next.key"

    @property
    def server(self) -> RenewablePaths:
        return RenewablePaths(self.etcd / "server.crt", self.etcd / "server.key")

    @property
    def etcd_settings(self) -> Path:
        return self.folder / "etcd.env"

    @property
    def is_member(self) -> bool:
        return self.options.exists()

    @property
    def is_manager(self) -> bool:
        return self.authority.key.exists()

    @property
    def recovery_plan(self) -> Path:
        return self.pki / "recovering"

    def read(self) -> membership.Membership:
        """Return this host's present state. Raises Invalid if its options are damaged."""
        member = membership.read(self.folder)
        if member.damage:
            remedy = "correct it, or copy it from another host and change its option host"
            raise Invalid(f"{self.options} can't be read ({member.damage})", remedy)
        return member

    def recovery(self) -> Recovery:
        """Return the last recovery that this host knows, with term 0 for none. Raises NewerFormat."""
        return membership.read(self.folder).recovery

    def note_recovery(self, recovery: Recovery) -> None:
        if recovery != self.recovery():
            write(self.pki / "recovery", formats.encode(recovery))

    def user(self, host: str) -> str:
        """Return the common name of this host's certificate, or `host:NAME` if it has none for `host`."""
        with suppress(ValueError, FileNotFoundError):
            if host_of_user(user := common_name(self.host.certificate.read_bytes())) == host:
                return user
        return HOST + host

    def signer(self) -> Identity:
        """Return the CA whose key this manager has, which during a rotation may not be the first."""
        both = self.authority.read()
        known = [certificate.encode() for certificate in split_bundle(both.certificate.decode())]
        return Identity(
            next((certificate for certificate in known if is_key_of(both.key, certificate)), known[0]),
            both.key,
        )

    def check_room(self) -> None:
        """Raise OSError if the files could not be written. The check leaves no file behind."""
        folder = next(path for path in (self.folder, *self.folder.parents) if path.exists())
        try:
            with tempfile.TemporaryFile(dir=folder) as probe:
                probe.write(bytes(_ALL_BYTES))
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(folder)) from None

    def remove(self) -> None:
        """Remove all of the member's files."""
        for file in (self.options, self.etcd_settings):
            file.unlink(missing_ok=True)
        shutil.rmtree(self.pki, ignore_errors=True)


def of_store(url: str) -> Files | None:
    """Return the files of the member whose store has this URL; None for any other store."""
    certificate = Path(dict(parse_qsl(split_url(url).query)).get("cert", ""))
    files = Files(certificate.parent.parent)
    return files if files.host.certificate == certificate and files.is_member else None


def write(path: Path, content: bytes, *, mode: int = 0o644) -> None:
    """Write a file atomically. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, content, mode=mode)


def _copy_acl(source: Path, target: Path) -> None:
    """Copy a file's access control list, if it has one (acl(5)). Raises OSError."""
    try:
        os.setxattr(target, _ACL, os.getxattr(source, _ACL))
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise


def _replace_link(path: Path, target: str) -> None:
    """Make `path` a symbolic link, in one step. Raises OSError."""
    fresh = path.with_name(f".{path.name}.link")
    fresh.unlink(missing_ok=True)
    fresh.symlink_to(target)
    fresh.replace(path)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Create a folder if it is missing, and lock it against other writers. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
