"""The timer on each member that renews certificates, and follows changes of the CAs and the managers.

A manager signs its own certificates before it asks anyone, because an expired one opens no connection.
All servers read renewed files while they run. They restart only when a CA is added or removed, which ends the
sessions that it has admitted, and loses no packet. etcd reads the CAs only when it starts, so its members
restart one at a time, also for a renewed CA. The agent and the API also restart when the managers' addresses
change, because they read the store's URL only once. Each restart is logged with its reason.

Each manager renews its own copy of a CA that has an end, which needs no store. Members take any such copy.
"""

from contextlib import suppress
from pathlib import Path

from plait.cluster import options, services, starting
from plait.cluster.admission import joining, reaching
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskForAuthority,
    AskToRenew,
    AskToRevive,
    Authority,
    NotAdmitted,
)
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, Paths, write
from plait.cluster.machine import addresses
from plait.cluster.machine.addresses import Addresses
from plait.cluster.pki import certificates, inventory
from plait.cluster.pki.certificates import Identity
from plait.cluster.recovery import following
from plait.cluster.services import MachineError
from plait.cluster.steps import carry_out
from plait.migrations import etcd_unit
from plait.store import keys
from plait.store.api import ABSENT, Conflict, KeyAt, Put, StoreError

_RESTARTS_WITHIN_S = 60.0
_NEW_CAS = "a CA was added or removed"


async def renew(files: Files, now: float) -> None:
    """Renew whatever is due on this member. Raises NotAdmitted if no manager answers."""
    etcd_unit.update_unit(files)
    was_invalid = not _is_usable(files, files.host, now)
    if files.is_manager:
        sign_own(files, now)
    else:
        await _replace_expired_authority(files, now)
    await following.follow_recovery(files)
    if not _is_usable(files, files.host, now):
        await _replace_invalid_certificate(files)
    question = AskToRenew(trusts=joining.trusted_by(files), is_limited=True)
    response = await joining.ask_any(files, question, Admitted)
    signing = certificates.split_bundle(response.authorities)[0].encode()
    known = files.authorities.read_text()
    is_new = certificates.fingerprints(response.authorities) != certificates.fingerprints(known)
    _trust(files, certificates.with_renewals(response.authorities, known))
    # A promotion that was interrupted has left the key, but no etcd.
    if files.is_manager and files.etcd_authorities.exists():
        await _renew_manager(files, signing, now, is_new=is_new)
    own = files.host.certificate.read_bytes()
    # A manager that has replaced a damaged certificate did not know its user.
    is_misnamed = response.user not in ("", certificates.common_name(own))
    if was_invalid or is_misnamed or certificates.needs_renewal(own, signing, now):
        key = certificates.new_key()
        question = AskToRenew(certificates.request(key).decode(), trusts=joining.trusted_by(files))
        admitted = await joining.ask_any(files, question, Admitted)
        files.host.write(Identity(admitted.certificate.encode(), key))
    managers = await following.of_term(files, response.endpoints, response.recovery)
    if await reaching.follow(files, managers) or is_new:
        reason = _NEW_CAS if is_new else f"the managers are now at {', '.join(files.read().managers)}"
        services.restart_because(reason, services.AGENT, services.API)
    await _follow_encryption(files, response.encryption)


def sign_own(files: Files, now: float) -> None:
    """Renew this manager's CA if that is due, and its certificates that are damaged or not valid now.

    Raises MachineError.
    """
    _renew_authority(files, now)
    host = files.read().host
    names = inventory.signed_by_manager(files, host) | {files.host: files.user(host)}
    for pair in [pair for pair in names if not _is_usable(files, pair, now)]:
        signer = usable_signer(files, now)
        own_addresses = addresses.of_etcd(files) or Addresses.only(starting.LOOPBACK)
        at = starting.manager_addresses(files, own_addresses) if pair == files.server else ()
        pair.write(certificates.issue(signer, names[pair], now=now, addresses=at, key=pair.key_or_new()))
    # This etcd admits no client, so it can't wait for its turn.
    if _has_expired(files.etcd_authorities, now) and not _has_expired(files.authorities, now):
        etcd.give_keys(files)
        services.log_restart("its CA has expired", etcd.service(files))
        services.restart(etcd.service(files))


def _renew_authority(files: Files, now: float) -> None:
    with suppress(ValueError, IndexError, FileNotFoundError):  # `usable_signer` explains a damaged CA.
        signer = files.signer()
        is_due = certificates.needs_renewal(signer.certificate, signer.certificate, now)
        if is_due and certificates.is_key_of(signer.key, signer.certificate):
            renewed = certificates.without_end(signer).certificate.decode()
            _trust(files, certificates.with_renewals(files.authorities.read_text(), renewed))


async def _replace_expired_authority(files: Files, now: float) -> None:
    """Fetch the renewal of a CA that can authenticate no manager any more. Its signature proves it."""
    for manager in joining.manager_addresses(files):
        if _has_expired(files.authorities, now):
            with suppress(NotAdmitted, ValueError):
                offered = await joining.unproven_authorities(manager)
                _trust(files, certificates.with_renewals(files.authorities.read_text(), offered))


def _has_expired(authorities: Path, now: float) -> bool:
    """Whether the signing CA in a file has expired."""
    with suppress(ValueError, FileNotFoundError):
        return certificates.expires_at(authorities.read_bytes()) <= now
    return False


def _trust(files: Files, bundle: str) -> None:
    if bundle != files.authorities.read_text():
        write(files.authorities, bundle.encode())


def usable_signer(files: Files, now: float) -> Identity:
    """Return this manager's CA. Raises MachineError if it is damaged, or not valid now."""
    replace = "create another CA with 'plait cluster recover --force'"
    with suppress(ValueError, IndexError, FileNotFoundError):
        signer = files.signer()
        if not certificates.is_valid(signer.certificate, now):
            raise MachineError(
                f"the cluster's CA is not valid now: set this host's clock; if it is right, {replace}"
            )
        if certificates.is_key_of(signer.key, signer.certificate):
            return signer
    raise MachineError(
        f"{files.authority.key} is not the key of {files.authorities}: copy both from another manager, or "
        f"{replace}"
    )


def _is_usable(files: Files, pair: Paths, now: float) -> bool:
    with suppress(ValueError, FileNotFoundError):
        identity, trusted = pair.read(), certificates.split_bundle(files.authorities.read_text())
        return (
            certificates.is_valid(identity.certificate, now)
            and certificates.is_key_of(identity.key, identity.certificate)
            and any(
                certificates.is_signed_by(identity.certificate, authority.encode()) for authority in trusted
            )
        )
    return False


async def _replace_invalid_certificate(files: Files) -> None:
    """Fetch a valid certificate for this member's present key."""
    key = files.host.key_or_new()
    question = AskToRevive(files.read().host, certificates.request(key).decode())
    admitted = await joining.ask_any(files, question, Admitted)
    files.host.write(Identity(admitted.certificate.encode(), key))


async def _follow_encryption(files: Files, wanted: str) -> None:
    """Take a step of `plait cluster encrypt`. No setting of the cluster switches a host's encryption off."""
    step = files.read().encryption, wanted
    if step in ((starting.OFF, starting.MIGRATE), (starting.MIGRATE, starting.WIREGUARD)):
        await carry_out([starting.install_wireguard()], print, is_dry=False)
        options.change(files, {"encryption": wanted})
        services.restart_because(f"option encryption is now {wanted}", services.AGENT)


async def _renew_manager(files: Files, signing: bytes, now: float, *, is_new: bool) -> None:
    if not certificates.is_key_of(files.authority.key.read_bytes(), signing):
        await _fetch_key(files, signing)
    server = files.server.read()
    is_due = certificates.needs_renewal(server.certificate, signing, now) or not starting.names_sources(files)
    if is_due and certificates.is_key_of(files.authority.key.read_bytes(), signing):
        # etcd reads the certificate and the key separately for each connection. So its key changes only with
        # the CA, when etcd restarts anyway.
        kept = server.key if certificates.is_signed_by(server.certificate, signing) else None
        own_addresses = addresses.of_etcd(files) or Addresses.only(
            certificates.addresses(server.certificate)[0]
        )
        starting.issue_for_manager(files, files.read().host, own_addresses, server_key=kept)
    if files.etcd_authorities.read_text() != files.authorities.read_text():
        await _restart_etcd(files, "a CA was renewed, added or removed")
    elif etcd_unit.admits_any_peer(files):
        await _restart_etcd(files, "it has to admit only managers as peers")
    elif await _is_upgraded(files):
        await _restart_etcd(files, "another version is installed")
    if is_new:
        services.restart_because(_NEW_CAS, services.MANAGER)


async def _is_upgraded(files: Files) -> bool:
    """Whether a package has brought another version than the one that Plait's own unit runs."""
    if files.etcd_settings.exists() and etcd.service(files) == services.ETCD:
        with suppress(StoreError):
            async with etcd.administration(files, etcd.endpoint(files)) as admin:
                return etcd.installed_version() not in ("", await admin.version())
    return False


async def _fetch_key(files: Files, signing: bytes) -> None:
    """Fetch the signing CA's key from the manager that has it. After a failure, the next run retries."""
    for manager in files.read().managers:
        try:
            response = await joining.ask_manager(files, manager, AskForAuthority(), Authority)
        except NotAdmitted:
            continue
        if certificates.is_key_of(response.key.encode(), signing):
            write(files.authority.key, response.key.encode(), mode=0o600)
            return


async def _restart_etcd(files: Files, reason: str) -> None:
    """Restart this manager's etcd to reload its files. If another is restarting, the next run does it."""
    async with etcd.store(files) as store, etcd.administration(files, etcd.endpoint(files)) as admin:
        lease = await store.grant(_RESTARTS_WITHIN_S)
        turn = keys.ETCD_RESTART
        if isinstance(await store.commit([KeyAt(turn, ABSENT)], [Put(turn, b"", lease)]), Conflict):
            return
        etcd.give_keys(files)
        etcd_unit.limit_peers(files)
        services.log_restart(reason, etcd.service(files))
        services.restart(etcd.service(files))
        await etcd.until_ready(files, admin)
        await store.revoke(lease)
