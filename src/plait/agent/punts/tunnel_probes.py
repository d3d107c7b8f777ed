"""Answers to the probes that `plait doctor` sends from other hosts, and echoes that have returned.

An answer goes to a living host, at its recorded address: a forged probe reaches no other machine.
"""

from collections.abc import Callable

from msgspec.structs import replace

from plait.agent.punts.punted import Onward
from plait.apps.tunnel_probes import way_to
from plait.model.entities import LiveHost
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.wire.tunnel_probe import ECHO_NUMBER, TunnelProbe, decode_probe, encode_probe


def answer_probe(
    frame: bytes,
    view: View,
    *,
    now: float,
    on_echo: Callable[[str], None] = lambda host: None,
    on_path_echo: Callable[[TunnelProbe], None] = lambda probe: None,
) -> Onward | None:
    """Return the answer, by the transport and in the size that a probe asks for. Raises MalformedMessage.

    `on_echo` gets the name of the host that has returned an echo; `on_path_echo` gets an echo that names
    its transport.
    """
    probe = decode_probe(frame)
    if probe.is_answer and probe.number == ECHO_NUMBER:
        on_echo(probe.host)
        if probe.answer_by:
            on_path_echo(probe)
    asker = view.get(LiveHost, probe.host)
    if probe.is_answer or asker is None:
        return None
    transport = next((each for each in asker.transports if each == probe.answer_by), None)
    tunnel = None if transport is None else Lens(view).tunnel_to(asker, transport)
    if tunnel is None:
        return None
    answer = replace(probe, is_answer=True, clock_us=round(now * 1e6))
    return Onward(encode_probe(answer, probe.answer_bytes), way_to(asker.vtep, tunnel))
