"""Loads the host's plugins into its view, announces them, and reports those that are not in force."""

from collections.abc import Iterator

from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.part import Part, SwitchOnly
from plait.features.plugins.loading import load, name_of
from plait.features.plugins.options import PluginOptions
from plait.features.plugins.view import Plugin, Plugins, outcomes
from plait.intent.errors import counted
from plait.model.entities import LiveHost, Port
from plait.model.health.faults import Fault, FaultKind
from plait.model.view.lens import Lens
from plait.model.view.records import Change

NOT_LOADED = FaultKind(
    "plugin-not-loaded",
    "plugin {plugin!r} can't be loaded ({error}), so all endpoints are {closed_or_without_it}",
    "install it or correct option plugins, and restart the agent",
)
FAILED = FaultKind(
    "plugin-failed",
    "plugin {plugin!r} fails for {ports} ({error}), now {closed_or_without_it}",
    "correct the plugin or remove it from option plugins, and restart the agent",
)
NOT_EVERYWHERE = FaultKind(
    "plugin-not-everywhere",
    "plugin {plugin!r} runs here, but not on {hosts}",
    "add it to option plugins there",
    is_warning=True,
)


class PluginSupport(Part):
    """The fast path is off, because it opens connections by what it learned from others."""

    switch_only = (SwitchOnly(lambda view, port: True, ()),)

    def __init__(self, engine: Engine, entries: tuple[str, ...]) -> None:
        self._engine = engine
        self._entries = entries
        self._plugins = load(entries)
        self._changed = engine.wakes_on("port", "network", "host")
        engine.change([Change(Plugins, "", self._plugins)])

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, plugins=self._entries)

    async def run(self) -> None:
        while True:
            self._changed.clear()
            self._engine.faults.set("plugins", *self._failures(), *self._absences())
            await self._changed.wait()
            await self._engine.switch_idle()

    def _failures(self) -> Iterator[Fault]:
        view = self._engine.view
        errors: dict[Plugin, list[tuple[str, str]]] = {}
        for port in view.all(Port):
            for outcome in (each for each in outcomes(Lens(view), port.id) if each.error):
                errors.setdefault(outcome.plugin, []).append((port.shown_name, outcome.error))
        for plugin in self._plugins.loaded:
            effect = "without it" if plugin.is_optional else "closed"
            if plugin.error:
                yield NOT_LOADED(plugin=plugin.name, error=plugin.error, closed_or_without_it=effect)
            elif failed := errors.get(plugin):
                name, error = min(failed)
                ports = _some(name, len(failed), "port")
                yield FAILED(plugin=plugin.name, ports=ports, error=error, closed_or_without_it=effect)

    def _absences(self) -> Iterator[Fault]:
        """The first host with a plugin reports those without it, whose agents may know nothing of plugins."""
        here, hosts = self._engine.view.host, self._engine.view.all(LiveHost)
        others = {each.name: set(map(name_of, each.plugins)) for each in hosts if each.name != here}
        for name in sorted({each.name for each in self._plugins.loaded if not each.error}):
            lacking = {host for host, names in others.items() if name not in names}
            if lacking and all(here < host for host in others.keys() - lacking):
                yield NOT_EVERYWHERE(plugin=name, hosts=_some(min(lacking), len(lacking), "host"))


def _some(first: str, count: int, noun: str) -> str:
    return f"{noun} {first!r}" if count == 1 else f"{counted(count, noun)}, such as {first!r}"


def parts(driver: Driver) -> Iterator[Part]:
    if entries := driver.config.of(PluginOptions).plugins:
        yield PluginSupport(driver.engine, entries)
