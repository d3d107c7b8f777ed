"""An agent ends and starts again under traffic, which must not notice."""

import signal
from collections.abc import Sequence

from plait.intent import Intent
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.store import keys
from plait.store.api import Put


def outlived(
    lab: Lab,
    host: LabHost,
    number: signal.Signals,
    pings: Pinger,
    streams: Sequence[TcpStream],
    *,
    received_bytes: int = 1 << 18,
) -> None:
    """End the agent of a host by a signal and start it again: pings and streams go on, and lose nothing.

    They must be under way, and have ended afterwards. `received_bytes` is what each stream carries while the
    agent is away, and as much when it is back.
    """
    host.kill_agent(number)
    try:
        if number == signal.SIGKILL:
            prolong_lease(lab, host)
        assert pings.wait_answered(1000)
        assert all(stream.wait_received(received_bytes) for stream in streams)
    finally:
        # Other tests share the lab.
        host.start_agent()
    lab.wait_ready(host.name)
    assert pings.wait_answered(1000)
    assert all(stream.wait_received(received_bytes) for stream in streams)
    report = pings.stop(wait_s=10)
    assert report.lost == 0, str(report)
    assert all(stream.stop().whole for stream in streams)


def prolong_lease(lab: Lab, host: LabHost) -> None:
    """Keep a killed agent's host alive: on a busy machine the next agent starts later than the lease ends,
    and the other hosts would rightly withdraw its endpoints."""

    async def prolong(intent: Intent) -> None:
        key = keys.host(host.name)
        record = (await intent.store.get([key])).items[key]
        await intent.store.commit([], [Put(key, record.value, await intent.store.grant(120))])

    lab.frontend.run(prolong)
