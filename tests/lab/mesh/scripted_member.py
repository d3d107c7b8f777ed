"""`plait`, whose agent also announces whatever a test sends to its socket, as an intruder's would."""

import sys
from collections.abc import Mapping
from importlib.metadata import entry_points
from typing import Any

from msgspec.structs import replace

from plait.agent.api.calls import Handler
from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.encryption.mesh import Mesh
from plait.model.codec import decode
from plait.model.entities import Endpoint, LiveHost


class Script(Part):
    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._fields: dict[str, Any] = {}

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, **self._fields)

    def handlers(self) -> Mapping[str, Handler]:
        return {call.__name__: call for call in (self.announce, self.withdraw, self.claim, self.tell)}

    async def announce(self, request: dict[str, Any]) -> None:
        await self._driver.planes.plane.announce(decode(Endpoint, request["endpoint"].encode()))

    async def withdraw(self, request: dict[str, Any]) -> None:
        await self._driver.planes.plane.withdraw(decode(Endpoint, request["endpoint"].encode()))

    async def claim(self, request: dict[str, Any]) -> None:
        """Replace fields of the host's live record."""
        self._fields = request["fields"]
        self._driver.appear_again()

    async def tell(self, request: dict[str, Any]) -> str | None:
        """Send a request in the mesh; return its answer."""
        return await self._driver.parts.get(Mesh).questions.ask(request["address"], *request["words"])


def main() -> None:
    start = Driver.__init__

    def with_script(driver: Driver, *arguments: Any, **options: Any) -> None:
        start(driver, *arguments, **options)
        driver.parts.add(Script(driver))

    Driver.__init__ = with_script  # type: ignore[method-assign, assignment]
    sys.exit(entry_points(group="console_scripts")["plait"].load()())


if __name__ == "__main__":
    main()
