"""An endpoint that sends a question from an address without a known owner becomes the address's owner.

With port security the address has to be one of the port's pairs (`claims.py`), without it one of the
network's subnets.
"""

from plait.agent.engine import Engine
from plait.agent.punts.claims import Claims
from plait.agent.punts.learning import Learning
from plait.agent.punts.punted import Punted
from plait.model.entities import Port
from plait.wire.origin import origin_of


class NewSenders:
    """Learns the owners of addresses from the packets that endpoints send."""

    def __init__(self, engine: Engine, claims: Claims, learning: Learning) -> None:
        self._engine = engine
        self._claims = claims
        self._learning = learning

    def note(self, punted: Punted) -> None:
        """Note the sender's address. The question itself is answered elsewhere. Raises MalformedMessage."""
        view = self._engine.view
        origin, id = origin_of(punted.frame), view.port_at(punted.ofport)
        port = None if id is None else view.get(Port, id)
        if port is None or origin.address is None:
            return
        if port.security:
            self._claims.claim_unowned(port, origin.address, origin.mac)
        else:
            self._learning.learn(port, origin.address, mac=origin.mac)
