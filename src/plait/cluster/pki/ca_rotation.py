"""Rotation of a running cluster's CA, in three phases. The store records the current phase.

    (old, new)  the old one signs; members begin to trust the new one
    (new, old)  the new one signs, and members renew their certificates
    (new)       members stop trusting the old one

The next phase begins when all live members are ready. A host that was down throughout must join again. The
store is reopened each time, because this host's trusted CAs change meanwhile.
"""

import asyncio
import time
from collections.abc import Callable

import msgspec

from plait.cluster.admission import admission
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, write
from plait.cluster.pki import certificates
from plait.cluster.services import MachineError
from plait.cluster.steps import Say
from plait.model.cluster.membership import Admission, ClusterSettings
from plait.model.codec import decode, encode
from plait.store import keys
from plait.store.api import Conflict, KeyAt, Put, StoreUnavailable

_LOOK_EVERY_S = 0.5


async def replace(files: Files, say: Say) -> None:
    """Run the remaining phases. Raises MachineError if another manager has begun the rotation."""
    async with etcd.store(files) as store:
        known = (await admission.settings(store)).authorities
    if len(known) == 1:
        new = certificates.new_authority(time.time())
        write(files.next_authority, new.key, mode=0o600)
        before, known = known, (known[0], new.certificate.decode())
        await _store_authorities(files, before, known)
    if _is_waiting(files, known[1]):
        await _begin_to_sign(files, known, say)
        known = (known[1], known[0])
    elif not certificates.is_key_of(files.authority.key.read_bytes(), known[0].encode()):
        raise MachineError("another manager is replacing the CA: repeat this command there")
    name = certificates.fingerprint(known[0].encode())
    await _wait_for_members(
        files, lambda member: member.signed_by == name, "have a certificate from the new CA", say
    )
    await _store_authorities(files, known, known[:1])
    files.next_authority.unlink(missing_ok=True)
    say("the old CA is no longer trusted")


async def _begin_to_sign(files: Files, known: tuple[str, ...], say: Say) -> None:
    """Make the new CA the signing one once all members trust it."""
    name = certificates.fingerprint(known[1].encode())
    await _wait_for_members(files, lambda member: name in member.trusts, "trust the new CA", say)
    write(files.authority.key, files.next_authority.read_bytes(), mode=0o600)
    await _store_authorities(files, known, (known[1], known[0]))


def _is_waiting(files: Files, authority: str) -> bool:
    """Whether this manager has the key of a CA that does not sign yet."""
    key = files.next_authority
    return key.exists() and certificates.is_key_of(key.read_bytes(), authority.encode())


async def _store_authorities(files: Files, before: tuple[str, ...], after: tuple[str, ...]) -> None:
    """Change the CAs in the store. Raises MachineError if another manager has done so."""
    async with etcd.store(files) as store:
        item = (await store.get([keys.SETTINGS])).items[keys.SETTINGS]
        settings = decode(ClusterSettings, item.value)
        changed = Put(keys.SETTINGS, encode(msgspec.structs.replace(settings, authorities=after)))
        if settings.authorities != before or isinstance(
            await store.commit([KeyAt(keys.SETTINGS, item.revision)], [changed]), Conflict
        ):
            raise MachineError("another manager is replacing the CA: repeat this command there")


async def _wait_for_members(files: Files, is_ready: Callable[[Admission], bool], what: str, say: Say) -> None:
    """Wait for all live members, and report progress whenever more of them are ready."""
    reported = ""
    while obstacle := await _obstacle(files, is_ready, what):
        if obstacle != reported:
            say(obstacle)
            reported = obstacle
        await asyncio.sleep(_LOOK_EVERY_S)


async def _obstacle(files: Files, is_ready: Callable[[Admission], bool], what: str) -> str:
    """Return what the next phase waits for; "" for nothing."""
    try:
        async with etcd.store(files) as store:
            admitted, alive = await store.snapshots([keys.ADMITTED, keys.HOSTS])
    except StoreUnavailable:
        return "waiting for etcd, which restarts in each phase"
    living = {key.removeprefix(keys.HOSTS) for key in alive.items}
    members = [decode(Admission, item.value) for item in admitted.items.values()]
    counted = [member for member in members if member.host in living]
    waiting = sorted(member.host for member in counted if not is_ready(member))
    if not waiting:
        return ""
    names = f"{', '.join(waiting[:5])}{', ...' if len(waiting) > 5 else ''}"
    return f"{len(counted) - len(waiting)} of {len(counted)} hosts {what}; waiting for {names}"
