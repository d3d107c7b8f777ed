"""Packets that endpoints send from addresses which the view does not know as theirs."""

import structlog

from plait.agent.engine import Engine
from plait.agent.punts.claims import Claims
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.learning import Learning
from plait.model.entities import Port
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.wire.announcement import Origin, origin_of

log = structlog.get_logger("plait.punts")

_UNSPECIFIED = ("0.0.0.0", "::")


class RefusedSenders:
    """Learns the self-made addresses of packets that port security drops, and logs the others.

    It logs one line a port for each kind: a MAC, an IPv4 or an IPv6 address.
    """

    def __init__(self, engine: Engine, learning: Learning) -> None:
        self._engine = engine
        self._learning = learning
        self._logged: dict[str, set[str]] = {}
        engine.on_dirty(self._on_dirty, endpoints=False)

    def answer(self, punted: Punted) -> None:
        """Raises MalformedMessage."""
        origin, port = origin_of(punted.frame), punted.sender(self._engine.view)
        if port is None:
            return
        kind = self._kind(port, origin)
        if kind is None or kind in (logged := self._logged.setdefault(port.id, set())):
            return
        logged.add(kind)
        log.warning(
            "endpoint sends as an address that is not its own, which is dropped",
            port=port.id,
            name=port.name,
            address=origin.mac if kind == "MAC" else origin.address,
            way_out="plait port set --address-pair, if it may",
        )

    def _kind(self, port: Port, origin: Origin) -> str | None:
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
        if all((":" in each) != is_v6 for each in port.ips):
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
    if port.security:
        claims.claim_unowned(port, origin.address, origin.mac)
    else:
        learning.learn(port, origin.address, mac=origin.mac)
