"""Answers to the probes that `plait doctor` sends from other hosts, and echoes that have returned.

An answer goes to a living host, at its recorded address: a forged probe reaches no other machine.
"""

from msgspec.structs import replace

from plait.agent.punts.punted import Onward
from plait.apps.tunnel_probes import way_to
from plait.model.entities import LiveHost
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.wire.tunnel_probe import ECHO_NUMBER, TunnelProbe, decode_probe, encode_probe


def echo_in(frame: bytes) -> TunnelProbe | None:
    """Return the probe in a frame if it is this host's own echo. Raises MalformedMessage."""
    probe = decode_probe(frame)
    return probe if probe.is_answer and probe.number == ECHO_NUMBER else None


def answer_probe(frame: bytes, view: View, *, now: float) -> Onward | None:
    """Return the answer, by the transport and in the size that a probe asks for. Raises MalformedMessage."""
    probe = decode_probe(frame)
    asker = view.get(LiveHost, probe.host)
    if probe.is_answer or asker is None:
        return None
    transport = next((each for each in asker.transports if each == probe.answer_by), None)
    tunnel = None if transport is None else Lens(view).tunnel_to(asker, transport)
    if tunnel is None:
        return None
    answer = replace(probe, is_answer=True, clock_us=round(now * 1e6))
    return Onward(encode_probe(answer, probe.answer_bytes), way_to(asker.vtep, tunnel))
