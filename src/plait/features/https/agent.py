"""The agent's part in HTTPS: it runs this host's proxy while the host has settings for one."""

import asyncio
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from plait.agent.api.calls import Handler, NotNow
from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.https.model import ABILITY
from plait.features.https.settings import COMPONENT, ProxySettings, namespace_of, settings_file
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.plugging import read_call
from plait.net.files import write_secret
from plait.net.namespaces import NamespaceUnusable

if TYPE_CHECKING:
    from plait.features.https.proxy.proxy import Proxy

_FAILURES = (*REFUSALS, NamespaceUnusable, OSError)


class RouteSupport(Part):
    """Announces that this host deletes HTTP routes with their containers and services."""

    abilities = (ABILITY,)


class ProxyCalls(Part):
    """The calls of `plait proxy`. A host without a proxy reads nothing from the store for it."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._file = settings_file(driver.config)
        self._proxy: Proxy | None = None
        self._settings: ProxySettings | None = None
        self._changing = asyncio.Lock()
        self._is_enabled = asyncio.Event()

    def handlers(self) -> Mapping[str, Handler]:
        return {"proxy": self._show, "proxy setup": self._set_up, "proxy remove": self._remove}

    async def run(self) -> None:
        try:
            self._settings = msgspec.json.decode(self._file.read_bytes(), type=ProxySettings)
        except FileNotFoundError:
            await self._is_enabled.wait()
        except (OSError, msgspec.DecodeError) as error:
            problem = f"{self._file} can't be read ({error}): run 'plait proxy setup' again"
            self._driver.engine.components.set(COMPONENT, problem)
            await self._is_enabled.wait()
        await self._loaded().run(self._settings)

    def _loaded(self) -> "Proxy":
        if self._proxy is None:
            from plait.features.https.proxy.proxy import Proxy

            self._proxy = Proxy(self._driver.site, self._driver.parts.get(Attachments))
        return self._proxy

    async def _show(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer with the settings, and with the proxy's state after a fresh check."""
        if self._settings is not None:
            await self._loaded().check()
        return {
            "host": self._driver.config.host,
            "namespace": namespace_of(self._driver.config),
            "settings": msgspec.to_builtins(self._settings),
            "state": self._driver.engine.components.states.get(COMPONENT, "ok"),
        }

    async def _set_up(self, request: dict[str, Any]) -> None:
        """Answer once the host's ports 80 and 443 are the proxy's. A first set-up that fails is undone."""
        settings = read_call("proxy setup", request, ProxySettings)
        async with self._changing:
            try:
                await self._loaded().set_up(settings)
                write_secret(self._file, msgspec.json.encode(settings))
            except BaseException as error:
                if self._settings is None:
                    await asyncio.shield(self._loaded().remove(may_fail=True))
                if isinstance(error, _FAILURES):
                    raise NotNow(str(error)) from None
                raise
            self._settings = settings
            self._is_enabled.set()

    async def _remove(self, request: dict[str, Any]) -> None:
        async with self._changing:
            try:
                self._file.unlink(missing_ok=True)
                self._settings = None
                await self._loaded().remove()
            except _FAILURES as error:
                raise NotNow(f"the proxy is not removed whole ({error}): run this again") from None


def parts(driver: Driver) -> Iterator[Part]:
    yield RouteSupport()
    if driver.rundir is not None:
        yield ProxyCalls(driver)
