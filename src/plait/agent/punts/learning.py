"""IPv6 addresses that endpoints make themselves are learned, kept and given up (docs/design/guests.md).

    an unanswered probe for duplicates            --> the port has the address
    a question for routers, groups or by DHCPv6   --> the same of a link-local one, if the probe was missed
    another packet that port security drops       --> the same of one of a SLAAC prefix
    the address's multicast group is left (MLD)   --> the port has it no more

Rule 1: an address that another object in the network has is never learned, also while that is a stopped
port (`address_owners.py`). `migrations/virtual_ips.py` has the exception.
Rule 2: if two ports on two hosts learn an address at the same time, all hosts give it to the same port.
Rule 3: a machine behind an endpoint, known by its MAC, belongs to the port that it sent from last.
Rule 4: among ports with unknown addresses, a learned address belongs to the one that used it last. With port
security that is a free address of the network's subnets within a prefix pair. Between hosts the order is the
reach plane's, as in `claims.py`. If both hosts give it up, the next request is flooded and finds it again.

An address that follows from another port's MAC belongs to that port, so its probe is answered and the guest
chooses another one. Learning is rate-limited, so that no guest keeps the store busy. A guest whose link-local
address does not follow from its MAC is named by the first address that it made in each subnet; temporary
addresses have no name. After a move, the new host takes the addresses from the former host's reach record.

Learning from data packets alone would lose the first one. Allowing the whole /64 would let a guest pose as
its neighbours.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from ipaddress import IPv6Address
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.address_owners import AddressOwners, Candidate
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.endpoint_announcements import holder_of
from plait.apps.l2 import forwarding_keys
from plait.apps.resolve import responder_keys
from plait.model.entities import Endpoint, Network, Port, Subnet
from plait.model.networks.flooding import REQUESTS, is_within_pair, reserved_groups
from plait.model.networks.lookups import LookupKind, Question
from plait.model.routing.topology import span
from plait.model.view.autoconfiguration import is_link_local, is_made_at, is_of_another_mac, is_of_mac
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key, LearnedAddresses
from plait.model.view.view import View
from plait.protocols.identity import service_mac
from plait.protocols.token_buckets import TokenBuckets
from plait.store.api import Reader
from plait.wire.announcement import Announcement, encode_announcement, origin_of
from plait.wire.membership import nodes_left
from plait.wire.resolution import decode_question

log = structlog.get_logger("plait.punts")

MAX_ADDRESSES = 16
"""The most of one port; as many as Linux lets an interface have (`max_addresses`)."""
MAX_BEHIND = 32
"""The most of one port without port security, or with unknown addresses: machines behind a bridge, or a
router's."""
AT_ONCE, PAUSE_S = 64, 10.0
"""How many a port may get without a pause, and how long it waits for each one beyond: all hosts of the
network receive each."""

_Addresses = tuple[tuple[str, str], ...]
"""(address, MAC) of each."""
AskFirst = Callable[[Iterable[Question], Callable[[], object]], bool]
"""See `Inquiries.ask_first`."""


class Learning(Part):
    """Learns the IPv6 addresses of this host's endpoints. Without a `store`, only the view counts."""

    def __init__(self, engine: Engine, store: Reader | None = None) -> None:
        self._engine = engine
        self._owners: AddressOwners | None = None
        if store is not None:
            self._owners = AddressOwners(store, on_free=self._learn_if_still_free, on_taken=self._refuse)
            self.subparts = (self._owners,)
        self.ask_first: AskFirst | None = None
        self._allowance = TokenBuckets(AT_ONCE, PAUSE_S)
        self._held: dict[tuple[str, str], tuple[str, str]] = {}
        """(network, address) -> (port, MAC)."""
        self._holding: frozenset[str] = frozenset()
        self._refresh_index({Key("station", learned.port) for learned in engine.view.all(LearnedAddresses)})
        engine.on_dirty(self._on_dirty)

    async def run(self) -> None:
        """Restore learned addresses from this host's own records, because it may have lost its last view."""
        await self._engine.gate.opened()
        ports = self._engine.view.all(Port)
        self._engine.change(change for port in ports for change in self._migrated_addresses(port.id))

    def probed(self, punted: Punted) -> bytes | None:
        """Learn the address of a probe for duplicates that found none (RFC 4862, 5.4).

        Returns an answer if the address follows from another MAC: that port may come up later, so the
        endpoint has to choose another address. Raises MalformedMessage.
        """
        port, asker = punted.sender(self._engine.view), origin_of(punted.frame)
        if port is None or asker.address != "::":
            return None
        address = decode_question(punted.frame)
        is_made = port.security and asker.mac == port.mac and is_made_at(port, self._subnets(port), address)
        if is_made and is_of_another_mac(port.mac, address):
            return encode_announcement(Announcement(service_mac(port.network).hex(":"), address))
        self.learn(port, address, mac=asker.mac)
        return None

    def asked(self, punted: Punted) -> None:
        """Learn the link-local address that a question for routers, groups or by DHCPv6 comes from."""
        port, asker = punted.sender(self._engine.view), origin_of(punted.frame)
        if port is not None and is_link_local(asker.address or ""):
            self.learn(port, asker.address or "", mac=asker.mac)

    def left(self, punted: Punted) -> None:
        """Forget the addresses whose multicast groups the endpoint leaves (MLD). Raises MalformedMessage."""
        port, mac, left = (
            punted.sender(self._engine.view),
            origin_of(punted.frame).mac,
            nodes_left(punted.frame),
        )
        if port is None or not left:
            return
        ended = {
            address
            for address, at in self._learned_at(port.id)
            if at == mac and ":" in address and int(IPv6Address(address)) & 0xFFFFFF in left
        }
        if ended:
            log.info("endpoint gave up addresses", port=port.id, addresses=sorted(ended))
            self._engine.change([_change(port.id, _without(self._learned_at(port.id), ended))])

    def learn(self, port: Port, address: str, *, mac: str) -> bool:
        """Have an address be a port's that comes from there by `mac`; whether it may have it.

        If the view may lack its holder, the address is learned after asking for one, and counts as allowed.
        """
        questions = (
            Question(port.network, LookupKind.ADDRESS, address),
            Question(port.network, LookupKind.MAC, mac),
        )
        learn = partial(self._learn_if_free, port.id, address, mac)
        if self.ask_first is not None and self._may_have(port, address, mac):
            return self.ask_first(questions, learn) or learn()
        return learn()

    def _learn_if_free(self, id: str, address: str, mac: str) -> bool:
        port = self._engine.view.get(Port, id)
        if port is None:
            return False
        known = self._learned_at(port.id)
        if (address, mac) in known or (mac == port.mac and address in port.ips):
            return True
        if not self._may_have(port, address, mac) or self._is_taken(port, address, mac):
            return False
        if mac == port.mac and is_link_local(address) and is_of_mac(mac, address):
            return True
        candidate, owners = Candidate(id, address, mac), self._owners
        if owners is not None and (owners.is_refused(candidate) or owners.is_waiting(candidate)):
            return owners.is_waiting(candidate)
        if not self._allowance.take(port.id, monotonic()):
            log.debug("endpoint has new addresses too often", port=port.id, address=address)
            return False
        if owners is None or (mac == port.mac and is_link_local(address)) or self._is_earlier(port, address):
            self._add(port, address, mac)
        else:
            owners.ask(candidate, port, self._subnets(port))
        return True

    def _learn_if_still_free(self, candidate: Candidate) -> None:
        id, address, mac = candidate
        port = self._engine.view.get(Port, id)
        if port is not None and self._may_have(port, address, mac) and not self._is_taken(port, address, mac):
            self._add(port, address, mac)

    def _refuse(self, candidate: Candidate) -> None:
        id, address, mac = candidate
        log.info("endpoint uses the address or MAC of another port", port=id, address=address, mac=mac)
        if (address, mac) in (known := self._learned_at(id)):
            self._engine.change([_change(id, _without(known, {address}))])

    def _add(self, port: Port, address: str, mac: str) -> None:
        log.info("address of an endpoint learned", port=port.id, address=address, mac=mac)
        beside = self._engine.view.members("ports of network", port.network)
        left = [
            _change(learned.port, _without(learned.addresses, {address}))
            for learned in self._engine.view.all(LearnedAddresses)
            if learned.port in beside and address in learned.ips and learned.port != port.id
        ]
        most = MAX_ADDRESSES if port.security and not reserved_groups(port) else MAX_BEHIND
        now = (*_without(self._learned_at(port.id), {address}), (address, mac))
        self._engine.change([*left, _change(port.id, now[-most:])])

    def _on_dirty(self, dirty: set[Key]) -> None:
        """Take over addresses of a port that moved here; give up those that it may have no longer, and those
        that something else has."""
        view = self._engine.view
        moved = [
            change
            for key in dirty
            if key.kind == "port" and (former := view.get(Endpoint, key.id)) is not None
            if former.host != view.host
            for change in self._migrated_addresses(key.id)
        ]
        lost: dict[str, set[str]] = {}
        for port, address in self._ended_addresses(dirty):
            lost.setdefault(port, set()).add(address)
        ended = (
            _change(port, _without(self._learned_at(port), addresses)) for port, addresses in lost.items()
        )
        self._engine.change([*moved, *ended])

    def _migrated_addresses(self, id: str) -> Iterator[Change]:
        """Yield the addresses in a port's last record, if none are known here."""
        view = self._engine.view
        port, former = view.get(Port, id), view.get(Endpoint, id)
        if port is None or former is None or self._learned_at(id):
            return
        learned = tuple(
            (address, mac)
            for address in former.learned
            if self._may_have(port, address, mac := dict(former.macs).get(address, port.mac))
        )
        if learned:
            yield _change(id, learned)

    def _ended_addresses(self, dirty: set[Key]) -> Iterator[tuple[str, str]]:
        """(port, address) for each address that ends."""
        self._refresh_index(dirty)
        if not self._held:
            return
        changed = {key.id for key in dirty if key.kind in ("subnets", "port")}
        for (network, address), (id, mac) in self._held.items() if changed else ():
            port = self._engine.view.get(Port, id) if network in changed or id in changed else None
            if port is not None and not self._may_have(port, address, mac):
                yield id, address
        for key in dirty:
            if (
                key.kind not in ("subnets", "port")
                and (holder := holder_of(self._engine.view, key)) is not None
            ):
                for address in holder.macs:
                    id, mac = self._held.get((holder.network, address), ("", ""))
                    port = self._engine.view.get(Port, id)
                    if port is not None and key.id != id and self._is_movable(port, key, address):
                        if is_announced(self._engine.view, id, address):
                            log.info("address has moved to another endpoint", port=id, address=address)
                            yield id, address
                    elif port is not None and self._must_yield(port, address, mac, key):
                        log.warning(
                            "learned address belongs to another endpoint, removing it",
                            port=id,
                            address=address,
                        )
                        yield id, address

    def _refresh_index(self, dirty: set[Key]) -> None:
        """Look at what is learned again if that may have changed: most changes are about other endpoints."""
        view = self._engine.view
        if not self._holding and not view.count(LearnedAddresses):
            return
        changed = (key.id for key in dirty if key.kind in ("station", "port"))
        if any(id in self._holding or view.get(LearnedAddresses, id) is not None for id in changed):
            all_learned = [
                (port, learned)
                for learned in view.all(LearnedAddresses)
                if (port := view.get(Port, learned.port)) is not None
            ]
            self._holding = frozenset(port.id for port, _ in all_learned)
            self._held = {
                (port.network, address): (port.id, mac)
                for port, learned in all_learned
                for address, mac in learned.addresses
            }

    def _must_yield(self, port: Port, address: str, mac: str, rival: Key) -> bool:
        """Whether a port gives up an address that `rival` has, too; see rules 2 and 3."""
        if rival == Key("station", port.id):
            return False
        endpoint = self._engine.view.endpoint(rival.id) if rival.kind == "station" else None
        if endpoint is None or address not in endpoint.learned:
            return True
        return rival.id < port.id or (mac != port.mac and endpoint.mac_of(address) == mac)

    def _may_have(self, port: Port, address: str, mac: str) -> bool:
        subnets = self._subnets(port)
        if ":" in address and is_of_another_mac(mac, address):
            return False
        if port.security:
            is_made = mac == port.mac and is_made_at(port, subnets, address)
            return is_made or is_within_pair(port, subnets, address, mac)
        return is_link_local(address) or any(span(subnet.prefix).covers(span(address)) for subnet in subnets)

    def _is_taken(self, port: Port, address: str, mac: str) -> bool:
        """Whether something else has the address or the MAC, or may: as long as not all flows are known."""
        network = self._engine.view.get(Network, port.network)
        if network is None or self._engine.behind:
            return True
        for other in self._engine.view.members_of(Port, "ports of network", network.id):
            is_owner = other.id != port.id and (address in other.ips or mac == other.mac)
            if is_owner and not self._is_earlier(port, address):
                return True
        flows = self._engine.compiler.flows
        holders = {flows[key].owner for key in responder_keys(network.vni, address) if key in flows}
        owners = {flows[key].owner for key in forwarding_keys(network.vni, mac) if key in flows}
        if network.physical is not None and port.has_unknown_addresses:
            # Endpoints of other hosts have no flows there.
            for id, endpoint in self._engine.view.members("endpoints", network.id).items():
                if isinstance(endpoint, Endpoint) and address in endpoint.ips:
                    holders.add(Key("station", id))
                if isinstance(endpoint, Endpoint) and mac == endpoint.mac:
                    owners.add(Key("station", id))
        owners.update(holder for holder in holders if not self._is_movable(port, holder, address))
        owners.discard(Key("station", port.id))
        return not all(owner.kind == "station" and self._is_behind(owner.id, mac) for owner in owners)

    def _is_earlier(self, port: Port, address: str) -> bool:
        return Lens(self._engine.view).is_earlier(port.network, address)

    def _is_movable(self, port: Port, other: Key, address: str) -> bool:
        """Whether an address may move between a port and its `other` holder; see rule 4."""
        endpoint = self._engine.view.endpoint(other.id) if other.kind == "station" else None
        is_open = endpoint is not None and REQUESTS in endpoint.multicast and address in endpoint.learned
        return is_open and bool(reserved_groups(port))

    def _is_behind(self, id: str, mac: str) -> bool:
        """Whether a machine was learned behind another endpoint."""
        endpoint = self._engine.view.endpoint(id)
        return endpoint is not None and any(
            address in endpoint.learned and other == mac for address, other in endpoint.macs
        )

    def _subnets(self, port: Port) -> list[Subnet]:
        return list(self._engine.view.members_of(Subnet, "subnets", port.network))

    def _learned_at(self, port: str) -> _Addresses:
        learned = self._engine.view.get(LearnedAddresses, port)
        return () if learned is None else learned.addresses


def _without(known: _Addresses, ended: Collection[str]) -> _Addresses:
    return tuple((address, mac) for address, mac in known if address not in ended)


def _change(port: str, addresses: _Addresses) -> Change:
    return Change(LearnedAddresses, port, LearnedAddresses(port, addresses) if addresses else None)


def is_announced(view: View, port: str, address: str) -> bool:
    """Whether the reach plane has returned this host's announcement of an address."""
    announced = view.get(Endpoint, port)
    return announced is not None and announced.host == view.host and address in announced.ips
