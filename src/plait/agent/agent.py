"""The agent's process, which runs a driver for the switch on its own machine."""

import asyncio
import signal
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from plait.agent.api.calls import listening
from plait.agent.last_view_journal import DiskView
from plait.agent.mesh.entry import Entered, MeshSettings, enter, leave
from plait.agent.options.config import Config
from plait.agent.resolver.options import socket_of
from plait.agent.resolver.supervisor import end_resolver
from plait.agent.shutdown import host_is_shutting_down
from plait.agent.switch.access import LocalSwitch
from plait.agent.wiring.driver import Driver, Extension
from plait.agent.wiring.own_machine import own_machine
from plait.model.mesh import Encryption
from plait.net.host_services import digest_of
from plait.net.notify import Notifier
from plait.store.api import Store
from plait.store.open import open_store
from plait.store.seal import Unsealed


class Agent:
    """All parts that run on one host for one switch, including those of `extensions`."""

    def __init__(
        self,
        config: Config,
        store: Store,
        disk: DiskView,
        underlay_address: str,
        extensions: Iterable[Extension] = (),
        mesh: Entered | None = None,
    ) -> None:
        self._config = config
        self._notifier = Notifier()
        self.driver = Driver(
            config,
            store,
            address=underlay_address,
            access=LocalSwitch(config.ovsdb, config.openflow, config.tls),
            last_view=disk,
            boot=Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
            machine=partial(own_machine, entered=mesh, notifier=self._notifier),
            extensions=extensions,
            mesh=mesh,
        )

    async def run(self) -> bool:
        """Run until SIGTERM or SIGINT. Return True if the agent has to start again with another store."""
        config, loop = self._config, asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        # Open the socket first: a second agent on this host ends here, before it changes anything.
        async with listening(config.socket, self.driver.parts.handlers):
            if not (config.dns and config.host_services):
                # An agent with another configuration may have left one behind.
                await end_resolver(socket_of(config))
            await self.driver.run()
            for_good = host_is_shutting_down()
            if for_good:
                await end_resolver(socket_of(config))
            await self.driver.presence.part(for_good=for_good)
        return self.driver.restarts

    def _stop(self) -> None:
        if not self.driver.restarts:
            self._notifier.stopping()
        self.driver.stop()


async def run(config: Config, underlay_address: str, extensions: Iterable[Extension] = ()) -> bool:
    """Run the agent, and return True if it has to be restarted.

    Raises StoreError, or OSError for the state directory. The message includes the remedy.
    """
    store = open_store(config.store)
    try:
        mesh = None
        settings = MeshSettings(
            state_dir=config.state_dir,
            outside=underlay_address,
            port=config.mesh_port,
            network=config.mesh,
            migrates=config.encryption is Encryption.MIGRATE,
            ovs_rundir=config.ovs_rundir,
            digest=digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host),
        )
        if config.encryption is Encryption.OFF:
            await leave(Unsealed(store), config.host, settings)
        else:
            mesh = await enter(Unsealed(store), config.host, settings)
            underlay_address = mesh.vtep
        disk = DiskView(Path(config.state_dir) / "view")
        try:
            return await Agent(config, store, disk, underlay_address, extensions, mesh).run()
        finally:
            disk.close()
    finally:
        await store.close()
