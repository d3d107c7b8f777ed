"""The timer on each member that renews certificates, and follows changes of the CAs and the managers.

A manager signs its own certificates before it asks anyone, because an expired one opens no connection.
The agent, the API and the manager's service restart with the new ones,
which loses no packet. etcd reloads certificates by itself, but reads the CAs only when it starts, so its
members restart one at a time.
"""

from plait.cluster import certificates, etcd, join_protocol, joining, options, services, starting
from plait.cluster.certificates import Identity
from plait.cluster.files import Files, write
from plait.cluster.join_protocol import (
    JOIN_PORT,
    Admitted,
    AskForAuthority,
    AskToRenew,
    AskToRevive,
    Authority,
    NotAdmitted,
)
from plait.cluster.services import MachineError
from plait.cluster.steps import carry_out
from plait.store import keys
from plait.store.api import ABSENT, Conflict, KeyAt, Put

_RESTARTS_WITHIN_S = 60.0


async def renew(files: Files, now: float) -> None:
    """Renew whatever is due on this member. Raises NotAdmitted if no manager answers."""
    etcd.update_unit(files)
    was_invalid = not certificates.is_valid(files.host.certificate.read_bytes(), now)
    if files.is_manager:
        sign_own(files, now)
    elif was_invalid:
        await _revive(files)
    question = AskToRenew(trusts=joining.trusted_by(files), is_limited=True)
    told = await joining.ask_any(files, question, Admitted)
    signing = certificates.each_of(told.authorities)[0].encode()
    is_new = told.authorities != files.authorities.read_text()
    if is_new:
        write(files.authorities, told.authorities.encode())
    # A promotion that was interrupted has left the key, but no etcd.
    if files.is_manager and files.etcd_authorities.exists():
        await _renew_manager(files, signing, now, is_new=is_new)
    is_due = was_invalid or certificates.needs_renewal(files.host.certificate.read_bytes(), signing, now)
    if is_due:
        key = certificates.new_key()
        question = AskToRenew(certificates.request(key).decode(), trusts=joining.trusted_by(files))
        admitted = await joining.ask_any(files, question, Admitted)
        files.host.write(Identity(admitted.certificate.encode(), key))
    url = options.store_url(files, told.managers)
    if options.change(files, {"store": url}) or is_due or is_new:
        services.restart_running(services.AGENT, services.API)
    await _follow_encryption(files, told.encryption)


def sign_own(files: Files, now: float) -> None:
    """Sign again each certificate of this manager that is not valid now. Raises MachineError."""
    pairs = (each for each in (files.host, files.administrator, files.server) if each.certificate.exists())
    invalid = [each for each in pairs if not certificates.is_valid(each.certificate.read_bytes(), now)]
    if not invalid:
        return
    signer = files.signer()
    if not certificates.is_valid(signer.certificate, now):
        raise MachineError(
            "the cluster's CA is not valid at this time: set this host's clock, for example with "
            "'timedatectl set-ntp true'"
        )
    for pair in invalid:
        own = pair.read()
        name = certificates.common_name(own.certificate)
        at = certificates.addresses(own.certificate) if pair == files.server else ()
        pair.write(certificates.issue(signer, name, now=now, addresses=at, key=own.key))
    services.restart_running(services.MANAGER)


async def _revive(files: Files) -> None:
    """Fetch a valid certificate for this member's present key."""
    key = files.host.read().key
    question = AskToRevive(str(options.read(files)["host"]), certificates.request(key).decode())
    told = await joining.ask_any(files, question, Admitted)
    files.host.write(Identity(told.certificate.encode(), key))


async def _follow_encryption(files: Files, wanted: str) -> None:
    """Take a step of `plait cluster encrypt`. No setting of the cluster switches a host's encryption off."""
    step = options.read(files).get("encryption"), wanted
    if step in ((starting.OFF, starting.MIGRATE), (starting.MIGRATE, starting.WIREGUARD)):
        await carry_out([starting.install_wireguard()], print, is_dry=False)
        options.change(files, {"encryption": wanted})
        services.restart_running(services.AGENT)


async def _renew_manager(files: Files, signing: bytes, now: float, *, is_new: bool) -> None:
    if not certificates.is_key_of(files.authority.key.read_bytes(), signing):
        await _fetch_key(files, signing)
    server = files.server.read()
    is_due = certificates.needs_renewal(server.certificate, signing, now) or not starting.names_sources(files)
    if is_due and certificates.is_key_of(files.authority.key.read_bytes(), signing):
        # etcd reads the certificate and the key separately for each connection. So its key changes only with
        # the CA, when etcd restarts anyway.
        kept = server.key if certificates.is_signed_by(server.certificate, signing) else None
        own = certificates.addresses(server.certificate)[0]
        starting.issue_for_manager(files, str(options.read(files)["host"]), own, server_key=kept)
    if files.etcd_authorities.read_text() != files.authorities.read_text() or etcd.admits_any_peer(files):
        await _restart_etcd(files)
    if is_due or is_new:
        services.restart_running(services.MANAGER)


async def _fetch_key(files: Files, signing: bytes) -> None:
    """Fetch the signing CA's key from the manager that has it. After a failure, the next run retries."""
    for manager in options.managers(files):
        try:
            told = await join_protocol.ask(
                manager,
                JOIN_PORT,
                AskForAuthority(),
                Authority,
                trusted=files.authorities.read_text(),
                member=files.host,
            )
        except NotAdmitted:
            continue
        if certificates.is_key_of(told.key.encode(), signing):
            write(files.authority.key, told.key.encode(), mode=0o600)
            return


async def _restart_etcd(files: Files) -> None:
    """Restart this manager's etcd to reload its files. If another is restarting, the next run does it."""
    async with etcd.store(files) as store, etcd.administration(files, etcd.LOCAL) as admin:
        lease = await store.grant(_RESTARTS_WITHIN_S)
        turn = keys.ETCD_RESTART
        if isinstance(await store.commit([KeyAt(turn, ABSENT)], [Put(turn, b"", lease)]), Conflict):
            return
        etcd.give_keys(files)
        etcd.limit_peers(files)
        services.restart(services.ETCD)
        await etcd.until_ready(admin)
        await store.revoke(lease)
