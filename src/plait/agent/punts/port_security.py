"""Packets that port security drops: the endpoint's self-made addresses are learned, others logged once."""

import structlog

from plait.agent.engine import Engine
from plait.agent.punts.learning import Learning
from plait.agent.punts.punted import Punted
from plait.model.entities import Port
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import Key
from plait.wire.origin import Origin, origin_of

log = structlog.get_logger("plait.punts")

_UNSPECIFIED = ("0.0.0.0", "::")


class RefusedSenders:
    """Sends no answers. Logs one line a port for each kind: a MAC, an IPv4 or an IPv6 address."""

    def __init__(self, engine: Engine, learning: Learning) -> None:
        self._engine = engine
        self._learning = learning
        self._logged: dict[str, set[str]] = {}
        engine.on_dirty(self._on_dirty, endpoints=False)

    def answer(self, punted: Punted) -> None:
        """Raises MalformedMessage."""
        view = self._engine.view
        origin, id = origin_of(punted.frame), view.port_at(punted.ofport)
        port = None if id is None else view.get(Port, id)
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
