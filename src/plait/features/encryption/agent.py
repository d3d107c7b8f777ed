"""The mesh's parts, and the migration of a running host into it, without a gap (`encryption = "migrate"`).

    stage       others send to      the host accepts     the next stage begins when
    prepared    its plain address   both                 all known hosts are prepared, and answer in the mesh
    moved       its mesh address    both                 all living hosts send there, and have moved, too
    sealed      its mesh address    the mesh only

Rule 1: the stage is on disk and only advances, so no other host can bring plain tunnels back.
Rule 2: the agent begins anew for each stage, which costs no packet: its address belongs to the process.
"""

import asyncio

import structlog

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.encryption.membership import MeshVtep, Stage
from plait.features.encryption.mesh import Mesh
from plait.features.encryption.questions import TUNNELS
from plait.intent.errors import some
from plait.model.entities import LiveHost
from plait.model.underlay.mesh import MIGRATION_COMPONENT
from plait.model.view.records import Key
from plait.store import keys
from plait.store.api import StoreError

log = structlog.get_logger("plait.mesh")

LOOK_EVERY_S = 1.0
_NOWHERE = "nowhere"


class Migration(Part):
    """Moves this host through the stages of the migration, and reports what it waits for."""

    def __init__(self, driver: Driver, vtep: MeshVtep, mesh: Mesh) -> None:
        self._driver = driver
        self._engine = driver.engine
        self._vtep = vtep
        self._mesh = mesh
        self._ready: set[LiveHost] = set()
        mesh.questions.answers[TUNNELS] = self._answer
        if vtep.accepts_plain:
            self._report("starting")

    async def run(self) -> None:
        """Run until the next stage may begin, if there is one."""
        await self._engine.gate.opened()
        following = Stage.MOVED if self._vtep.stage is Stage.PREPARED else Stage.SEALED
        while self._vtep.accepts_plain:
            await asyncio.sleep(LOOK_EVERY_S)
            try:
                if not (obstacle := await self._obstacle()):
                    self._vtep.settings.write_stage(following)
                    log.info(
                        "migration into the mesh enters its next stage, restarting the agent",
                        stage=str(following),
                    )
                    self._driver.restart()
                    return
            except (StoreError, OSError) as error:
                obstacle = str(error)
            self._report(obstacle)

    def _report(self, obstacle: str) -> None:
        self._engine.faults.set_state(
            MIGRATION_COMPONENT, f"unencrypted tunnels are still accepted: {obstacle}"
        )

    async def _obstacle(self) -> str:
        """Return what the next stage waits for; "" for nothing. Raises StoreError."""
        view = self._engine.view
        others = [each for each in view.all(LiveHost) if each.name != view.host]
        if plain := [each.name for each in others if not each.encryption and not each.other_vtep]:
            return f'waiting for {some("host", plain)} to start with encryption = "migrate"'
        # Hosts without another address have always been in the mesh.
        unready = [each for each in others if each.other_vtep and each not in self._ready]
        answers = dict(zip(unready, await asyncio.gather(*map(self._ask, unready)), strict=True))
        self._ready |= {host for host, answer in answers.items() if self._is_ready(host, answer)}
        if silent := [host.name for host, answer in answers.items() if answer is None]:
            port = self._vtep.settings.port
            way_out = f"let UDP port {port} pass, with IP fragments ('plait cluster firewall' on both hosts)"
            return f"no answer from {some('host', silent)} in the mesh: start the agent, and {way_out}"
        if behind := [host.name for host in unready if host not in self._ready]:
            return f"waiting for {some('host', behind)} to move into the mesh"
        # A host that is briefly unavailable would return to a cluster that it can't reach.
        known = {
            key.removeprefix(keys.INVENTORY)
            for key in (await self._driver.store.snapshot(keys.INVENTORY)).items
        }
        if absent := sorted(known - {view.host, *(each.name for each in self._mesh.members)}):
            return f'waiting for {some("dead host", absent)}: start with encryption = "migrate", or delete'
        return ""

    def _is_ready(self, host: LiveHost, answer: str | None) -> bool:
        if answer is None or not self._is_in_force(host.name):
            return False
        return self._vtep.stage is Stage.PREPARED or (bool(host.encryption) and answer == self._mesh.address)

    def _is_in_force(self, host: str) -> bool:
        return self._engine.is_in_force(Key("host", host)) and not self._driver.switch.is_cache_stale

    async def _ask(self, host: LiveHost) -> str | None:
        """Ask by the largest packet, because that travels in fragments, which some networks drop."""
        address = host.vtep if host.encryption else host.other_vtep
        return await self._mesh.questions.ask(address, TUNNELS, packet_bytes=self._mesh.mtu_bytes)

    async def _answer(self, sender: str, rest: str) -> str | None:
        """Return the address to which the switch sends the sender's tunnels."""
        if not self._engine.gate.is_open:
            return None
        host = next((each for each in self._engine.view.all(LiveHost) if sender in each.vteps), None)
        return host.vtep if host is not None and self._is_in_force(host.name) else _NOWHERE
