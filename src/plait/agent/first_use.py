"""Code that a host needs only for some features is imported at its first use (docs/design/agent.md)."""

import sys
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, NoReturn

import structlog

from plait.agent.api.calls import Handler
from plait.agent.part import Part
from plait.runtime import own_modules

log = structlog.get_logger("plait.agent")


def guard_imports() -> None:
    """Restart this process instead of importing a module of another version."""
    sys.meta_path.insert(0, own_modules.UpgradeGuard(_restart))


def _restart() -> NoReturn:
    log.info("restarting, because a feature is first used after an upgrade")
    own_modules.run_again()


class OnFirstCall(Part):
    """Stands for a part that only answers `call`, and has `create` import and create it at the first one."""

    def __init__(self, call: str, create: Callable[[], Part]) -> None:
        self._call = call
        self._part = cache(create)

    def handlers(self) -> Mapping[str, Handler]:
        return {self._call: self._answer}

    async def _answer(self, request: dict[str, Any]) -> object:
        return await self._part().handlers()[self._call](request)
