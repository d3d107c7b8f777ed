"""A whole agent in the test's own process, at a real switch, so that a test can count its steps."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from plait.agent.agent import Agent
from plait.agent.driver import Driver
from plait.agent.options.config import load
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.underlay import Vtep
from plait.features.wiring import EXTENSIONS
from plait.frontends.attachments import Attachments
from plait.store.api import Store

from .conftest import DATAPATH, wait_for

ADDRESS = "172.16.5.1"


def add_underlay(switch: Any) -> None:
    switch.vsctl("add-br", "br-ex", "--", "set", "bridge", "br-ex", f"datapath_type={DATAPATH}")
    wait_for(lambda: "br-ex" in switch.ip("-br", "link"), "br-ex has a device")
    switch.ip("address", "add", f"{ADDRESS}/24", "dev", "br-ex")
    switch.ip("link", "set", "br-ex", "up")


async def until(condition: Callable[[], object], timeout_s: float = 30) -> None:
    async with asyncio.timeout(timeout_s):
        while not condition():  # noqa: ASYNC110 - what is waited for is outside
            await asyncio.sleep(0.02)


@asynccontextmanager
async def running_agent(switch: Any, store: Store, **options: object) -> AsyncIterator[Driver]:
    """Run the agent of h1. The event loop has to run inside the switch's namespace."""
    folder = Path(switch.rundir)
    paths = ("state_dir", "socket", "docker_plugins", "docker_engine", "podman_storage")
    options = {
        **{option: str(folder / option) for option in paths},
        "host": "h1",
        "store": f"sqlite://{folder}/unused.db",
        "ovs_rundir": str(folder),
        "datapath": DATAPATH,
        "underlay_address": ADDRESS,
        "encryption": "off",
        "fast_path": "off",
        "host_services": False,
        "self_checks": False,
        **options,
    }
    (file := folder / "agent.toml").write_text("")
    config = load(options, file=file)
    with closing(DiskView(config.state_dir / "view")) as disk:
        extensions = [*EXTENSIONS, lambda driver: [Attachments(driver.site)]]
        agent = Agent(config, store, disk, Vtep(ADDRESS), extensions)
        running = asyncio.create_task(agent.run())
        try:
            await until(lambda: running.done() or agent.driver.engine.faults.state("switch flows") == "ok")
            yield agent.driver
        finally:
            agent.driver.stop()
            await running
