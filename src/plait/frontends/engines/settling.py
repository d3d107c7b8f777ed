"""Settling a service after one of its containers is gone, whatever removed the container's port.

Every host that has the service in its view does so, because the container's host may be gone, too. A host
does not read the store if all remaining containers are ready and declare the same.
"""

import asyncio

import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.intent import IntentError
from plait.intent.errors import Stale
from plait.model.codec import decode
from plait.model.services import Backend, Declaration, Readiness, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError

log = structlog.get_logger("plait.services")


class ServiceReconciler(Part):
    """Settles the services whose containers are gone."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._declared: dict[str, Declaration] = {}
        """The declaration of each backend in the view, by its id."""
        self._due: set[str] = set()
        self._wake = asyncio.Event()
        site.engine.on_dirty(self._view_changed, endpoints=False)
        self._view_changed({Key("backend", each.id) for each in site.engine.view.all(Backend)})

    async def run(self) -> None:
        """Run until cancelled."""
        await self._site.engine.gate.opened()
        # Containers may have gone while this agent did not run.
        services = self._site.engine.view.all(Service)
        self._due |= {each.id for each in services if each.declared is not None}
        retry, faults = Retry(), self._site.engine.faults
        while True:
            while self._due:
                service = self._due.pop()
                try:
                    await self._settle(service)
                    retry.succeeded()
                    faults.clear(f"settling {service}")
                except (IntentError, StoreError) as error:
                    log.log(retry.level, "service can't be settled, trying again", reason=str(error))
                    if isinstance(error, IntentError) and not isinstance(error, Stale):
                        faults.set(f"settling {service}", f"a service does not follow its labels, {error}")
                    self._due.add(service)
                    await retry.pause()
            self._wake.clear()
            await self._wake.wait()

    async def _settle(self, id: str) -> None:
        for item in (await self._site.store.get([keys.service(id)])).items.values():
            await self._site.intent(decode(Service, item.value).project).declarations.settle(id)

    def _view_changed(self, dirty: set[Key]) -> None:
        view = self._site.engine.view
        for key in dirty:
            if key.kind != "backend":
                continue
            if (backend := view.get(Backend, key.id)) is None:
                if key.id in self._declared:
                    self._removed(key.id.partition("/")[0], self._declared.pop(key.id))
            elif backend.declared is not None:
                self._declared[key.id] = backend.declared

    def _removed(self, service: str, declared: Declaration) -> None:
        others = [each.declared for each in Lens(self._site.engine.view).backends(service) if each.declared]
        same = replace(declared, readiness=Readiness.READY, sequence=0, is_drained=False)
        if not others or any(replace(each, sequence=0) != same for each in others):
            self._due.add(service)
            self._wake.set()
