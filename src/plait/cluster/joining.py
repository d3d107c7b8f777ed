"""`plait cluster join` on the joining host.

The host's files are written last, so an interrupted join leaves nothing behind and is repeated in full.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from plait.cluster import certificates, etcd, join_protocol, options
from plait.cluster.certificates import Identity
from plait.cluster.files import Files, write
from plait.cluster.join_protocol import (
    JOIN_PORT,
    A,
    Admitted,
    AskAuthorities,
    AskToJoin,
    AskToRevive,
    Authorities,
    NotAdmitted,
    Question,
)
from plait.cluster.tokens import Token


async def join(files: Files, token: Token, host: str) -> Admitted:
    """Have a manager admit this host, and write the host's certificate and key.

    Raises NotAdmitted, or OSError if the files can't be written; then no file is left.
    """
    files.check_room()
    key = certificates.new_key()
    admitted = await ask_to_join(token, host, key)
    try:
        write(files.authorities, admitted.authorities.encode())
        files.host.write(Identity(admitted.certificate.encode(), key))
        files.note_recovery(admitted.recovery)
    except OSError:
        files.remove()
        raise
    return admitted


async def ask_to_join(token: Token, host: str, key: bytes, *, returns: bool = False) -> Admitted:
    """Have the token's manager admit a host with this key. Raises NotAdmitted."""
    trusted = await join_protocol.authority(token)
    question = AskToJoin(
        secret=token.secret,
        host=host,
        request=certificates.request(key).decode(),
        is_limited=True,
        lack_of_room=etcd.lack_of_room(),
        takes_mesh=True,
        returns=returns,
    )
    return await join_protocol.ask(token.address, token.port, question, Admitted, trusted=trusted)


def is_of(files: Files, token: Token) -> bool:
    """Whether this host trusts the CA that a token names."""
    return token.authority in trusted_by(files)


def trusted_by(files: Files) -> tuple[str, ...]:
    """Return the fingerprints of the CAs that this host trusts, or on a manager those that etcd trusts."""
    known = files.etcd_authorities if files.etcd_authorities.exists() else files.authorities
    return tuple(certificates.fingerprint(each.encode()) for each in certificates.each_of(known.read_text()))


async def ask_any(files: Files, question: Question, kind: type[A]) -> A:
    """Try the managers in turn, until one answers or refuses."""
    trusted = files.authorities.read_text()
    member = None if isinstance(question, AskToRevive) else files.host
    reasons = []
    for manager in options.managers(files):
        try:
            return await join_protocol.ask(manager, JOIN_PORT, question, kind, trusted=trusted, member=member)
        except join_protocol.NoAnswer as error:
            reasons.append(str(error))
    if reasons:
        raise join_protocol.NoAnswer("; ".join(reasons))
    raise NotAdmitted("this host is not a member of a cluster: run 'plait cluster join TOKEN'")


async def greet_managers(files: Files, others: Iterable[str] = ()) -> dict[str, Authorities]:
    """Return the answers of all known managers and of `others` by address, which need no store.

    A manager sends its certificate, so that they open their peer port to its source address.
    """
    trusted, answers = files.authorities.read_text(), {}
    own = files.server if files.server.certificate.exists() else None

    async def greet(address: str) -> None:
        with suppress(NotAdmitted, TimeoutError):
            async with asyncio.timeout(join_protocol.GREETS_WITHIN_S):
                answers[address] = await join_protocol.ask(
                    address, JOIN_PORT, AskAuthorities(), Authorities, trusted=trusted, member=own
                )

    await asyncio.gather(*map(greet, {*options.managers(files), *others}))
    return answers
