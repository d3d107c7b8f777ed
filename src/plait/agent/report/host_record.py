"""This host's record, by which other hosts reach it (`LiveHost`): each part is written as soon as it is true.

    the underlay, the UDP ports of tunnels, living hosts --> the switch has the flows --> `publish`

A new UDP port is announced when the switch has flows for packets that arrive there, so that other hosts
change over without a loss. `sends_also_to` has a port before the first packet is sent there, and until after
the last one.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.model.entities import LiveHost, Transport
from plait.model.tunnels import other_ports
from plait.model.view.records import Key


class HostRecord(Part):
    """Builds and publishes the host's record. Nothing is published before `appear` and `arrive`."""

    turn = Turn.REPORTS

    def __init__(self, engine: Engine, publish: Callable[[LiveHost], None]) -> None:
        self._engine = engine
        self._publish = publish
        self._here: LiveHost | None = None
        self._gone: tuple[str, ...] = ()
        self._arrival: Mapping[Transport, int] = {}
        self._published: LiveHost | None = None
        self._is_final = False
        engine.on_dirty(self._on_dirty, endpoints=False)

    def appear(self, here: LiveHost) -> None:
        """Begin the record; `here` has all fields but those that the other methods set."""
        self._here = here
        self._update()

    def lose(self, gone: tuple[str, ...]) -> None:
        """Set the endpoints that left while BGP could not withdraw them (`LiveHost.gone`)."""
        self._gone = gone
        self._update()

    def arrive(self, ports: Mapping[Transport, int]) -> None:
        """From now on tunnels arrive at these UDP ports."""
        self._arrival = ports
        self._update()

    def confirmed(self) -> None:
        """Announce the parts that waited for flows, because the switch has confirmed some."""
        if not self._is_final:
            self._update()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if any(key.kind in ("host", "tunnels") for key in dirty):
            self._update()

    def _update(self) -> None:
        if self._here is None or not self._arrival:
            return
        view = self._engine.view
        others = [each for each in view.all(LiveHost) if each.name != view.host]
        vxlan_port = self._arrival.get(Transport.VXLAN, Transport.VXLAN.standard_port)
        geneve_port = self._arrival.get(Transport.GENEVE, Transport.GENEVE.standard_port)
        sends_also_to = other_ports(self._arrival, others)
        known = self._published or view.get(LiveHost, view.host)
        self._is_final = self._engine.is_in_force(Key("tunnels", ""))
        if known is not None and not self._is_final:
            vxlan_port, geneve_port = known.vxlan_port, known.geneve_port
            sends_also_to = tuple(sorted({*known.sends_also_to, *sends_also_to}))
        record = replace(
            self._here,
            gone=self._gone,
            vxlan_port=vxlan_port,
            geneve_port=geneve_port,
            sends_also_to=sends_also_to,
        )
        if record != self._published:
            self._published = record
            self._publish(record)
