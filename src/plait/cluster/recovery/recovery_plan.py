"""The decisions of a recovery: whether it may run, from which copy, and without which managers."""

import asyncio
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from plait.cluster import options
from plait.cluster.admission import joining
from plait.cluster.admission.join_protocol import JOIN_PORT
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.machine.addresses import Addresses
from plait.cluster.pki import certificates, renewal
from plait.cluster.recovery import evidence, rivals, standby, trust
from plait.cluster.recovery.evidence import AskGossip, Evidence
from plait.cluster.recovery.history import Fork, forks_after
from plait.cluster.recovery.standby import Copies, Copy
from plait.cluster.services import MachineError
from plait.model.cluster.copy_age import CopyAge, newest_host
from plait.model.cluster.membership import Admission, ClusterSettings, Recovery
from plait.model.codec import decode
from plait.model.formats import NewerFormat
from plait.net.ip.netlink import all_addresses
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import StoreDenied, StoreError
from plait.store.moving.records import OF_JOINED_HOSTS
from plait.store.open import open_store

DOUBT_S = 20
"""Gossip may take this long to notice that a host has just died."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """`host` at `address` becomes the only manager of a store with the `identity`, filled from `copy`.

    `key` belongs to the first of `authorities`. `dead`: the former managers that gave no answer.
    """

    host: str
    address: str
    identity: str
    copy: Copy
    recovery: Recovery
    authorities: tuple[str, ...]
    key: bytes
    has_new_ca: bool
    dead: tuple[str, ...]
    is_filled: bool = False
    addresses: Addresses | None = None
    forks: tuple[Fork, ...] = ()

    @property
    def own(self) -> Addresses:
        return self.addresses or Addresses.only(self.address)

    @property
    def settings(self) -> ClusterSettings:
        return replace(settings_of(self.copy), authorities=self.authorities)


def members(copy: Copy) -> list[Admission]:
    return [
        decode(Admission, value) for key, value in copy.membership.items() if key.startswith(keys.ADMITTED)
    ]


def choose_copy(files: Files, copies: Copies, file: Path | None) -> Copy:
    """Return this host's copy, or `file` with the newest membership. Raises MachineError, StoreError."""
    own_copy, lack = None, "this host has no current standby copy"
    try:
        own_copy = standby.read(copies.current) if files.is_member and copies.current.exists() else None
    except StoreError:
        lack = f"{copies.current} is damaged"
    except NewerFormat:
        if file is None:
            raise
    if file is None:
        if own_copy is None:
            raise MachineError(
                f"{lack}: run this on a manager or on one of the first five hosts by name, or name a file of "
                f"any host's {copies.folder} with --from"
            )
        return own_copy
    named = standby.read(file)
    if own_copy is not None and own_copy.origin.is_later_than(named.origin):
        # Since then, hosts may have been revoked, or have changed their keys.
        of_hosts = (*OF_JOINED_HOSTS, keys.INVENTORY)
        records = {key: value for key, value in named.records.items() if not key.startswith(OF_JOINED_HOSTS)}
        records |= {key: value for key, value in own_copy.records.items() if key.startswith(of_hosts)}
        return replace(named, records=records, membership=own_copy.membership)
    if keys.SETTINGS not in named.membership:
        raise MachineError(
            f"{file} is a dump without the cluster's membership: run this on a host with a standby copy, or "
            f"run 'plait cluster init' and 'plait store load {file}' on a new one"
        )
    return named


async def decide(
    files: Files,
    copy: Copy,
    *,
    host: str,
    own: Addresses,
    is_forced: bool,
    is_own_copy: bool,
    replaced: Copy | None,
    ask_gossip: AskGossip,
) -> Plan:
    """Ask the other hosts, and return the plan. Raises MachineError if the cluster needs no recovery here.

    `replaced`: the state that the operator gives up for `copy`, and whose changes therefore are not lost.
    """
    now, admitted = time.time(), members(copy)
    managers = [member for member in admitted if member.is_manager and member.host != host]
    # A new machine may take the name of a host that still runs.
    others = [member for member in admitted if member.host != host or not files.is_member]
    # A confined host must not prevent a recovery by posing as a manager. A real one is reported as a split.
    others = [member for member in others if not member.is_confined]
    signer = None
    if files.is_manager:
        with suppress(*([MachineError] if is_forced else [])):
            signer = renewal.usable_signer(files, now)
    addresses_by_host = {
        member.host: set(rivals.addresses_of(member, copy.records)) - set(own.advertised) for member in others
    }
    known = {
        *joining.manager_addresses(files),
        *(at for manager in managers for at in addresses_by_host[manager.host]),
    }
    answers, (is_outdated, age, stored) = await asyncio.gather(
        rivals.fetch_terms(known.union(*addresses_by_host.values()) - set(own.advertised) - all_addresses()),
        _ask_store(files, copy, known),
    )
    terms = {address: answer.recovery.term for address, answer in answers.items()}
    term = max(files.recovery().term, copy.recovery.term)
    confined = trust.confined_source(admitted, copy, host)
    silent = (manager.host for manager in managers if addresses_by_host[manager.host].isdisjoint(terms))
    # A manager that was restored at another address shows only in its store.
    dead = tuple(manager for manager in silent if manager not in stored.running)
    if not is_forced:
        # A file that the operator names may be from any store, so it proves nothing about this one.
        _refuse_needless(terms, term, is_outdated=is_outdated and is_own_copy, has_ca=signer is not None)
        trust.prefer_unconfined(admitted, confined)
        heard = await _refuse_heard(dead, ask_gossip, etcd_port=etcd.port(files))
        if is_own_copy:
            ignored = {host, *(member.host for member in admitted if member.is_confined)}
            # A host that has not met a restored store has a copy of the history that this store has lost.
            unmet = heard.ages.keys() - stored.running
            ages = {name: replace(heard.ages[name], is_ahead=age.is_ahead) for name in unmet} | stored.ages
            ages = {name: theirs for name, theirs in ages.items() if name not in ignored}
            _refuse_older(age, ages, must_run_here=signer is not None and not is_outdated)
    before = settings_of(copy).authorities
    trusted = certificates.split_bundle(files.authorities.read_text()) if signer else []
    new = signer or certificates.new_authority(now)
    former = (
        *copy.recovery.former_authorities,
        *(certificates.fingerprint(authority.encode()) for authority in before),
    )
    # A manager with a working store would go on allocating addresses.
    lost = dead if signer and is_outdated is None else tuple(manager.host for manager in managers)
    sought = {manager: tuple(sorted(addresses_by_host[manager])) for manager in lost}
    identity = str(uuid4())
    return Plan(
        host=host,
        address=own.first,
        addresses=own,
        identity=identity,
        copy=copy,
        recovery=Recovery(
            term=term + 1,
            former_authorities=tuple(dict.fromkeys(former)),
            source=None if is_forced else copy.store,
            revision=copy.origin.revision,
            digest=copy.digest,
            lost=lost,
            id=identity,
            confined=confined,
        ),
        authorities=tuple(dict.fromkeys((new.certificate.decode(), *trusted))),
        key=new.key,
        has_new_ca=signer is None,
        dead=dead,
        forks=forks_after(replaced or copy, term=term + 1, lost=sought, now=now),
    )


def _refuse_needless(terms: dict[str, int], term: int, *, is_outdated: bool | None, has_ca: bool) -> None:
    if later := sorted(address for address, theirs in terms.items() if theirs > term):
        raise MachineError(
            f"the cluster has been recovered at {later[0]} already: run 'plait cluster token' there, and its "
            "join command here"
        )
    if is_outdated is False:
        raise MachineError(
            "the cluster's store answers, so it needs no recovery: 'plait cluster demote HOST' on a manager "
            "removes a dead one, and --force replaces the store anyway"
        )
    if terms and not has_ca and not is_outdated:
        raise MachineError(
            f"the manager at {min(terms)} is running: run 'plait doctor' here, or this command there, which "
            "keeps the CA; --force recovers without that manager"
        )


async def _refuse_heard(dead: Iterable[str], ask_gossip: AskGossip, *, etcd_port: int) -> Evidence:
    """Return gossip's evidence, once it agrees that these managers are dead."""
    deadline = time.monotonic() + DOUBT_S
    while True:
        heard = await ask_gossip()
        if not (alive := heard.running.intersection(dead)):
            return heard
        if time.monotonic() >= deadline:
            raise MachineError(
                f"the manager {min(alive)} is alive by gossip, but does not answer by TCP: open the ports "
                f"{JOIN_PORT}, {etcd_port} and {etcd_port + 1} to it, or run 'plait doctor' there; --force "
                "recovers without it, which splits the cluster"
            )
        await asyncio.sleep(1)


def _refuse_older(own: CopyAge, others: Mapping[str, CopyAge], *, must_run_here: bool) -> None:
    """`must_run_here`: a member would leave the recovery to this manager."""
    newest = newest_host(others)
    if newest is None or not others[newest].is_newer_than(own):
        return
    remedy = "run this command there"
    if must_run_here:
        remedy = "copy its /var/lib/plait/standby/current.dump here, and name that file with --from"
    raise MachineError(f"{newest} has a newer copy than this host: {remedy}; --force gives up its changes")


class _StoreAnswer(NamedTuple):
    """`is_outdated`: the store is older than the copy; None if no quorum answers. `age`: the copy's."""

    is_outdated: bool | None
    age: CopyAge
    evidence: Evidence = Evidence()


async def _ask_store(files: Files, copy: Copy, managers: Iterable[str]) -> _StoreAnswer:
    """Compare the copy with each manager's store. One that is current counts first."""

    async def ask(manager: str) -> _StoreAnswer | None:
        try:
            url = options.store_url(files, [etcd.endpoint(files, manager)])
            async with closed_after(open_store(url)) as store:
                comparison = await standby.compare(store, copy)
                if not comparison.lacks_changes and (comparison.is_same or comparison.is_successor):
                    return _StoreAnswer(False, copy.age)
                age = await standby.age_beside(store, copy.origin, copy.age)
                return _StoreAnswer(True, age, await evidence.in_store(store))
        except StoreDenied:
            return _StoreAnswer(False, copy.age)
        except StoreError:
            return None

    answers = filter(None, await asyncio.gather(*map(ask, managers if files.is_member else ())))
    return min(answers, key=lambda answer: bool(answer.is_outdated), default=_StoreAnswer(None, copy.age))


def settings_of(copy: Copy) -> ClusterSettings:
    return decode(ClusterSettings, copy.membership[keys.SETTINGS])
