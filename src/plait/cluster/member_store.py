"""The store of a program that runs on a member without being Plait's service, such as Neutron's driver.

Plait's own services restart when the managers or the CAs change. These programs instead open the store again
when their files change. This module imports only the libraries in `host_packages.py`.
"""

import logging
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from plait.cluster import membership
from plait.runtime.retry import Retry
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store.api import Store, StoreError
from plait.store.frozen import UnlessFrozen
from plait.store.open import open_store

log = logging.getLogger(__name__)

WITHOUT_CLUSTER = "etcd://127.0.0.1:2379"
HELP = f"URL of Plait's store. By default that of this host's cluster, or without one {WITHOUT_CLUSTER}."
POLL_S = 2.0


class MemberStore(NamedTuple):
    """The store at `url`, or without one that of the member whose files are in `folder`."""

    url: str | None
    folder: Path = Path("/etc/plait")

    def open(self) -> Store:
        """Return the store, which connects at its first use. Raises StoreError."""
        return UnlessFrozen(open_store(self.url or self._url_of_cluster()))

    async def run(self, work: Callable[[Store], Coroutine[None, None, None]]) -> None:
        """Run `work` for ever: once the store can be opened, and anew when the member's files change."""
        was_member = False
        async for retry in Retry(first_s=POLL_S / 10, last_s=POLL_S):
            opened_with = self._access()
            is_member = not self.url and membership.read(self.folder).is_member
            was_member |= is_member
            try:
                # Controllers often run another etcd at the default address, which admits every client.
                if was_member and not is_member:
                    raise StoreError("this host has left its cluster", "join again, or set option store")
                store = self.open()
            except StoreError as error:
                if retry.is_new(str(error)):
                    log.error("Plait's store can't be opened, trying again: %s", error)
                continue
            retry.succeeded()
            log.info("Plait's store is open")
            async with closed_after(store):
                await until_one_ends(work(store), self._until_changed(opened_with))

    def _url_of_cluster(self) -> str:
        member, pki = membership.read(self.folder), self.folder / "pki"
        if member.is_member and not member.store:
            raise StoreError(
                f"{self.folder / 'cluster.toml'} can't be read ({member.damage or 'it names no store'})",
                "correct it, or set option store",
            )
        if member.is_member and not os.access(pki / "host.key", os.R_OK):
            raise StoreError(
                f"user {os.getuid()} can't read this host's key",
                f"run 'setfacl -m u:{os.getuid()}:rX {pki} {pki / 'host.key'}' as root",
            )
        if not member.is_member:
            log.warning(
                "Plait's store is %s, because %s can't be read (%s): join a cluster, or set option store",
                WITHOUT_CLUSTER,
                self.folder / "cluster.toml",
                member.damage or "it is missing",
            )
        return member.store or WITHOUT_CLUSTER

    def _access(self) -> list[str | bytes]:
        """Return the member's URL and certificates; nothing if they are not in use."""
        if self.url:
            return []
        access: list[str | bytes] = [membership.read(self.folder).store]
        for name in ("ca.crt", "host.crt"):
            with suppress(OSError):
                access.append((self.folder / "pki" / name).read_bytes())
        return access

    async def _until_changed(self, access: list[str | bytes]) -> None:
        async for _ in Retry(first_s=POLL_S, last_s=POLL_S):
            if self._access() != access:
                return
