"""Finds plugins among the installed packages."""

from collections.abc import Iterable

from plait.features.plugins.view import Plugin, Plugins, error_text

ENTRY_POINTS = "plait.plugins"


def name_of(entry: str) -> str:
    """Return the name in an entry of the option."""
    return "".join(entry.split()[:1]).removesuffix("?")


def load(entries: Iterable[str]) -> Plugins:
    """Return a plugin for each entry of the option, also for one that can't be loaded. Blocks."""
    return Plugins(tuple(map(_load, entries)))


def _load(entry: str) -> Plugin:
    from importlib.metadata import entry_points

    name, (first, *arguments) = name_of(entry), entry.split() or [""]
    installed, is_optional = entry_points(group=ENTRY_POINTS), first != name
    if name not in installed.names:
        others = f", only {', '.join(sorted(installed.names))}" if installed else ""
        return Plugin(name, None, is_optional, f"it is not installed{others}")
    try:
        app = installed[name].load()(arguments)
    except (Exception, SystemExit) as error:  # Another package's code must not end the agent.
        return Plugin(name, None, is_optional, error_text(error))
    if not callable(app):
        return Plugin(name, None, is_optional, "its entry point returns no function")
    return Plugin(name, app, is_optional)
