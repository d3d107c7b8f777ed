"""The plugins that a host has loaded, and their rules for its endpoints. Pure, if their apps are."""

from functools import lru_cache
from itertools import islice
from typing import NamedTuple

import msgspec

from plait.features import FeatureKey
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.plugin import MAX_RULES, Action, App, Endpoint, Rule, Stage

_CLOSED = tuple(Rule(stage, Action.DROP) for stage in Stage)


class Plugin(msgspec.Struct, frozen=True, eq=False):
    """An entry of the option. Without an `app`, `error` is the reason why it can't be loaded."""

    name: str
    app: App | None
    is_optional: bool = False
    error: str = ""


class Plugins(msgspec.Struct, frozen=True):
    """All plugins of the host. The record is not saved, because each agent loads them before it compiles."""

    loaded: tuple[Plugin, ...]


class Outcome(NamedTuple):
    """A plugin's rules for an endpoint. After an `error`, they close it, unless the plugin is optional."""

    plugin: Plugin
    rules: tuple[Rule, ...]
    error: str = ""


def outcomes(lens: Lens, id: str) -> list[Outcome]:
    """Return the outcome of each plugin for a port; none unless it is plugged in here."""
    if (plugins := lens.get(Plugins, "")) is None or lens.ofport(id) is None:
        return []
    if (port := lens.port(id)) is None or (network := lens.network(port.network)) is None:
        return []
    endpoint = Endpoint(
        name=port.name,
        network=network.name,
        project=port.project,
        addresses=port.ips,
        workload=port.workload or "",
    )
    return [_outcome(each, endpoint) for each in plugins.loaded]


def error_text(error: BaseException) -> str:
    return " ".join(f"{type(error).__name__}: {error}".split())[:200]


@lru_cache(maxsize=1024)
def _outcome(plugin: Plugin, endpoint: Endpoint) -> Outcome:
    fallback = () if plugin.is_optional else _CLOSED
    if plugin.app is None:
        return Outcome(plugin, fallback, plugin.error)
    try:
        rules = tuple(islice(plugin.app(endpoint), MAX_RULES + 1))
    except (Exception, SystemExit) as error:  # Another package's code must not end the agent.
        return Outcome(plugin, fallback, error_text(error))
    if len(rules) > MAX_RULES:
        return Outcome(plugin, fallback, f"it yields more than {MAX_RULES} rules")
    if others := [type(each).__name__ for each in rules if type(each) is not Rule]:
        return Outcome(plugin, fallback, f"it yields a {others[0]} instead of a Rule")
    return Outcome(plugin, rules)


EXTENSION = ViewExtension({Plugins: ViewKind(FeatureKey("plugins"))})
