"""Addresses that endpoints send from or announce, but that the view does not know as theirs."""

from collections.abc import Iterator
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.machines.static_addresses import StaticAddresses
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.learning import Learning, is_announced
from plait.model.entities import Endpoint, Port
from plait.model.routing.topology import host_prefix
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import Change, Claim, Key
from plait.model.view.view import View
from plait.wire.announcement import Origin, advertised_address, decode_announcement, origin_of

log = structlog.get_logger("plait.punts")

_UNSPECIFIED = ("0.0.0.0", "::")


class Claims:
    """Notes claims of own ports, and removes those that ended. Sends no answers.

    An address that several ports may use (address pairs) belongs to the port that announced it last.

    Rule 1: a claim is a record of the port, so that it is announced, compiled and kept on disk like its own
    addresses.
    Rule 2: between hosts the order is the reach plane's: a port that was announced with an address gives it
    up when another port is announced with it. A claim that is not announced yet will be later than all
    announced ones, so it stays.

    keepalived and Pacemaker announce an address anyway. An address that is configured but never announced can
    send, but can't be found.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._rivals: dict[tuple[str, str], set[str]] = {}
        engine.on_dirty(self._on_dirty)

    def answer(self, punted: Punted) -> None:
        announcement = decode_announcement(punted.frame)
        view = self._engine.view
        port = punted.sender(view)
        if port is None or not _may_have(port, announcement.address, announcement.mac):
            return
        others = self._claimants(port.network, announcement.address) - {port.id}
        if announcement.address in self._claimed(port.id) and not others:
            return
        log.info("endpoint claims an address", port=port.id, address=announcement.address)
        # Note the present owners: later only another owner takes the address away again.
        self._rivals[(port.network, announcement.address)] = {
            endpoint.port
            for endpoint in view.all(Endpoint)
            if endpoint.network == port.network and announcement.address in endpoint.ips
        }
        self._engine.change(
            [
                *(self._change_without(other, {announcement.address}) for other in sorted(others)),
                _claim_change(port.id, self._claimed(port.id) | {announcement.address}),
            ]
        )

    def claim_unowned(self, port: Port, address: str, mac: str) -> None:
        """Note the sender address of an endpoint's question as its own, if no other endpoint has it."""
        if not _may_have(port, address, mac) or self._claimants(port.network, address):
            return
        if self._engine.view.endpoint_at(port.network, address) is not None:
            return
        log.info(
            "endpoint uses an unclaimed address, assigning it to its port", port=port.id, address=address
        )
        self._engine.change([_claim_change(port.id, self._claimed(port.id) | {address})])

    def _on_dirty(self, dirty: set[Key]) -> None:
        """Remove claims of addresses that another host's endpoint has now, or that no pair allows."""
        if not self._engine.view.count(Claim):
            self._rivals.clear()
            return
        lost: dict[str, set[str]] = {}
        for key in dirty:
            if key.kind == "station":
                for loser, address in self._addresses_lost_to(key.id):
                    log.info("address is claimed by an endpoint elsewhere", port=loser, address=address)
                    lost.setdefault(loser, set()).add(address)
            elif key.kind == "port" and (port := self._engine.view.get(Port, key.id)) is not None:
                ended = {address for address in self._claimed(key.id) if not _may_have(port, address, None)}
                if ended:
                    lost.setdefault(key.id, set()).update(ended)
        self._engine.change([self._change_without(loser, addresses) for loser, addresses in lost.items()])

    def _addresses_lost_to(self, rival: str) -> list[tuple[str, str]]:
        """(own port, address) that an endpoint of another host was announced with after the port was."""
        view = self._engine.view
        endpoint = view.endpoint(rival)
        lost = []
        for port, address in self._all_claims():
            rivals = self._rivals.setdefault((port.network, address), set())
            has_it = (
                endpoint is not None
                and endpoint.ofport is None
                and endpoint.network == port.network
                and address in endpoint.ips
            )
            if not has_it:
                rivals.discard(rival)
            elif rival not in rivals:
                rivals.add(rival)
                if is_announced(self._engine.view, port.id, address):
                    lost.append((port.id, address))
        return lost

    def _all_claims(self) -> Iterator[tuple[Port, str]]:
        """Own ports with each address that they claim."""
        view = self._engine.view
        for claim in view.all(Claim):
            if (port := view.get(Port, claim.port)) is not None:
                yield from ((port, address) for address in claim.ips)

    def _claimants(self, network: str, address: str) -> set[str]:
        """Own ports that claim an address of a network."""
        return {
            port.id for port, claimed in self._all_claims() if (port.network, claimed) == (network, address)
        }

    def _claimed(self, port: str) -> set[str]:
        claim = self._engine.view.get(Claim, port)
        return set() if claim is None else set(claim.ips)

    def _change_without(self, port: str, ended: set[str]) -> Change:
        return _claim_change(port, self._claimed(port) - ended)


def _claim_change(port: str, addresses: set[str]) -> Change:
    return Change(Claim, port, Claim(port, tuple(sorted(addresses))) if addresses else None)


def _may_have(port: Port, address: str, mac: str | None) -> bool:
    """Whether an address pair is this address alone, and for this MAC (None: for any)."""
    alone = host_prefix(address)
    return any(pair.prefix == alone and mac in (None, pair.mac or port.mac) for pair in port.address_pairs)


class RefusedSenders:
    """Learns the self-made addresses of packets that port security drops, and logs the others.

    It logs one line a port for each kind: a MAC, an IPv4 or an IPv6 address.
    """

    def __init__(self, engine: Engine, learning: Learning, static_addresses: StaticAddresses) -> None:
        self._engine = engine
        self._static_addresses = static_addresses
        self._learning = learning
        self._logged: dict[str, set[str]] = {}
        engine.on_dirty(self._on_dirty, endpoints=False)

    def answer(self, punted: Punted) -> None:
        """Raises MalformedMessage."""
        origin, port = origin_of(punted.frame), punted.sender(self._engine.view)
        if port is None:
            return
        kind = self._foreign_address_kind(port, origin)
        if kind in ("IPv4", "IPv6") and origin.address is not None:
            self._static_addresses.note(port, origin.address, punted.frame, monotonic())
        if kind is None or kind in (logged := self._logged.setdefault(port.id, set())):
            return
        logged.add(kind)
        log.warning(
            "endpoint sends from an address that is not its own, dropping these packets",
            port=port.id,
            name=port.name,
            address=origin.mac if kind == "MAC" else origin.address,
            way_out="plait port set --address-pair, if it may",
        )

    def _foreign_address_kind(self, port: Port, origin: Origin) -> str | None:
        """Return the kind of a foreign address in the packet; None if there is nothing to log."""
        address, endpoint = origin.address, self._engine.view.endpoint(port.id)
        if endpoint is None:
            return None
        if origin.mac not in (port.mac, *dict(endpoint.pairs).values()):
            return "MAC"
        if address is None or address in _UNSPECIFIED or address in endpoint.ips:
            return None
        is_v6 = ":" in address
        # From any link-local address it may ask, and then it has it; nothing else makes it the port's.
        if is_v6 and not is_link_local(address) and self._learning.learn(port, address, mac=origin.mac):
            return None
        # Every kernel tries the families that it has: no news where the port has no address of it.
        if all((":" in address) != is_v6 for address in port.ips):
            return None
        return "IPv6" if is_v6 else "IPv4"

    def _on_dirty(self, dirty: set[Key]) -> None:
        """Forget ports that have gone."""
        if self._logged:
            for key in dirty:
                if key.kind == "port" and self._engine.view.get(Port, key.id) is None:
                    self._logged.pop(key.id, None)


def note_new_sender(view: View, claims: Claims, learning: Learning, punted: Punted) -> None:
    """Make an endpoint the owner of the address that its question comes from, if that has no known owner.

    With port security the address has to be one of the port's pairs, without it one of the network's subnets.
    The question itself is answered elsewhere. Raises MalformedMessage.
    """
    origin, port = origin_of(punted.frame), punted.sender(view)
    if port is None or origin.address is None:
        return
    address = advertised_address(punted.frame) or origin.address
    if port.security and address in port.shared_ips:
        claims.claim_unowned(port, address, origin.mac)
    else:
        learning.learn(port, address, mac=origin.mac)
