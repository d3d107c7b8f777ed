"""A host that a manager admits.

Its files are written last, so a join that was interrupted has left nothing, and is repeated as a whole.
"""

from plait.cluster import certificates, conversation, etcd, options
from plait.cluster.certificates import Identity
from plait.cluster.conversation import (
    JOIN_PORT,
    A,
    Admitted,
    AskToJoin,
    NotAdmitted,
    Question,
)
from plait.cluster.files import Files, write
from plait.cluster.tokens import Token


async def join(files: Files, token: Token, host: str) -> Admitted:
    """Become a member, as far as the cluster is concerned, and write this host's identity.

    Raises NotAdmitted, and OSError if it can't be written; then nothing is left.
    """
    files.check_room()
    trusted = await conversation.authority(token)
    key = certificates.new_key()
    request = certificates.request(key).decode()
    question = AskToJoin(
        secret=token.secret,
        host=host,
        request=request,
        is_limited=True,
        lack_of_room=etcd.lack_of_room(),
        takes_mesh=True,
    )
    admitted = await conversation.ask(token.address, token.port, question, Admitted, trusted=trusted)
    try:
        write(files.authorities, admitted.authorities.encode())
        files.host.write(Identity(admitted.certificate.encode(), key))
    except OSError:
        files.remove()
        raise
    return admitted


def is_of(files: Files, token: Token) -> bool:
    """Whether this host trusts the authority that a token names."""
    return token.authority in trusted_by(files)


def trusted_by(files: Files) -> tuple[str, ...]:
    """Return the fingerprints of the authorities that this host trusts, on a manager those that etcd does."""
    known = files.etcd_authorities if files.etcd_authorities.exists() else files.authorities
    return tuple(certificates.fingerprint(each.encode()) for each in certificates.each_of(known.read_text()))


async def ask_any(files: Files, question: Question, kind: type[A]) -> A:
    """Ask one manager after the other, until one answers or refuses."""
    trusted = files.authorities.read_text()
    reasons = []
    for manager in options.managers(files):
        try:
            return await conversation.ask(
                manager, JOIN_PORT, question, kind, trusted=trusted, member=files.host
            )
        except conversation.NoAnswer as error:
            reasons.append(str(error))
    raise NotAdmitted("; ".join(reasons) or "this host is no member: 'plait cluster join TOKEN'")
