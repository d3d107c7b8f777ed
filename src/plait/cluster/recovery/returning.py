"""`plait cluster join` on a member: it follows another manager, with its endpoints and its keys of the mesh.

Rule 1: a manager copies its store before it gives it up, and the other store gets the changes that it lacks.
Rule 2: the file that ends a change is written last, so an interrupted one is repeated.
"""

import asyncio
import time
from contextlib import suppress
from ipaddress import IPv4Network

from plait.cluster import services
from plait.cluster.admission import join_protocol, joining, reaching
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskAuthorities,
    AskForHistory,
    AskToRenew,
    Authorities,
    NoAnswer,
    NotAdmitted,
)
from plait.cluster.admission.tokens import Token
from plait.cluster.confinement.forwarding import for_member
from plait.cluster.etcd import etcd, managing
from plait.cluster.files import Files, write
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import Identity
from plait.cluster.recovery import following, losses, recovery_plan, standby, trust
from plait.cluster.recovery.history import History, history_of
from plait.cluster.recovery.policy import ports_only_in
from plait.cluster.recovery.standby_keeper import Keeper, dated_copy
from plait.cluster.recovery.terms import Term
from plait.cluster.steps import Say
from plait.intent.cluster.docker import docker_networks, write_docker
from plait.intent.cluster.mesh import is_another_machine, join_mesh
from plait.intent.errors import NotGranted, Stale, some
from plait.model.codec import decode
from plait.model.engines.docker import DockerNetwork
from plait.model.underlay.mesh import MeshHost
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import StoreError
from plait.store.open import open_store
from plait.store.reads import read_object

_READS_WITHIN_S = 5.0


async def preview(
    files: Files,
    token: Token,
    copies: standby.Copies,
    say: Say,
    *,
    is_forced: bool,
    trusts: str | None = None,
) -> None:
    """Print the changes of policy that `return_to` would lose."""
    try:
        trusted, theirs = await _term_at(token)
        _check_term(files, token, theirs, is_forced=is_forced)
        _check_consent(files, token, theirs, copies, trusts)
        if theirs.recovery.is_same_as(files.recovery()):
            return
        history = await join_protocol.ask(
            token.address, token.port, AskForHistory(token.secret), History, trusted=trusted
        )
    except NotAdmitted as error:
        say(f"the two stores can't be compared, because {error}")
        return
    if (copy := await _newer_copy(files, copies) or copies.read_current()) is None:
        say("this host has no standby copy: run this on its manager to see the changes that would be lost")
        return
    lost = losses.reports(copy, history, copies.current).values()
    say("\n".join(f"would lose: {losses.summary(problem)}" for problem in lost) or "would lose no policy")
    if ports := ports_only_in(history_of(copy).policy, history.policy):
        say(f"the other store lacks {some('port', ports, shown=10)}: restart or plug them again afterwards")


async def return_to(
    files: Files,
    token: Token,
    copies: standby.Copies,
    say: Say,
    *,
    is_forced: bool = False,
    trusts: str | None = None,
) -> None:
    """Follow the manager that a token names, and have it admit this member again if necessary.

    The caller restarts the agent. Raises NotAdmitted, MachineError, StoreError, OSError.
    """
    try:
        trusted, theirs = await _term_at(token)
    except NoAnswer:
        if joining.is_of(files, token):
            return  # The managers that this host knows may answer.
        raise
    _check_term(files, token, theirs, is_forced=is_forced)
    _check_consent(files, token, theirs, copies, trusts)
    services.stop(services.RENEWAL_RUN)
    here, key = files.read(), files.host.key_or_new()
    changes_term = not theirs.recovery.is_same_as(here.recovery) and not (
        joining.is_of(files, token) and await following.votes_with(files, token.address, theirs.recovery)
    )
    if changes_term and (copy := await _newer_copy(files, copies)):
        copies.write(standby.encode(copy), copy.origin.made_at)
    networks = _docker_networks(here.host, copies)
    if (admitted := await _renew(files, token, trusted, returns=changes_term)) is None:
        say(f"ask {token.address} to admit host {here.host!r} again")
        admitted = await joining.ask_to_join(token, here.host, key, returns=True)
    servers = {server for manager in admitted.endpoints for server in manager}
    is_voter = any(etcd.endpoint(files, address) in servers for address in here.etcd_addresses[:1])
    if here.is_manager and (changes_term or (admitted.certificate and not is_voter)):
        say(f"stop this former manager's etcd, whose data stays in {etcd.data(files).parent}")
        managing.step_down(files)
    managers = await following.of_term(files, admitted.endpoints, theirs.recovery)
    has_moved = await reaching.follow(files, managers, trusted=admitted.authorities)
    if admitted.certificate:
        files.host.write(Identity(admitted.certificate.encode(), key))
        write(files.authorities, admitted.authorities.encode())
    files.note_recovery(theirs.recovery)
    files.recovery_plan.unlink(missing_ok=True)
    if has_moved or admitted.certificate:
        services.restart_running(services.API)
    if networks:  # An earlier attempt may have changed the files, and then failed to reach the store.
        await _record_again(files, networks, say)
    if changes_term:
        await _report_losses(files, copies, say)


async def repair_identity(files: Files, token: Token, own: MeshHost, network: IPv4Network, say: Say) -> None:
    """Replace a former machine's key of the mesh. Raises NotAdmitted, StoreError, IntentError."""
    url = files.read().store
    async with closed_after(open_store(url)) as store:
        known, _ = await read_object(store, MeshHost, keys.mesh_host(own.name))
        if not is_another_machine(known, own):
            return
        # The manager answers this only for a valid token. The former machine has a valid certificate, too.
        trusted = await join_protocol.authority(token)
        await join_protocol.ask(
            token.address, token.port, AskForHistory(token.secret), History, trusted=trusted
        )
        say(f"replace the key that a former machine had as host {own.name!r}")
        await join_mesh(for_member(url, store), own, network, has_token=True)


async def _term_at(token: Token) -> tuple[str, Term]:
    """Return the certificate of the token's CA, and the term of its manager. Raises NotAdmitted."""
    trusted = await join_protocol.authority(token)
    answer = await join_protocol.ask(
        token.address, token.port, AskAuthorities(), Authorities, trusted=trusted
    )
    return trusted, Term.of(answer.recovery, answer.certificates)


async def _renew(files: Files, token: Token, trusted: str, *, returns: bool) -> Admitted | None:
    """Return the manager's response if it still knows this member's certificate.

    A store from before this machine's reinstallation has another user for it, which needs a new certificate.
    """

    async def ask(request: str) -> Admitted:
        question = AskToRenew(request, trusts=joining.trusted_by(files), is_limited=True, returns=returns)
        return await join_protocol.ask(
            token.address, token.port, question, Admitted, trusted=trusted, member=files.host
        )

    if joining.is_of(files, token):
        with suppress(NotAdmitted, OSError):
            admitted = await ask("")
            if admitted.user in ("", files.user(files.read().host)):
                return admitted
            return await ask(certificates.request(files.host.read().key).decode())
    return None


async def _newer_copy(files: Files, copies: standby.Copies) -> standby.Copy | None:
    """Return a copy of this manager's own etcd, if that answers and continues the copy on disk."""
    here, last = files.read(), copies.read_current()
    if here.etcd is None:
        return None
    with suppress(StoreError, TimeoutError):
        async with etcd.store(files, etcd.endpoint(files)) as store, asyncio.timeout(_READS_WITHIN_S):
            comparison = await standby.compare(store, last) if last else None
            snapshot = await store.snapshot(keys.ROOT)
        origin = standby.Origin(here.host, time.time(), snapshot.revision)
        if last is None or comparison is None or (comparison.is_successor and not comparison.lacks_changes):
            return dated_copy(snapshot, origin, None)[0]
        if comparison.is_same and not comparison.lacks_changes:
            return dated_copy(snapshot, origin, last.origin)[0]
    return None


async def _report_losses(files: Files, copies: standby.Copies, say: Say) -> None:
    """The agent does the same when it starts, but the operator is to see them now."""
    here = files.read()
    with suppress(StoreError):
        async with closed_after(open_store(here.store)) as store:
            for problem in await Keeper(store, here.host, copies).protect_former():
                say(f"lost: {losses.summary(problem)}")


def _docker_networks(host: str, copies: standby.Copies) -> list[DockerNetwork]:
    """Return this host's Docker networks as its standby copy has them; none without a copy."""
    prefix, records = keys.docker.prefix(host), copy.records if (copy := copies.read_current()) else {}
    return [decode(DockerNetwork, value) for key, value in records.items() if key.startswith(prefix)]


async def _record_again(files: Files, networks: list[DockerNetwork], say: Say) -> None:
    """Write the records that were deleted with this host, because Docker still has these networks."""
    here = files.read()
    async with closed_after(open_store(here.store)) as store:
        known = {network.id for network in await docker_networks(store, here.host)}
        for network in (network for network in networks if network.id not in known):
            try:
                await write_docker(for_member(here.store, store), network)
            except NotGranted as error:
                say(f"to do: {error}")
            except Stale:
                say(f"to do: the cluster lacks the network of Docker's {network.id[:12]}: create it again")


def _check_consent(
    files: Files, token: Token, theirs: Term, copies: standby.Copies, trusts: str | None
) -> None:
    if not joining.is_of(files, token):
        members = recovery_plan.members(copy) if (copy := copies.read_current()) else []
        trust.check_consent(
            members, theirs.recovery, host=files.read().host, address=token.address, trusted=trusts
        )


def _check_term(files: Files, token: Token, theirs: Term, *, is_forced: bool) -> None:
    """Raise NotAdmitted unless this host may follow that term."""
    recovery = files.recovery()
    own = Term(recovery, frozenset((*joining.trusted_by(files), *recovery.former_authorities)))
    if not own.is_related_to(theirs):
        raise NotAdmitted("this host is a member of another cluster: run 'plait cluster leave' first")
    if own.needs_force_for(theirs) and not is_forced:
        raise NotAdmitted(
            f"the manager at {token.address} is from before the cluster's recovery: join it to this host's "
            "cluster instead, with 'plait cluster join TOKEN' there, or give the recovery up with --force"
        )
