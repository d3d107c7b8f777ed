"""Admission to the cluster: join tokens and the hosts that they have admitted, as recorded in the store.

Rule 1: a name belongs to the first host that joins with it, until `plait host delete`.
Rule 2: a host whose join was interrupted may repeat it, with the same token and from the same address.
Rule 3: a member may join again with its key, or after a reinstallation from the address of its dead host.
Rule 4: no token releases a confined member, or changes its grants.
Rule 5: a host that joins with a new key gets a new user, so no former certificate of its name is valid again.
"""

import secrets
from collections.abc import Mapping

import msgspec

from plait.cluster.admission import tokens
from plait.cluster.admission.credentials import Credential, NotPermitted, another_key
from plait.cluster.admission.join_protocol import AskToJoin, AskToRenew, AskToRevive
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import admission_writes
from plait.cluster.etcd.manager_versions import older_managers
from plait.cluster.pki import certificates
from plait.intent.cluster.hosts import Hosts
from plait.intent.cluster.mesh import leave_mesh
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import InUse, NotFound, Taken
from plait.intent.label_objects import end_all_unused
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.cluster.grants import Grant
from plait.model.cluster.membership import KEY_TAG_DIGITS, Admission, ClusterSettings, StoredJoinToken
from plait.model.codec import decode, encode
from plait.store import keys
from plait.store.api import Delete, Item, KeyAt, Put, Store, Write
from plait.store.reads import as_read, readable

LONGEST_NAME = 64 - len(certificates.MANAGER)
"""A certificate's common name has 64 characters at most (RFC 5280, appendix A.1)."""


def check_name(host: str) -> None:
    """Raise Invalid if `host` is too long for a certificate's common name."""
    checks.name(host, "host")
    if len(host) > LONGEST_NAME:
        raise Invalid(
            f"host {host!r} has more than {LONGEST_NAME} characters, too many for a certificate",
            "choose another name with --name",
        )


async def settings(store: Store) -> ClusterSettings:
    """Return the cluster's settings. Raises NotFound before `plait cluster init` has written them."""
    item = (await store.get([keys.SETTINGS])).items.get(keys.SETTINGS)
    if item is None:
        raise NotFound("this store has no cluster yet", "create one with 'plait cluster init'")
    return decode(ClusterSettings, item.value)


async def permit(
    store: Store,
    *,
    expires_at: float,
    uses: int | None,
    for_managers: bool,
    confined: str = "",
    grants: tuple[Grant, ...] = (),
) -> str:
    """Record a new join token, and return its secret. `confined`: its only host, which gets `grants`."""
    secret = certificates.base32(secrets.token_bytes(16))
    written = StoredJoinToken(
        expires_at=expires_at,
        uses=uses,
        for_managers=for_managers,
        host=confined,
        grants=grants if confined else None,
    )
    await store.commit([], [Put(keys.permit(tokens.digest(secret)), encode(written))])
    return secret


async def withdraw(store: Store) -> int:
    """Revoke all join tokens, and return their number."""
    permits = (await store.snapshot(keys.PERMITS)).items
    await store.commit([], [Delete(key) for key in permits])
    return len(permits)


async def admit(
    store: Store, asked: AskToJoin, address: str, *, signed_by: str, now: float
) -> tuple[Admission, StoredJoinToken]:
    """Admit a host, and return its record and its token's. Raises NotPermitted, Taken, Invalid."""
    check_name(asked.host)
    if not (asked.is_limited and asked.takes_mesh):
        raise NotPermitted(
            f"host {asked.host!r} runs an older version of Plait than this manager", "upgrade it first"
        )
    digest = tokens.digest(asked.secret)
    key = certificates.key_of(asked.request.encode())
    # An older manager would not renew the certificate of such a user, and reads for no confined host.
    is_upgraded = not await older_managers(store)
    key_tag = key[:KEY_TAG_DIGITS] if is_upgraded else ""
    admission = Admission(
        host=asked.host,
        public_key=key,
        permit=digest,
        address=address,
        expires_at=now + certificates.LASTS_S,
        signed_by=signed_by,
        is_limited=True,
    )
    token_key, admission_key, health = keys.permit(digest), keys.admitted(asked.host), keys.health(asked.host)

    async def make(failed: Failed) -> Plan[tuple[Admission, StoredJoinToken]]:
        items = (await store.get([token_key, admission_key, health, keys.inventory(asked.host)])).items
        known = decode(Admission, items[admission_key].value) if admission_key in items else None
        came_before = known is not None and (known.permit, known.address) == (digest, address)
        is_repeated = came_before and health not in items
        if known is not None and not is_repeated and not _is_same_host(known, admission, items):
            demotion = f"plait cluster demote {asked.host}; " if known.is_manager else ""
            raise Taken(
                f"the cluster already has a host {asked.host!r}",
                "choose another name with --name, or if that host is gone, run this on a manager: "
                f"'{demotion}plait host delete {asked.host} --force'",
            )
        permit = _valid_token(items.get(token_key), now)
        if permit.for_managers and asked.lack_of_room:
            raise NotPermitted(
                asked.lack_of_room, "free some disk space, or join with a token that is not for managers"
            )
        member = msgspec.structs.replace(
            admission,
            mesh_pin=known.mesh_pin if known else (),
            grants=known.grants if known and known.is_confined else permit.grants,
            is_read_only=known is not None and known.is_read_only,
            key_tag=known.key_tag if known and key in (known.public_key, known.proven_key) else key_tag,
        )
        if member.is_confined and (
            (known and known.reads_by_manager) or (is_upgraded and asked.reads_by_manager)
        ):
            member = msgspec.structs.replace(member, reads_by_manager=True)
        _check_confinement(member, permit, asked)
        writes = [
            *await admission_writes(reading := Reading(store), member),
            *(() if is_repeated else _count_use(token_key, permit)),
        ]
        compares = (as_read(items, token_key), as_read(items, admission_key))
        return Plan((member, permit), (*compares, *reading.compares.values()), tuple(writes))

    return await carry_out(store, make, f"host {asked.host!r}")


def _check_confinement(member: Admission, permit: StoredJoinToken, asked: AskToJoin) -> None:
    if permit.host not in ("", member.host):
        raise NotPermitted(f"this token admits only host {permit.host!r}", f"add --name {permit.host}")
    if member.is_confined and not asked.forwards:
        raise NotPermitted(f"the version of Plait on {member.host!r} can't run confined", "upgrade it first")


def _refuse_confined(member: Admission) -> None:
    if member.is_confined:
        remedy = f"run 'plait host confine {member.host} --undo' on a manager first"
        raise NotPermitted(f"host {member.host!r} is confined", remedy)


def _is_same_host(known: Admission, new: Admission, items: Mapping[str, Item]) -> bool:
    has_ended = keys.inventory(known.host) in items and keys.health(known.host) not in items
    has_key = new.public_key in (known.public_key, known.proven_key)
    return not known.is_manager and (has_key or (has_ended and new.address == known.address))


async def promote(store: Store, host: str, secret: str, now: float) -> None:
    """Record that a member becomes a manager. Raises NotPermitted."""
    token_key, admission_key = keys.permit(tokens.digest(secret)), keys.admitted(host)

    async def make(failed: Failed) -> Plan[None]:
        items = (await store.get([token_key, admission_key])).items
        before = _admission_of(items, host)
        if before.is_manager:
            return Plan(None, (), ())
        _refuse_confined(before)
        permit = _valid_token(items.get(token_key), now)
        if not permit.for_managers:
            remedy = "create a manager token with 'plait cluster token --manager'"
            raise NotPermitted("this token is not a manager token", remedy)
        after = msgspec.structs.replace(before, is_manager=True)
        # A host that joined with this token has already been counted as one use.
        used = () if keys.permit(before.permit) == token_key else _count_use(token_key, permit)
        compares = tuple(KeyAt(key, items[key].revision) for key in (token_key, admission_key))
        return Plan(None, compares, (Put(admission_key, encode(after)), *used))

    await carry_out(store, make, f"host {host!r}")


async def authenticated(store: Store, client: Credential) -> Admission:
    """Return the member whose certificate a client has. Raises NotPermitted."""
    member = _admission_of((await store.get([keys.admitted(client.host)])).items, client.host)
    client.check(member)
    return member


async def returned(
    store: Store, client: Credential, asked: AskToRenew, address: str, *, signed_by: str, now: float
) -> Admission:
    """Record a member's address and trusted CAs, and its new key if it requests a certificate.

    Raises NotPermitted if the client is not a member.
    """
    key = keys.admitted(client.host)

    async def make(failed: Failed) -> Plan[Admission]:
        items = (await store.get([key])).items
        client.check(before := _admission_of(items, client.host))
        after = msgspec.structs.replace(
            before,
            proven_key=client.key,
            address=address,
            trusts=asked.trusts,
            is_limited=before.is_limited or asked.is_limited,
        )
        if asked.request:
            after = msgspec.structs.replace(
                after,
                public_key=certificates.key_of(asked.request.encode()),
                expires_at=now + certificates.LASTS_S,
                signed_by=signed_by,
            )
        writes = () if after == before else (Put(key, encode(after)),)
        return Plan(after, (KeyAt(key, items[key].revision),), writes)

    return await carry_out(store, make, f"host {client.host!r}")


async def check_token(store: Store, secret: str, now: float) -> None:
    """Raise NotPermitted unless the token would admit a host. This is no use of it."""
    key = keys.permit(tokens.digest(secret))
    if _valid_token((await store.get([key])).items.get(key), now).uses == 0:
        raise _invalid_token()


async def check_key(store: Store, asked: AskToRevive) -> Admission:
    """Return the member whose recorded key has signed the request. Raises NotPermitted, Invalid."""
    check_name(asked.host)
    member = _admission_of((await store.get([keys.admitted(asked.host)])).items, asked.host)
    if certificates.key_of(asked.request.encode()) not in (member.public_key, member.proven_key):
        raise another_key(asked.host)
    return member


async def resigned(store: Store, host: str) -> None:
    """Record that a manager is an ordinary member again, if it is still a member."""
    admission_key = keys.admitted(host)

    async def make(failed: Failed) -> Plan[None]:
        items = (await store.get([admission_key])).items
        if admission_key not in items:
            return Plan(None, (), ())
        after = msgspec.structs.replace(_admission_of(items, host), is_manager=False)
        return Plan(
            None, (KeyAt(admission_key, items[admission_key].revision),), (Put(admission_key, encode(after)),)
        )

    await carry_out(store, make, f"host {host!r}")


async def is_manager(store: Store, host: str) -> bool:
    items = (await store.get([keys.admitted(host)])).items
    return bool(items) and _admission_of(items, host).is_manager


async def managers(store: Store) -> list[Admission]:
    """Return the managers' records, including those whose promotion has not finished."""
    members = (decode(Admission, item.value) for item in (await store.snapshot(keys.ADMITTED)).items.values())
    return [member for member in members if member.is_manager]


async def confined_hosts(store: Store) -> list[str]:
    members = readable(Admission, (await store.snapshot(keys.ADMITTED)).items)
    return [member.host for member in members if member.is_confined]


async def joined_as_manager(store: Store, host: str, secret: str) -> bool:
    """Whether this token admitted the member and is a manager token. Raises NotPermitted."""
    token_key = keys.permit(tokens.digest(secret))
    items = (await store.get([token_key, keys.admitted(host)])).items
    is_same = keys.permit(_admission_of(items, host).permit) == token_key
    return is_same and token_key in items and decode(StoredJoinToken, items[token_key].value).for_managers


async def delete(store: Store, host: str, *, asking: Admission) -> None:
    """Delete a host on behalf of a member, like `Hosts.delete`.

    Raises NotPermitted, NotFound, InUse, Invalid.
    """
    check_name(host)
    if host == asking.host:
        await forget(store, host)
    elif asking.is_confined:
        raise NotPermitted(f"host {asking.host!r} is confined", "run this on a manager")
    elif await is_manager(store, host):
        raise NotPermitted(f"host {host!r} is a manager", f"run 'plait cluster demote {host}' on a manager")
    else:
        await Hosts(store).delete(host)
    await end_all_unused(store)


async def forget(store: Store, host: str) -> None:
    """Remove the records of a leaving host, or only its membership if it still has ports."""
    try:
        await Hosts(store).delete(host)
    except NotFound:
        pass  # An earlier attempt has already deleted it.
    except InUse:
        await leave_mesh(store, host)
        await store.commit([], [Delete(keys.admitted(host))])


def _count_use(key: str, permit: StoredJoinToken) -> tuple[Write, ...]:
    """Return the writes that count one use of a token. Raises NotPermitted if it is used up."""
    if permit.uses is None:
        return ()
    if permit.uses == 0:
        raise _invalid_token()
    return (Put(key, encode(msgspec.structs.replace(permit, uses=permit.uses - 1))),)


def _valid_token(item: Item | None, now: float) -> StoredJoinToken:
    permit = None if item is None else decode(StoredJoinToken, item.value)
    if permit is None or permit.expires_at < now:
        raise _invalid_token()
    return permit


def _admission_of(items: Mapping[str, Item], host: str) -> Admission:
    item = items.get(keys.admitted(host))
    if item is None:
        raise NotPermitted(
            f"host {host!r} is no longer a member of the cluster",
            "join again with 'plait cluster join TOKEN'",
        )
    return decode(Admission, item.value)


def _invalid_token() -> NotPermitted:
    remedy = "create a new one with 'plait cluster token' on a manager"
    return NotPermitted("this token is not valid (wrong, expired, used up or revoked)", remedy)
