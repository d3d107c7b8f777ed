"""The protocol between a host and a manager: one request and one response, each a line of JSON over TLS.

A joining host sends two requests. The first fetches the CA certificates from a manager that the host can't
authenticate yet, and the host trusts only the CA that its token names. The second sends the token's secret
over a connection that is verified against this CA. A member authenticates with its certificate instead.
"""

import asyncio
import errno
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Any, Literal, Self, TypeVar

import msgspec

from plait.cluster.admission.tokens import Token
from plait.cluster.files import Paths
from plait.cluster.pki import certificates
from plait.cluster.recovery.history import History
from plait.model import checks
from plait.model.cluster.membership import Recovery
from plait.model.messages import socket_text
from plait.model.spelling import rounded_time_text
from plait.runtime.input_file import load_key_pair
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision, Snapshot, WrittenSince

JOIN_PORT = 7950
"""The TCP port on which managers listen."""
MAX_BYTES = 1 << 16
"""The maximum size of a request or a response."""
MAX_MEMBER_BYTES = 1 << 20
"""The maximum size of a member's request, which may be a commit."""
_COMPARES = (KeyAt, WrittenSince, PrefixUnchanged)
_MAX_RECORDS_BYTES = 64 << 20
WITHIN_S = 10.0
GREETS_WITHIN_S = 5.0
CLOCKS_AGREE_S = certificates.TOLERANCE_S


class Question(msgspec.Struct, frozen=True, tag_field="ask", forbid_unknown_fields=False):
    """A host's request. Newer versions may add fields."""


class Greeting(msgspec.Struct, frozen=True):
    """A manager's name and the JSON of its term, for a host that may be another term's (`rivals.py`)."""

    host: str
    term: bytes
    sent_at: Annotated[int, msgspec.Meta(ge=0, lt=1 << 36)]
    signature: bytes = b""

    def __post_init__(self) -> None:
        checks.name(self.host, "host")


class AskAuthorities(Question, frozen=True, tag="authorities"):
    """A request for the cluster's CA certificates and the manager's time."""

    greeting: Greeting | None = None


class AskForHistory(Question, frozen=True, tag="history"):
    """A request for the names and digests of the store's policy, with the secret of a valid token."""

    secret: str


class AskToJoin(Question, frozen=True, tag="join"):
    """A request to become a member. `request` is the host's CSR. For `is_limited`, see `Admission`.

    `lack_of_room` is the reason why the host can't be a manager; only the cluster knows whether its token
    makes it one. `takes_mesh` is true if its version of Plait takes the mesh's options from the response.
    A host that `returns` has flows from the cluster's former store, and accepts the present one.
    One that `forwards` can send its commits to a manager. For `reads_by_manager`, see `Admission`.
    """

    secret: str
    host: str
    request: str
    is_limited: bool = False
    lack_of_room: str = ""
    takes_mesh: bool = False
    returns: bool = False
    forwards: bool = False
    reads_by_manager: bool = False


class AskToRenew(Question, frozen=True, tag="renew"):
    """A request for a new certificate, from a member that authenticates with its old one.

    Without a CSR in `request`, the member asks only for the rest of the response. `trusts` has the
    fingerprints of the CAs that the member trusts. For `is_limited`, see `Admission`. A member that
    `returns` comes from another term: it accepts this store, and has no etcd of it.
    """

    request: str = ""
    trusts: tuple[str, ...] = ()
    is_limited: bool = False
    returns: bool = False


class AskToRevive(Question, frozen=True, tag="revive"):
    """A request for a certificate, from a member whose own is not valid now, and so can't authenticate it.

    `request` is a CSR for the member's present key. A replay yields a certificate that is useless without it.
    """

    host: str
    request: str


class AskToDelete(Question, frozen=True, tag="delete"):
    """A request to delete the member itself or an idle host, whose records the member may not write."""

    host: str


class AskForAuthority(Question, frozen=True, tag="authority"):
    """A member's request for the CA's key, in order to become a manager.

    A host that is already a manager needs no secret.
    """

    secret: str = ""


class AskToCommit(Question, frozen=True, tag="commit"):
    """A confined host's commit. A compare is its kind's place in `_COMPARES`, a key and a revision.

    `changes`: values by key, and None for a removal. They have no lease.
    """

    conditions: tuple[tuple[Literal[0, 1, 2], str, Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]], ...] = ()
    changes: dict[str, bytes | None] = msgspec.field(default_factory=dict)

    @classmethod
    def of(cls, compares: Sequence[Compare], changes: dict[str, bytes | None]) -> Self:
        conditions: Any = ((_COMPARES.index(type(c)), *msgspec.structs.astuple(c)) for c in compares)
        return cls(tuple(conditions), changes)

    @property
    def compares(self) -> list[Compare]:
        return [_COMPARES[kind](key, Revision(revision)) for kind, key, revision in self.conditions]


class AskToRead(Question, frozen=True, tag="read"):
    """A confined host's request for `prefixes`, or without any for `keys`, which etcd has refused."""

    prefixes: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()


class Records(msgspec.Struct, frozen=True):
    """The `snapshots`, or a problem with its remedy. With neither, the host is not confined."""

    snapshots: list[Snapshot] | None = None
    refusal: tuple[str, str] | None = None


class CommitOutcome(msgspec.Struct, frozen=True):
    """The commit's `revision`, the places of the compares that have `failed`, or a problem with its remedy.

    With none of them, the host is not a confined member.
    """

    revision: Revision | None = None
    failed: tuple[int, ...] = ()
    refusal: tuple[str, str] | None = None


class Authorities(msgspec.Struct, frozen=True):
    """The certificates of all CAs that the cluster trusts, and the manager's time in seconds since 1970."""

    certificates: str
    now: float
    recovery: Recovery = Recovery()
    host: str = ""


class Admitted(msgspec.Struct, frozen=True):
    """The settings that a member needs. `endpoints` are those of each manager's etcd, as `address:port`.

    `managers` has one of each, because version 0.5.0 requires that field.
    `may_manage` is true if the host's token is a manager token. For the mesh's options, see
    `ClusterSettings`. `user`: see `Admission`; "" from version 0.5.0.
    """

    certificate: str
    authorities: str
    managers: list[str]
    encryption: str
    endpoints: list[list[str]]
    may_manage: bool = False
    mesh_port: int | None = None
    mesh_network: str | None = None
    recovery: Recovery = Recovery()
    path_mtu_bytes: int | None = None
    user: str = ""


class Authority(msgspec.Struct, frozen=True):
    """The private key of the first CA, in PEM."""

    key: str


class Deleted(msgspec.Struct, frozen=True):
    """The host is no longer a member."""

    host: str


class Refused(msgspec.Struct, frozen=True):
    """The reason for a refusal and the remedy, in one line."""

    refused: str


class NotAdmitted(Exception):
    """A manager has refused, or none has answered. The message is one line and includes the remedy."""


class NoAnswer(NotAdmitted):
    """This manager did not answer, but another one may."""


A = TypeVar("A", Authorities, Admitted, Authority, CommitOutcome, Deleted, History, Records)


async def ask_unverified(address: str, port: int, greeting: Greeting | None = None) -> Authorities:
    """Return the answer of a manager that is not authenticated. Raises NotAdmitted."""
    unproven = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unproven.check_hostname, unproven.verify_mode = False, ssl.CERT_NONE
    return await _exchange(address, port, unproven, AskAuthorities(greeting), Authorities)


async def authority(token: Token) -> str:
    """Return the PEM certificate of the CA that a token names. Raises NotAdmitted."""
    response = await ask_unverified(token.address, token.port)
    # An impostor could add other CAs, so they are trusted only after this CA has authenticated the manager.
    try:
        told_of = {
            certificates.fingerprint(certificate.encode()): certificate
            for certificate in certificates.split_bundle(response.certificates)
        }
    except ValueError:
        told_of = {}
    if token.authority not in told_of:
        raise NotAdmitted(
            f"{token.address}:{token.port} does not belong to this token's cluster, so the secret was not "
            "sent: create a new token on a manager"
        )
    ahead_s = time.time() - response.now
    if abs(ahead_s) > CLOCKS_AGREE_S:
        side = "ahead of" if ahead_s > 0 else "behind"
        raise NotAdmitted(
            f"this host's clock is {rounded_time_text(abs(ahead_s))} {side} "
            "the manager's: set it, for example with 'timedatectl set-ntp true'"
        )
    return told_of[token.authority]


async def ask(
    address: str, port: int, question: Question, kind: type[A], *, trusted: str, member: Paths | None = None
) -> A:
    """Send a request to a manager that is verified against the `trusted` CAs.

    `member` is the client's certificate. Raises NotAdmitted.
    """
    context = ssl.create_default_context(cadata=trusted)
    # Hosts' certificates are not valid for servers, and a manager may be reached at an address that it does
    # not know.
    context.check_hostname = False
    if member is not None:
        load_key_pair(context, member.certificate, member.key)
    return await _exchange(address, port, context, question, kind)


async def _exchange(address: str, port: int, context: ssl.SSLContext, question: Question, kind: type[A]) -> A:
    at = socket_text(address, port)
    writer, limit = None, _MAX_RECORDS_BYTES if kind in (History, Records) else MAX_BYTES
    try:
        async with asyncio.timeout(WITHIN_S):
            reader, writer = await asyncio.open_connection(address, port, ssl=context, limit=limit)
            writer.write(msgspec.json.encode(question) + b"\n")
            answer = await reader.readline()
        return _decode_response(answer, kind, at)
    except TimeoutError:
        raise NoAnswer(f"no manager answers at {at}: allow TCP port {port} in the firewall") from None
    except ssl.SSLCertVerificationError as error:
        remedy = "check this host's clock, then run 'plait doctor certificates' here and on that manager"
        raise NoAnswer(
            f"the manager at {at} has no valid certificate ({error.verify_message}): {remedy}"
        ) from None
    except ssl.SSLError as error:
        raise NoAnswer(f"no manager answers at {at}: {error.reason}") from None
    except (OSError, ValueError) as error:
        if isinstance(error, OSError) and error.errno == errno.ENETUNREACH:
            raise NoAnswer(
                f"this host has no route to the manager at {at}: both need an address of one IP version, "
                "which 'plait cluster set-address' adds to a manager"
            ) from None
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise NoAnswer(
            f"no manager answers at {at}: {reason}: is 'plait-manager' running there, and is TCP port "
            f"{port} open?"
        ) from None
    finally:
        if writer is not None:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()


def _decode_response(line: bytes, kind: type[A], at: str) -> A:
    if not line:
        raise NoAnswer(
            f"the manager at {at} closed the connection: it is restarting, or this host's certificate is "
            "not valid"
        )
    with suppress(msgspec.DecodeError):
        raise NotAdmitted(msgspec.json.decode(line, type=Refused).refused)
    try:
        return msgspec.json.decode(line, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise NotAdmitted(f"the server at {at} is not a Plait manager") from None
