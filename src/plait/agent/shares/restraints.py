"""This host's throttled ports. They are also in the state cache, so a restart changes no flow."""

from collections import defaultdict
from collections.abc import Mapping, Set
from itertools import count

from plait.agent.engine import Engine
from plait.flows.punt import FIRST_OWN_METER, Punt
from plait.model.entities import Port
from plait.model.view.records import Change, OwnMeter, Restraint
from plait.model.view.view import View
from plait.protocols.shares import Tenant

CONNECTIONS = "connections"
"""The resource of ports at their connection limit. The others are named after punt reasons."""

Rates = Mapping[tuple[str, int], tuple[int, int]]
"""The rate in packets a second and the burst size, by port and reason."""


class Restraints:
    """The only writer of the record `Restraint`. It starts with those in the state cache."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        recalled = list(engine.view.all(Restraint))
        self.crowded: Set[str] = {each.port for each in recalled if each.is_crowded}
        self._recalled = {(each.port, own.reason): own for each in recalled for own in each.meters}
        self._meters: dict[tuple[str, int], OwnMeter] = {}

    @property
    def has_recalled(self) -> bool:
        """Whether meters of an earlier agent are left."""
        return bool(self._recalled)

    def forget_recalled(self) -> None:
        """Remove the meters of an earlier agent."""
        self._recalled = {}
        self._write()

    def close(self, ports: Set[str]) -> None:
        """Block new connections of exactly these ports."""
        self.crowded = ports
        self._write()

    def slow_down(self, rates: Rates) -> None:
        """Give these ports meters of their own, in place of those of the last call."""
        ids = {key: own.id for key, own in (self._recalled | self._meters).items()}
        used = set(ids.values())
        free = (id for id in count(FIRST_OWN_METER) if id not in used)
        self._meters = {
            key: OwnMeter(key[1], ids.get(key) or next(free), *rate) for key, rate in rates.items()
        }
        self._write()

    def _write(self) -> None:
        meters = defaultdict[str, list[OwnMeter]](list)
        for (port, _), own in sorted((self._recalled | self._meters).items()):
            meters[port].append(own)
        before = {each.port: each for each in self._engine.view.all(Restraint)}
        after = {
            port: Restraint(port, port in self.crowded, tuple(meters[port]))
            for port in {*meters, *self.crowded}
        }
        if differing := [port for port in {*before, *after} if before.get(port) != after.get(port)]:
            self._engine.change(Change(Restraint, port, after.get(port)) for port in differing)


def tenant_at(view: View, ofport: int) -> Tenant | None:
    """Return the port with an OpenFlow number; None for tunnels and uplinks."""
    port = view.get(Port, view.port_at(ofport) or "")
    return None if port is None else Tenant(port.id, port.project)


def restrained(view: View) -> dict[str, list[str]]:
    """Return the resources whose limit each throttled port (id) exceeds."""
    return {
        each.port: [CONNECTIONS] * each.is_crowded + [Punt(own.reason).name.lower() for own in each.meters]
        for each in view.all(Restraint)
        if view.get(Port, each.port) is not None
    }
