"""The agent's process, which runs a driver for the switch on its own machine."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

from plait.agent.api.calls import listening
from plait.agent.last_view_journal import DiskView
from plait.agent.options.config import Config
from plait.agent.shutdown import host_is_shutting_down
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.agent.wiring.driver import Driver, Extension
from plait.agent.wiring.own_machine import own_machine
from plait.net.notify import Notifier
from plait.store.api import Store
from plait.store.open import open_store

ChooseVtep = Callable[[Config, Store, Vtep], Awaitable[Vtep]]
"""Returns the host's end of tunnels in place of the plain one, before the driver exists."""


class Agent:
    """All parts that run on one host for one switch, including those of `extensions`."""

    def __init__(
        self, config: Config, store: Store, disk: DiskView, vtep: Vtep, extensions: Iterable[Extension] = ()
    ) -> None:
        self._config = config
        self._notifier = Notifier()
        self.driver = Driver(
            config,
            store,
            vtep=vtep,
            access=LocalSwitch(config.ovsdb, config.openflow, config.tls),
            last_view=disk,
            boot=Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
            machine=partial(own_machine, notifier=self._notifier),
            extensions=extensions,
        )

    async def run(self) -> bool:
        """Run until SIGTERM or SIGINT. Return True if the agent has to start again with another store."""
        config, loop = self._config, asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        # Open the socket first: a second agent on this host ends here, before it changes anything.
        async with listening(config.socket, self.driver.parts.handlers):
            await self.driver.run()
            for_good = host_is_shutting_down()
            for part in reversed(self.driver.parts.as_added):
                await part.leave(for_good=for_good)
        return self.driver.restarts

    def _stop(self) -> None:
        if not self.driver.restarts:
            self._notifier.stopping()
        self.driver.stop()


async def run(
    config: Config, underlay_address: str, extensions: Iterable[Extension], choose_vtep: ChooseVtep
) -> bool:
    """Run the agent, and return True if it has to be restarted.

    Raises StoreError, or OSError for the state directory. The message includes the remedy.
    """
    store = open_store(config.store)
    try:
        vtep = await choose_vtep(config, store, Vtep(underlay_address))
        disk = DiskView(Path(config.state_dir) / "view")
        try:
            return await Agent(config, store, disk, vtep, extensions).run()
        finally:
            disk.close()
    finally:
        await store.close()
