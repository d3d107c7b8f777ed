"""The agent's part in HTTPS: it runs this host's proxy while the host has settings for one.

The settings are in the unfinished file during a set-up and a removal. If only that file exists, one of the
two has failed or was interrupted, and the agent removes the leftovers at its start.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.https.faults import LEFTOVERS
from plait.features.https.settings import (
    COMPONENT,
    SET_UP_AGAIN,
    ProxySettings,
    namespace_of,
    read_settings,
    settings_file,
    unfinished_file,
)
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.plugging import read_call
from plait.model import formats
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost
from plait.model.messages import Message
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.disk.files import write_secret
from plait.runtime.retry import Retry

if TYPE_CHECKING:
    from plait.features.https.proxy.proxy import Proxy

_FAILURES = (*REFUSALS, NamespaceUnusable, OSError)
_LEFTOVERS = "leftovers of the proxy"


class ProxyCalls(Part):
    """The calls of `plait proxy`. A host without a proxy reads nothing from the store for it."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._file = settings_file(driver.config)
        self._unfinished = unfinished_file(driver.config)
        self._proxy: Proxy | None = None
        self._settings: ProxySettings | None = None
        self._changing = asyncio.Lock()
        self._is_enabled = asyncio.Event()
        self._may_write = False

    def allow_writes(self, is_allowed: bool) -> None:
        self._may_write = is_allowed
        if self._proxy is not None:
            self._proxy.report.allow_writes(is_allowed)

    def describe(self, here: LiveHost) -> LiveHost:
        """It reads the file, because the host's record must not lose the ports while the agent starts."""
        with suppress(OSError, Invalid):
            settings = read_settings(self._file)
            return replace(here, site_ports=(settings.http_port, settings.https_port))
        return replace(here, site_ports=())

    def handlers(self) -> Mapping[str, Handler]:
        return {"proxy": self._show, "proxy setup": self._set_up, "proxy remove": self._remove}

    async def run(self) -> None:
        try:
            self._settings = read_settings(self._file)
        except FileNotFoundError:
            await self._remove_leftovers()
            await self._is_enabled.wait()
        except (OSError, Invalid) as error:
            unreadable = Message(f"{self._file} can't be read ({error})", SET_UP_AGAIN)
            problem = unreadable if isinstance(error, OSError) else Message.quoting(error)
            self._driver.engine.faults.set_state(COMPONENT, problem)
            await self._is_enabled.wait()
        await self._loaded().run(self._settings)

    def _loaded(self) -> "Proxy":
        if self._proxy is None:
            from plait.features.https.proxy.proxy import Proxy

            self._proxy = Proxy(self._driver.site, self._driver.parts.get(Attachments))
            self._proxy.report.allow_writes(self._may_write)
        return self._proxy

    async def _show(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer with the settings, and with the proxy's state after a fresh check."""
        if self._settings is not None:
            await self._loaded().check()
        return {
            "host": self._driver.config.host,
            "is_confined": self._driver.config.host in self._driver.engine.view.ids(Confinement),
            "namespace": namespace_of(self._driver.config),
            "settings": msgspec.to_builtins(self._settings),
            "state": str(self._driver.engine.faults.state(COMPONENT, "ok")),
            "proxies": 0 if self._proxy is None else self._proxy.count,
            "refused": {} if self._proxy is None else self._proxy.refusals,
            "remarks": [] if self._proxy is None else self._proxy.remarks,
        }

    async def _set_up(self, request: dict[str, Any]) -> None:
        """Answer once the host's ports 80 and 443 are the proxy's. A set-up that fails changes nothing."""
        settings = read_call("proxy setup", request, ProxySettings)
        async with self._changing:
            try:
                write_secret(self._unfinished, formats.encode(settings))
                await self._loaded().prepare(settings)
                self._unfinished.replace(self._file)
            except BaseException as error:
                with suppress(NotNow, OSError):
                    if self._file.exists():
                        self._unfinished.unlink()
                    else:
                        await asyncio.shield(self._take_down())
                if isinstance(error, _FAILURES):
                    raise NotNow(str(error)) from None
                raise
            self._settings = settings
            self._loaded().use(settings)
            self._driver.appear_again()
            self._driver.engine.faults.clear(_LEFTOVERS)
            self._is_enabled.set()

    async def _remove(self, request: dict[str, Any]) -> None:
        async with self._changing:
            await self._take_down()

    async def _remove_leftovers(self) -> None:
        """Return once an unfinished proxy is removed, or set up again."""
        retry = Retry()
        while self._unfinished.exists():
            await self._driver.engine.gate.opened()
            async with self._changing:
                with suppress(NotNow):
                    if self._settings is None:
                        await self._take_down()
                    return
            await retry.pause()

    async def _take_down(self) -> None:
        """Remove the proxy. Raises NotNow; then the leftovers are a fault of the host."""
        faults = self._driver.engine.faults
        try:
            with suppress(FileNotFoundError):
                self._file.replace(self._unfinished)
            self._settings = None
            self._driver.appear_again()
            await self._loaded().remove()
            self._unfinished.unlink(missing_ok=True)
        except _FAILURES as error:
            faults.set(_LEFTOVERS, fault := LEFTOVERS(error=error))
            raise NotNow(fault.text) from None
        faults.clear(_LEFTOVERS)


def parts(driver: Driver) -> Iterator[Part]:
    if driver.has_agent:
        yield ProxyCalls(driver)
