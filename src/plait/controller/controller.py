"""The controller's process: one store, two ports, and a driver for each host that it has claimed."""

import asyncio
import os
import signal
import time
from functools import partial

import structlog

from plait import __version__
from plait.controller.certificates import PoolCA
from plait.controller.driven_host import DrivenHost
from plait.controller.membership import ClaimedHosts, Membership
from plait.controller.options import ControllerOptions
from plait.intent.cluster.host_states import read_pool
from plait.model.checks import Invalid
from plait.model.cluster.pool import Controller
from plait.net.processes.notify import Notifier
from plait.runtime.tasks import closed_after
from plait.store.api import Store, StoreReplaced
from plait.store.open import open_store

log = structlog.get_logger("plait.controller")


class ControllerProcess:
    """A controller's parts and their root task group. Raises Invalid for wrong options."""

    def __init__(self, options: ControllerOptions, store: Store) -> None:
        self._options = options
        self._store = store
        self._authority = PoolCA.read(options.authority)
        record = Controller(
            name=options.name,
            address=options.address,
            authority=self._authority.fingerprint,
            openflow_port=options.openflow_port,
            ovsdb_port=options.ovsdb_port,
            version=__version__,
        )
        self._membership = Membership(
            store, record, lease_ttl_s=options.lease_ttl_s, grace_s=options.grace_s, on_held=self._hold
        )
        self._held: ClaimedHosts = {}
        self._has_changed = asyncio.Event()
        self._drivers: dict[str, tuple[DrivenHost, asyncio.Task[None]]] = {}

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop`, after which the switches keep forwarding.

        Raises Invalid, StoreError at the start.
        """
        options, notifier = self._options, Notifier()
        self._authority.refuse_other((await read_pool(self._store)).controllers.values())
        listening = self._membership.listener.listening(
            options.listen,
            self._authority.server_context(options.address, time.time()),
            openflow_port=options.openflow_port,
            ovsdb_port=options.ovsdb_port,
        )
        try:
            async with listening, asyncio.TaskGroup() as root:
                parts = [
                    root.create_task(each) for each in (self._membership.run(), self._drive(), notifier.run())
                ]
                reporters = self._authority.reporters(
                    self._store, options.name, lambda: self._membership.hosts, store_url=options.store
                )
                parts += (root.create_task(reporter.run()) for reporter in reporters)
                log.info("controller listens", name=options.name, at=options.listen)
                notifier.ready()
                await stop.wait()
                log.info("stopping, traffic goes on")
                notifier.stopping()
                for part in parts:
                    part.cancel()
        except OSError as error:
            ports = f"ports {options.openflow_port} and {options.ovsdb_port}"
            reason = os.strerror(error.errno) if error.errno else str(error)
            raise Invalid(f"can't listen at {options.listen}, {ports}: {reason}", "choose others") from None
        await self._membership.part()

    def _hold(self, held: ClaimedHosts) -> None:
        self._held = dict(held)
        self._has_changed.set()

    async def _drive(self) -> None:
        """Run for ever: one driver for each claim. A host's former driver ends before its next one begins."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._has_changed.wait()
                self._has_changed.clear()
                tenures = {name: tenure for name, (_, tenure) in self._held.items()}
                lost = [name for name, (old, _) in self._drivers.items() if tenures.get(name) != old.tenure]
                if lost:
                    log.info("hosts released", hosts=",".join(lost))
                    ending = [self._drivers.pop(name)[1] for name in lost]
                    for task in ending:
                        task.cancel()
                    await asyncio.wait(ending)
                for name in self._held.keys() - self._drivers.keys():
                    host, tenure = self._held[name]
                    line = self._membership.listener.lines[name]
                    driven = DrivenHost(host, line, tenure, store=self._store, options=self._options)
                    driven.targets.on_lacking = partial(self._membership.note_lacking, name)
                    self._drivers[name] = driven, tasks.create_task(driven.run())
                for name in self._held:
                    self._drivers[name][0].targets.follow(self._membership.rosters[name])


async def run(options: ControllerOptions) -> bool:
    """Run until SIGTERM or SIGINT; True if another process has to begin. Raises Invalid, StoreError."""
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    try:
        async with closed_after(open_store(options.store)) as store:
            await ControllerProcess(options, store).run(stop)
    except BaseExceptionGroup as failures:
        if failures.split(StoreReplaced)[1] is not None:
            raise
        log.warning("the store was replaced, beginning anew")
        return True
    return False
