"""A renewal's first step: follow a recovered manager if `terms.py` allows that, or else stop using it.

A manager that has recovered with the CA serves another store at its former address. A client that kept this
address beside the others would reach either store by chance.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

from plait.cluster import options, services
from plait.cluster.admission import joining
from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.etcd import etcd, managing
from plait.cluster.files import Files
from plait.cluster.recovery import rivals, terms
from plait.model.cluster.membership import Recovery
from plait.model.underlay.mesh import endpoint
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import StoreError
from plait.store.open import open_store


async def follow_recovery(files: Files) -> None:
    """Raises NotAdmitted if this host has no store, and only root can choose another."""
    here, answers = files.read(), await joining.greet_managers(files)
    own = here.recovery
    others = {at: answer.recovery for at, answer in answers.items() if not own.is_same_as(answer.recovery)}
    for address, theirs in list(others.items()):
        if await votes_with(files, address, theirs):  # One of the two has not noted its term yet.
            if theirs.term > own.term:
                files.note_recovery(theirs)
                return
            del others[address]
    if not others:
        return
    highest = max(sorted(others), key=lambda address: others[address].term)
    loyal = [known[0] for known in options.manager_addresses(files) if others.keys().isdisjoint(known)]
    running = [answer.host for address, answer in answers.items() if address not in others]
    running += [here.host] if here.is_manager else []
    has_quorum = await _has_quorum(files, loyal)
    if terms.may_follow(own, others[highest], running=running, has_quorum=has_quorum):
        managing.step_down(files)
        _use_managers(files, [highest])
        files.note_recovery(others[highest])
    elif loyal:
        _use_managers(files, loyal)
        if not has_quorum:
            raise NotAdmitted(
                f"this host's store has no quorum, and {highest} manages another one: start the other "
                "managers, or run 'plait cluster token' there and 'plait cluster join TOKEN' here"
            )


async def votes_with(files: Files, manager: str, theirs: Recovery) -> bool:
    """Whether this host's etcd is a member of that manager's, although the two name different terms."""
    here = files.read()
    if not here.etcd_addresses:
        return False
    own, others = await asyncio.gather(*(etcd.members_at(files, at) for at in ("127.0.0.1", manager)))
    if own:
        return etcd.is_one_cluster(own, others)
    is_listed = any(etcd.endpoint(files, here.etcd_addresses[0]) in etcd.clients_of(m) for m in others)
    return is_listed and theirs.term > here.recovery.term


async def of_term(files: Files, managers: Sequence[list[str]], term: Recovery) -> list[list[str]]:
    """Return the endpoints of an etcd's voters, without those that have since begun another term."""
    addresses = [{endpoint(server)[0] for server in manager} for manager in managers]
    in_use = files.read().managers if term.is_same_as(files.recovery()) else []
    new = (at for known in addresses if len(managers) > 1 and known.isdisjoint(in_use) for at in known)
    answers = await rivals.fetch_terms(new)
    gone = {address for address, theirs in answers.items() if theirs.recovery.term > term.term}
    loyal = [manager for manager, known in zip(managers, addresses, strict=True) if gone.isdisjoint(known)]
    return loyal or list(managers)


async def _has_quorum(files: Files, managers: Iterable[str]) -> bool:
    """Whether one of these managers serves the store of this host's term."""

    async def serves(manager: str) -> bool:
        with suppress(StoreError):
            url = options.store_url(files, [etcd.endpoint(files, manager)])
            async with closed_after(open_store(url)) as store:
                items = (await store.get([keys.RECOVERY])).items
            term = terms.term_in({key: item.value for key, item in items.items()})
            return term.recovery.is_same_as(files.recovery())
        return False

    return any(await asyncio.gather(*map(serves, managers)))


def _use_managers(files: Files, addresses: Iterable[str]) -> None:
    url = options.store_url(files, sorted(etcd.endpoint(files, address) for address in addresses))
    if options.change(files, {"store": url}):
        reason = f"the managers are now at {', '.join(files.read().managers)}"
        services.restart_because(reason, services.AGENT, services.API, services.MANAGER)
