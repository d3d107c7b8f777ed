"""A host follows its cluster to another manager, and keeps its endpoints and its keys of the mesh.

Rule 1: by itself, a host follows only a higher term, from a manager of a CA that it trusts already.
Rule 2: with a token, it also follows a new CA that names its present one as a predecessor.
Rule 3: the file that ends a change is written last, so an interrupted one is repeated.
"""

from contextlib import suppress

from plait.cluster import options, services
from plait.cluster.admission import join_protocol, joining, reaching
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskAuthorities,
    AskToRenew,
    Authorities,
    NoAnswer,
    NotAdmitted,
)
from plait.cluster.admission.tokens import Token
from plait.cluster.etcd import etcd, managing
from plait.cluster.files import Files, write
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import Identity
from plait.cluster.recovery import standby
from plait.cluster.steps import Say
from plait.intent.cluster.docker import docker_networks, write_docker
from plait.intent.errors import Stale
from plait.model.codec import decode
from plait.model.docker import DockerNetwork
from plait.model.formats import NewerFormat
from plait.store import keys
from plait.store.api import StoreError
from plait.store.open import open_store
from plait.tasks import closed_after


async def follow_recovery(files: Files) -> None:
    """Follow the known manager with the highest term, if that is higher than this host's."""
    answers = await joining.greet_managers(files)
    address = max(sorted(answers), key=lambda manager: answers[manager].recovery.term, default=None)
    if address is None or answers[address].recovery.term <= files.recovery().term:
        return
    if not await _votes_with(files, address):
        managing.step_down(files)
        if options.change(files, {"store": options.store_url(files, [etcd.endpoint(files, address)])}):
            services.restart_running(services.AGENT, services.API)
    files.note_recovery(answers[address].recovery)


async def _votes_with(files: Files, manager: str) -> bool:
    """Whether this host was promoted in that manager's term, before it learnt of the term."""
    if (own_address := next(iter(files.read().etcd_addresses), None)) is None:
        return False
    async with etcd.administration(files, etcd.endpoint(files, manager)) as admin:
        return etcd.endpoint(files, own_address) in await etcd.voters(admin)


async def return_to(files: Files, token: Token, copies: standby.Copies, say: Say) -> None:
    """Follow the manager that a token names, and have it admit this member again if necessary.

    The caller restarts the agent. Raises NotAdmitted, MachineError, OSError.
    """
    is_trusted = joining.is_of(files, token)
    try:
        trusted = await join_protocol.authority(token)
        response = await join_protocol.ask(
            token.address, token.port, AskAuthorities(), Authorities, trusted=trusted
        )
    except NoAnswer:
        if is_trusted:
            return  # The managers that this host knows may answer.
        raise
    _check_lineage(files, token, response)
    services.stop(services.RENEWAL_RUN)
    networks = _docker_networks(files, copies)
    admitted, key = None, files.host.key_or_new()
    if is_trusted:
        with suppress(NotAdmitted, OSError):
            question = AskToRenew(trusts=joining.trusted_by(files), is_limited=True)
            admitted = await join_protocol.ask(
                token.address, token.port, question, Admitted, trusted=trusted, member=files.host
            )
    if admitted is None:
        host = files.read().host
        say(f"ask {token.address} to admit host {host!r} again")
        admitted = await joining.ask_to_join(token, host, key, returns=True)
    own_address = next(iter(files.read().etcd_addresses), None)
    is_voter = own_address is not None and any(
        etcd.endpoint(files, own_address) in endpoints for endpoints in admitted.by_manager
    )
    if files.is_manager and not is_voter and (admitted.certificate or response.recovery != files.recovery()):
        say(f"stop this former manager's etcd, whose data stays in {etcd.data(files).parent}")
        managing.step_down(files)
    has_moved = await reaching.follow(files, admitted.by_manager, trusted=admitted.authorities)
    if admitted.certificate:
        files.host.write(Identity(admitted.certificate.encode(), key))
        write(files.authorities, admitted.authorities.encode())
    files.note_recovery(response.recovery)
    files.recovery_plan.unlink(missing_ok=True)
    if has_moved or admitted.certificate:
        services.restart_running(services.API)
    if admitted.certificate and networks:
        await _record_again(files, networks, say)


def _docker_networks(files: Files, copies: standby.Copies) -> list[DockerNetwork]:
    """Return this host's Docker networks as its standby copy has them; none without a copy."""
    prefix = keys.docker.prefix(files.read().host)
    with suppress(OSError, StoreError, NewerFormat):
        records = standby.read(copies.current).records
        return [decode(DockerNetwork, value) for key, value in records.items() if key.startswith(prefix)]
    return []


async def _record_again(files: Files, networks: list[DockerNetwork], say: Say) -> None:
    """Write the records that were deleted with this host, because Docker still has these networks."""
    here = files.read()
    async with closed_after(open_store(here.store)) as store:
        known = {network.id for network in await docker_networks(store, here.host)}
        for network in (network for network in networks if network.id not in known):
            try:
                await write_docker(store, network)
            except Stale:
                say(f"to do: the cluster lacks the network of Docker's {network.id[:12]}: create it again")


def _check_lineage(files: Files, token: Token, response: Authorities) -> None:
    """Raise NotAdmitted unless the manager belongs to this host's cluster, and is not outdated."""
    own_recovery = files.recovery()
    theirs = {
        certificates.fingerprint(certificate.encode())
        for certificate in certificates.split_bundle(response.certificates)
    }
    # Two hosts that have recovered one cluster at the same time share only a predecessor.
    if {*theirs, *response.recovery.former_authorities}.isdisjoint(
        {*joining.trusted_by(files), *own_recovery.former_authorities}
    ):
        raise NotAdmitted("this host is a member of another cluster: run 'plait cluster leave' first")
    if response.recovery.term < own_recovery.term:
        raise NotAdmitted(
            f"the manager at {token.address} is from before the cluster's recovery: join it to this host's "
            "cluster instead, with 'plait cluster join TOKEN' there"
        )
