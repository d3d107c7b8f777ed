"""Add a host to the pool: its certificate, its record, and the script that connects its switch."""

import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec.structs import replace

from plait.cluster import files
from plait.cluster.pki import certificates
from plait.controller.certificates import PoolCA
from plait.controller.driven_host import config_of
from plait.controller.scripts import AUTHORITY, CERTIFICATE, KEY, join_script
from plait.intent.cluster.host_states import HostState, read_pool
from plait.intent.cluster.hosts import add_host
from plait.intent.errors import IntentError, some
from plait.model.checks import Invalid
from plait.model.cluster.pool import WITHOUT_WATCH, AgentlessHost, Controller, needs_agent
from plait.model.messages import Message
from plait.model.routing.host_uplink import version_of
from plait.store.api import Store

SCRIPT = "join.sh"


def warnings(host: AgentlessHost, known: Iterable[HostState]) -> Iterator[Message]:
    """Yield the reasons for which a new host will not reach others of the cluster."""
    encrypting, of_other_version, without_watch = [], [], []
    for state in known:
        name, address = state.host.name, None
        if name == host.name:
            continue
        if state.live is not None and state.live.encryption:
            encrypting.append(name)
            continue
        if state.agentless is not None:
            address = state.agentless.underlay_address
        elif state.live is not None:
            address = state.live.vtep
        if address == host.underlay_address and not host.direct_nat:
            remedy = f"choose another --underlay-address, or run 'plait host delete {name}'"
            yield Message(f"{host.name} can't reach {name}, because both have the address {address}", remedy)
        elif address is not None and version_of(address) != version_of(host.underlay_address):
            of_other_version.append(name)
        if state.live is not None and WITHOUT_WATCH in state.live.abilities:
            without_watch.append(name)

    for names, reason, remedy in (
        (encrypting, "a host without an agent can't encrypt", needs_agent(host.name)),
        (of_other_version, "their addresses differ in the IP version", "choose another --underlay-address"),
        (without_watch, "it has only the reach plane watch", "add watch to the option reach there"),
    ):
        if names:
            yield Message(f"{host.name} can't reach {some('host', names)}, because {reason}", remedy)


async def enrol(
    store: Store,
    authority: PoolCA,
    host: AgentlessHost,
    *,
    folder: Path,
    replaces: bool = False,
) -> list[Controller]:
    """Add `host` with a new certificate, and write its files into `folder`; return the live controllers.

    Raises IntentError, Invalid, StoreError; then store and files are as they were.
    """
    config_of(host)
    if folder.resolve() == authority.folder.resolve():
        raise Invalid(f"folder {folder} holds the CA's key, which no host may have", "choose another")
    controllers = list((await read_pool(store)).controllers.values())
    if not controllers:
        raise IntentError(
            "no controller is running, so the host could not connect to any",
            "run 'systemctl enable --now plait-controller' first",
        )
    authority.refuse_other(controllers)
    identity = authority.issue(host.name, time.time())
    contents = {
        KEY: identity.key,
        CERTIFICATE: identity.certificate,
        AUTHORITY: authority.identity.certificate,
    }
    contents[SCRIPT] = join_script(host, controllers, contents, now=time.time()).encode()
    try:
        files.Files(folder).check_room()
        pinned = replace(host, certificate=certificates.fingerprint(identity.certificate), is_lasting=True)
        await add_host(store, pinned, replaces=replaces)
        for name, content in contents.items():
            files.write(folder / name, content, mode=0o600 if name in (KEY, SCRIPT) else 0o644)
    except OSError as error:
        raise Invalid(f"{folder} can't be written: {error.strerror}", "choose another folder") from None
    return controllers
