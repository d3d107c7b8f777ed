"""A container starts while its dead endpoint still holds all that it needs, with an agent or a relay."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.docker.containers import SERVE, page, start

from plait.docker.driver import protocol
from plait.lab.engine import Engine
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import serving

ADDRESS, MAC = "10.78.0.9", "02:00:00:00:00:78"
SUBNET = "--subnet=10.78.0.0/24"
_CLAIMS = {"8090": "--publish=8090:80", ADDRESS: f"--ip={ADDRESS}", MAC: f"--mac-address={MAC}"}
_LABELS = ("--label=plait.publish=8091:80", "--label=plait.routes=192.168.78.0/24")


def unheard(engine: Engine, *command: str) -> None:
    """Run a command whose calls never reach Plait. Docker would give each of them up only after 15 s."""

    async def swallow(path: str, body: bytes) -> HttpResponse:
        return protocol.encoded(protocol.NOTHING)

    async def run() -> None:
        async with serving(engine.host.directory / "plugins" / protocol.SOCKET, swallow):
            await asyncio.to_thread(engine.docker, *command)

    asyncio.run(run())


def check_takeover(
    lab: Lab, engine: Engine, network: str, end: Callable[[], object], begin: Callable[[], object]
) -> None:
    """`end` and `begin` stop and start the process that serves the plugin. The network has `SUBNET`."""

    def run(name: str) -> None:
        start(engine, network, name, *_CLAIMS.values(), *_LABELS, command=(*SERVE, "80"))

    def wait_served(name: str) -> None:
        for number in (8090, 8091):
            at = f"{engine.host.address}:{number}"
            wait_until(lambda at=at: page(lab.provider.far, at), f"{name} answers at {at}")
        (port,) = lab.frontend.run(lambda intent: intent.ports.list(network=network))
        assert (port.name, port.ips, port.mac, len(port.address_pairs)) == (name, (ADDRESS,), MAC, 1)

    def across_outage(command: str, work: Callable[[], object]) -> None:
        end()
        unheard(engine, *command.split())
        missed = engine.log.read_text().count("Unable to connect to plugin")
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(work)
            wait_until(
                lambda: engine.log.read_text().count("Unable to connect to plugin") > missed, "Docker waits"
            )
            begin()
            waiting.result()

    def refuse_newcomers() -> None:
        for claim, option in _CLAIMS.items():
            with pytest.raises(CommandError, match=claim) as refused:
                start(engine, network, "newcomer", "--rm", option)
            assert "another program" not in str(refused.value)

    run("heir")
    wait_served("heir")
    across_outage("stop heir", lambda: engine.docker("start", "heir"))
    wait_served("heir")
    across_outage("rm --force heir", lambda: run("heir"))
    wait_served("heir")
    across_outage("version", refuse_newcomers)
    wait_served("heir")
    engine.docker("rm", "--force", "heir")
