"""`plait cluster join` on the joining host.

The host's files are written last, so an interrupted join leaves nothing behind and is repeated in full.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from plait.cluster import options
from plait.cluster.admission import join_protocol, reaching
from plait.cluster.admission.join_protocol import (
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
from plait.cluster.admission.tokens import Token
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, write
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import Identity
from plait.model.underlay.mesh import endpoint


async def locate(token: Token) -> Token:
    """Return the token with the best address at which its cluster answers, or else the likeliest."""

    async def answers(address: str) -> bool:
        with suppress(NotAdmitted, ValueError):
            answer = await join_protocol.ask_unverified(address, token.port)
            return token.authority in certificates.fingerprints(answer.certificates)
        return False

    if not token.others:
        return token
    routed = reaching.candidates(token.addresses)
    likeliest = next((address for address in token.addresses if address in routed), token.address)
    return replace(token, address=await reaching.best(token.addresses, answers) or likeliest, others=())


async def find_store(files: Files, token: Token, admitted: Admitted) -> list[str]:
    """Return one etcd endpoint of each manager for a host that has just joined. Raises NotAdmitted."""
    managers = admitted.endpoints
    known = [endpoint(at)[0] for manager in managers for at in manager]
    if token.address not in known and not any(
        [await reaching.answering(files, manager) for manager in managers]
    ):
        raise NotAdmitted(
            f"the store does not answer at {', '.join(known)}: run 'plait cluster set-address "
            f"{token.address}' on the manager, then repeat this command"
        )
    options.note_managers(files, managers)
    return await reaching.choose(files, managers)


def manager_addresses(files: Files) -> list[str]:
    """Return the managers' addresses that may work from here, those in use first."""
    others = (at for manager in options.manager_addresses(files) for at in reaching.candidates(manager))
    return list(dict.fromkeys((*files.read().managers, *others)))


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
        forwards=True,
        reads_by_manager=True,
    )
    return await join_protocol.ask(token.address, token.port, question, Admitted, trusted=trusted)


def is_of(files: Files, token: Token) -> bool:
    """Whether this host trusts the CA that a token names."""
    return token.authority in trusted_by(files)


def trusted_by(files: Files) -> tuple[str, ...]:
    """Return the fingerprints of the CAs that this host trusts, or on a manager those that etcd trusts."""
    known = files.etcd_authorities if files.etcd_authorities.exists() else files.authorities
    return certificates.fingerprints(known.read_text())


async def ask_manager(files: Files, address: str, question: Question, kind: type[A]) -> A:
    """Send this member's request to one manager. Raises NotAdmitted, OSError."""
    trusted = files.authorities.read_text()
    member = None if isinstance(question, AskToRevive) else files.host
    return await join_protocol.ask(address, JOIN_PORT, question, kind, trusted=trusted, member=member)


async def unproven_authorities(address: str) -> str:
    """Return the CA certificates of a manager that is not authenticated. Raises NotAdmitted."""
    return (await join_protocol.ask_unverified(address, JOIN_PORT)).certificates


async def ask_any(files: Files, question: Question, kind: type[A]) -> A:
    """Try the managers in turn, until one answers or refuses."""
    reasons = []
    for manager in manager_addresses(files):
        try:
            return await ask_manager(files, manager, question, kind)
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
    identity = files.server if files.server.certificate.exists() else None

    async def greet(address: str) -> None:
        with suppress(NotAdmitted, TimeoutError):
            async with asyncio.timeout(join_protocol.GREETS_WITHIN_S):
                answers[address] = await join_protocol.ask(
                    address, JOIN_PORT, AskAuthorities(), Authorities, trusted=trusted, member=identity
                )

    await asyncio.gather(*map(greet, {*manager_addresses(files), *others}))
    return answers
