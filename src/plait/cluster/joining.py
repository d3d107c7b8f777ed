"""`plait cluster join` on the joining host.

The host's files are written last, so an interrupted join leaves nothing behind and is repeated in full.
"""

from plait.cluster import certificates, etcd, join_protocol, options
from plait.cluster.certificates import Identity
from plait.cluster.files import Files, write
from plait.cluster.join_protocol import JOIN_PORT, A, Admitted, AskToJoin, AskToRevive, NotAdmitted, Question
from plait.cluster.tokens import Token


async def join(files: Files, token: Token, host: str) -> Admitted:
    """Have a manager admit this host, and write the host's certificate and key.

    Raises NotAdmitted, or OSError if the files can't be written; then no file is left.
    """
    files.check_room()
    trusted = await join_protocol.authority(token)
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
    admitted = await join_protocol.ask(token.address, token.port, question, Admitted, trusted=trusted)
    try:
        write(files.authorities, admitted.authorities.encode())
        files.host.write(Identity(admitted.certificate.encode(), key))
    except OSError:
        files.remove()
        raise
    return admitted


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
    raise NotAdmitted(
        "; ".join(reasons) or ("this host is not a member of a cluster: run 'plait cluster join TOKEN'")
    )
