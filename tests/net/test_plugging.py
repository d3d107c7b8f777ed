"""The agent's answer while its host can't be plugged into a network."""

import asyncio
from typing import Any

import pytest
from structlog.testing import capture_logs

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.options.switch import Datapath
from plait.agent.part import ConnectionPart, Parts
from plait.agent.switch.access import LocalSwitch, SwitchLink
from plait.agent.switch.database import SwitchDatabase
from plait.agent.switch.tunnel_ports import TunnelPorts
from plait.model.entities import Transport

from .conftest import DATAPATH

pytestmark = pytest.mark.lab


async def test_an_unusable_underlay_is_reported_at_every_attempt_and_logged_once(switch: Any) -> None:
    reported: asyncio.Queue[str] = asyncio.Queue()
    engine = Engine("h1")
    listener = ConnectionPart()
    listener.stuck = reported.put_nowait
    plugging = SwitchDatabase(
        engine,
        Parts(listener),
        SwitchLink(),
        LocalSwitch(switch.target, "unix:/nowhere"),
        config=Config(host="h1", datapath=Datapath(DATAPATH)),
        address="192.0.2.77",
        tunnels=TunnelPorts(engine, address="192.0.2.77", transports=(Transport.VXLAN,)),
        on_bridge=lambda underlay, bridge: None,
    )
    with capture_logs() as logs:
        running = asyncio.create_task(plugging.run())
        reasons = [await reported.get() for _ in range(3)]
        running.cancel()
    assert all("no device of this host has it" in reason for reason in reasons)
    assert [each["reason"] for each in logs if each["log_level"] == "warning"] == reasons[:1]
