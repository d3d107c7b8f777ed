"""Starts that the plugin has refused, or has not answered.

Docker restarts a container that has ended, but gives up after one failed start, and sends no event. It keeps
the error in the container's state, which is the only link between a refusal and its container.

Rule 1: such a container with a restart policy is a problem in the status until it runs or is removed.
Rule 2: the agent starts it again and again, unless the container's own settings are at fault.
Rule 3: Docker 29.0 to 29.9 removes the network from a container that is refused after `CreateEndpoint`. The
host remembers that until the container has the network again. Source: moby, daemon/container_operations.go.
Rule 4: the error's text is enough for rules 1 and 2, because a relay notes nothing, and a controller loses
its notes.
Rule 5: a problem quotes only the plugin's words, because Docker's may have a password.
"""

import re
from collections.abc import Collection
from contextlib import suppress

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.inventory import Doubts, Several
from plait.docker.driver.protocol import MARK, PROMISE, SOCKET
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import IntentError, Taken
from plait.model.checks import Invalid
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.http.unix_http import HttpError
from plait.store import keys
from plait.store.api import StoreError

log = structlog.get_logger("plait.docker")

_MARKED = re.compile(rf"(?:^|: ){re.escape(MARK)}(.*)")
"""The plugin's own words. Docker puts its text before them, and further errors on further lines."""
_WITHOUT_PLUGIN = (SOCKET, 'plugin "plait" not found')
"""In Docker's own errors for a plugin that it has used before, and for one that it has not."""
_REFUSALS, _LOSSES = "refused starts", "lost networks"
_REMEMBERED = 64


class _Refusal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`is_conflict`: another endpoint has what the container asks for. `network`: the one of rule 3."""

    reason: str
    is_lasting: bool = False
    is_conflict: bool = False
    needs_store: bool = False
    network: str = ""


class RefusedStarts:
    """The last refusals, which are on the host's disk."""

    def __init__(self, site: Site, engine: DockerEngine, queue: WorkQueue, doubts: Doubts) -> None:
        self.losses = site.own.records.notes(_LOSSES, frozenset[str])
        """The names of the networks that containers have lost, by the containers' ids."""
        self._site = site
        self._engine = engine
        self._queue = queue
        self._doubts = doubts
        self._refusals = site.own.records.notes(_REFUSALS, list[_Refusal]).get("last", [])

    def note(self, error: Exception, *, network: str, may_have_leftovers: bool) -> str:
        """Note a refusal, and return its reason for Docker. `network`: "" unless rule 3 applies."""
        is_conflict, needs_store = isinstance(error, Taken), isinstance(error, StoreError)
        # The subclasses of IntentError name states that pass, like a port that is not up.
        is_wrong = isinstance(error, Invalid) or type(error) is IntentError
        is_lasting = is_wrong or (is_conflict and not may_have_leftovers)
        reason = f"in network {network!r}, {error}" if network else str(error)
        if not is_lasting:
            action = "starts it when the store is back" if needs_store else "tries again"
            reason += f"; Plait {action}, {PROMISE}"
        refusal = _Refusal(
            reason=reason,
            is_lasting=is_lasting,
            is_conflict=is_conflict,
            needs_store=needs_store,
            network=network,
        )
        self._save([*(other for other in self._refusals if other.reason != reason), refusal])
        return reason

    def doubt_conflicts(self) -> None:
        """Give the containers that met a conflict another attempt, because it may have been a leftover."""
        refusals = [replace(r, is_lasting=False) if r.is_conflict else r for r in self._refusals]
        if refusals != self._refusals:
            self._save(refusals)

    def follow(self, id: str, container: Container | None) -> Collection[str]:
        """Return the problem of an inspected container whose start has failed, and repeat that start."""
        refusal = self._refusal_of(container)
        self._note_losses(id, container, refusal.network if refusal else "")
        if container is None or refusal is None or not container.restarts:
            return ()
        if not refusal.is_lasting:
            self._queue.begin(id, self._start)
        return [f"container {container.name!r} could not start, because {refusal.reason}"]

    def _save(self, refusals: list[_Refusal]) -> None:
        self._refusals = refusals[-_REMEMBERED:]
        self._site.own.records.note(_REFUSALS, "last", self._refusals)
        self._doubts.add(Several.STOPPED)

    def _refusal_of(self, container: Container | None) -> _Refusal | None:
        error = "" if container is None or container.state.running else container.state.error
        if noted := [refusal for refusal in self._refusals if refusal.reason in error]:
            return max(noted, key=lambda refusal: len(refusal.reason))
        marked = found[1] if (found := _MARKED.search(error)) else ""
        if PROMISE in error:
            return _Refusal(reason=marked or "an earlier agent has refused it")
        if marked:
            return _Refusal(reason=marked, is_lasting=True)
        if any(text in error for text in _WITHOUT_PLUGIN):
            return _Refusal(
                reason="the agent was down" if self._site.has_agent else "the relay did not answer"
            )
        return None

    def _note_losses(self, id: str, container: Container | None, refused_in: str) -> None:
        suspects = {*self.losses.pop(id, ()), refused_in} - {""}
        if container is not None and (lost := suspects - container.networks.keys()):
            self.losses[id] = frozenset(lost)
        self._site.own.records.note(_LOSSES, id, sorted(self.losses.get(id, ())) or None)

    async def _start(self, id: str) -> bool:
        container = await self._engine.container(id)
        refusal = self._refusal_of(container)
        if container is None or refusal is None or refusal.is_lasting or not container.restarts:
            return True
        if refusal.needs_store:
            await self._site.store.get([keys.host(self._site.config.host)])
        log.info("container is started again", container=container.name)
        with suppress(HttpError):  # The next attempt finds the new error in the container's state.
            await self._engine.reconnect(container)
            await self._engine.start(id)
        return False
