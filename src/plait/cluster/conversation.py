"""How a host speaks with a manager: one question and one answer, each a line of JSON, by TLS.

A host that joins asks twice. First for the authorities, from a manager that it can't know yet: it believes
the one that its token names. Then, by a connection that this authority vouches for, it says its secret. A
member proves itself by its certificate instead.
"""

import asyncio
import ssl
import time
from contextlib import suppress
from typing import TypeVar

import msgspec

from plait.cluster import certificates
from plait.cluster.files import Paths
from plait.cluster.tokens import Token
from plait.input_file import load_key_pair
from plait.model.mesh import endpoint_text

JOIN_PORT = 7950
"""The TCP port at which managers answer."""
MAX_BYTES = 1 << 16
"""The limit of a question, and of an answer."""
WITHIN_S = 10.0
CLOCKS_AGREE_S = certificates.TOLERANCE_S


class Question(msgspec.Struct, frozen=True, tag_field="ask", forbid_unknown_fields=False):
    """A question that a host may ask; newer versions may add fields."""


class AskAuthorities(Question, frozen=True, tag="authorities"):
    """Whom does the cluster trust, and what time is it there?"""


class AskToJoin(Question, frozen=True, tag="join"):
    """May this host become a member? `request`: for its certificate. `is_limited`: see `Admission`.

    `lack_of_room`: why it can't be a manager; only the cluster knows whether its token makes it one.
    `takes_mesh`: its version of Plait takes the mesh's options from the answer.
    """

    secret: str
    host: str
    request: str
    is_limited: bool = False
    lack_of_room: str = ""
    takes_mesh: bool = False


class AskToRenew(Question, frozen=True, tag="renew"):
    """A new certificate for a member, which has proven itself by the old one.

    Without a `request` it asks for the rest of the answer alone. `trusts`: fingerprints of the authorities
    that the member has heard of. `is_limited`: see `Admission`.
    """

    request: str = ""
    trusts: tuple[str, ...] = ()
    is_limited: bool = False


class AskToDelete(Question, frozen=True, tag="delete"):
    """Delete a host for a member, which may not write its records: the member itself, or an idle host."""

    host: str


class AskForAuthority(Question, frozen=True, tag="authority"):
    """May this member become a manager? Then it gets the authority's key.

    One that is a manager needs no secret.
    """

    secret: str = ""


class Authorities(msgspec.Struct, frozen=True):
    """The certificates of all that the cluster trusts, and its time in seconds since 1970."""

    certificates: str
    now: float


class Admitted(msgspec.Struct, frozen=True):
    """All that a member has to know. `managers`: where etcd answers, as `address:port`.

    `may_manage`: its token is one for managers. `mesh_port`, `mesh_network`: see `ClusterSettings`.
    """

    certificate: str
    authorities: str
    managers: list[str]
    encryption: str
    may_manage: bool = False
    mesh_port: int | None = None
    mesh_network: str | None = None


class Authority(msgspec.Struct, frozen=True):
    """The key of the first authority, PEM."""

    key: str


class Deleted(msgspec.Struct, frozen=True):
    """The host is no member any more."""

    host: str


class Refused(msgspec.Struct, frozen=True):
    """Why not, and what to do: one line."""

    refused: str


class NotAdmitted(Exception):
    """A manager refuses, or none answers; the message is one line with the way out."""


class NoAnswer(NotAdmitted):
    """Another manager may answer."""


A = TypeVar("A", Authorities, Admitted, Authority, Deleted)


async def authority(token: Token) -> str:
    """Return the certificate of the authority that a token names, PEM. Raises NotAdmitted."""
    unproven = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unproven.check_hostname, unproven.verify_mode = False, ssl.CERT_NONE
    told = await _ask(token.address, token.port, unproven, AskAuthorities(), Authorities)
    # An impostor could add others: the rest is believed when this one has vouched for the manager.
    try:
        told_of = {
            certificates.fingerprint(each.encode()): each for each in certificates.each_of(told.certificates)
        }
    except ValueError:
        told_of = {}
    if token.authority not in told_of:
        raise NotAdmitted(
            f"{token.address}:{token.port} is not of the cluster that this token is for, and got no secret: "
            "ask for a new token on a manager"
        )
    ahead_s = time.time() - told.now
    if abs(ahead_s) > CLOCKS_AGREE_S:
        raise NotAdmitted(
            f"this host's clock is {_span(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'} the "
            "manager's: set it, such as by 'timedatectl set-ntp true'"
        )
    return told_of[token.authority]


async def ask(
    address: str, port: int, question: Question, kind: type[A], *, trusted: str, member: Paths | None = None
) -> A:
    """Ask a manager that `trusted` authorities vouch for; `member` proves who asks. Raises NotAdmitted."""
    context = ssl.create_default_context(cadata=trusted)
    # Hosts' certificates are no good for servers. Managers may be behind addresses that they don't know.
    context.check_hostname = False
    if member is not None:
        load_key_pair(context, member.certificate, member.key)
    return await _ask(address, port, context, question, kind)


async def _ask(address: str, port: int, context: ssl.SSLContext, question: Question, kind: type[A]) -> A:
    at = endpoint_text(address, port)
    writer = None
    try:
        async with asyncio.timeout(WITHIN_S):
            reader, writer = await asyncio.open_connection(address, port, ssl=context, limit=MAX_BYTES)
            writer.write(msgspec.json.encode(question) + b"\n")
            answer = await reader.readline()
        return _answer(answer, kind, at)
    except TimeoutError:
        raise NoAnswer(f"no manager answers at {at}: let TCP {port} pass to it") from None
    except ssl.SSLCertVerificationError as error:
        raise NotAdmitted(f"the manager at {at} has no valid certificate: {error.verify_message}") from None
    except ssl.SSLError as error:
        raise NoAnswer(f"no manager answers at {at}: {error.reason}") from None
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise NoAnswer(
            f"no manager answers at {at}: {reason}: is 'plait-manager' running there, and TCP {port} open?"
        ) from None
    finally:
        if writer is not None:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()


def _answer(line: bytes, kind: type[A], at: str) -> A:
    if not line:
        raise NoAnswer(f"the manager at {at} hung up: it restarts, or this host's certificate is not valid")
    with suppress(msgspec.DecodeError):
        raise NotAdmitted(msgspec.json.decode(line, type=Refused).refused)
    try:
        return msgspec.json.decode(line, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise NotAdmitted(f"what answers at {at} is no manager of Plait's") from None


def _span(seconds: float) -> str:
    """Return a span for people: 3 hours, 2 days."""
    for unit, length in (("day", 86400.0), ("hour", 3600.0), ("minute", 60.0)):
        if seconds >= length:
            count = round(seconds / length)
            return f"{count} {unit}{'s' if count > 1 else ''}"
    return f"{seconds:.0f} seconds"
