"""The key with which this host signs its gossip. It is created once and kept on the host's disk.

A host that lost the key with its disk creates another one. Other hosts accept the new key as soon as they
read it in the store, where the host writes it under its lease.
"""

import secrets
from pathlib import Path

import structlog

from plait.net.disk.files import read_secret, write_secret
from plait.wire.gossip.signing import SECRET_BYTES, Ed25519Signer

log = structlog.get_logger("plait.gossip")


def identity(path: Path | None) -> Ed25519Signer:
    """Return the key in that file, or a new one."""
    kept = read_secret(path)
    if kept is not None:
        if len(kept) == SECRET_BYTES:
            return Ed25519Signer(kept)
        log.warning("this host's key for gossip is damaged, making another", path=str(path))
    secret = secrets.token_bytes(SECRET_BYTES)
    if path is not None:
        try:
            write_secret(path, secret)
        except OSError as error:
            log.warning(
                "this host's gossip key can't be saved: after a restart, peers need the store to verify it",
                path=str(path),
                reason=str(error),
            )
    return Ed25519Signer(secret)
