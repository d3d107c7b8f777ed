"""Plugins in traces, which load them on the machine that runs the command."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from plait.diagnose.extension import Diagnosis
from plait.features.plugins.flows import TABLES
from plait.features.plugins.loading import load, name_of
from plait.features.plugins.priorities import InPluginEgress
from plait.features.plugins.view import Plugins, outcomes
from plait.flows.flow import Flow
from plait.flows.registers import PLUGIN
from plait.model.entities import LiveHost
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key
from plait.model.view.view import View
from plait.wire.openflow.oxm import decode_match


class PluginDiagnosis(Diagnosis):
    def complete(self, view: View) -> list[str]:
        if (host := view.get(LiveHost, view.host)) is None or not host.plugins:
            return []
        loaded = load(host.plugins).loaded
        usable = tuple(replace(each, is_optional=True) if each.error else each for each in loaded)
        view.apply([Change(Plugins, "", Plugins(usable))])
        return [
            f"plugin {each.name!r} of {host.name} is left out, because this machine can't load it "
            f"({each.error}): see 'plait status', or run this command there"
            for each in loaded
            if each.error
        ]

    def drop_reason(self, view: View, flow: Flow, owner: Key) -> str:
        if flow.table not in TABLES.values() or not isinstance(
            at := decode_match(flow.match).get(PLUGIN.field), int
        ):
            return ""
        plugin, _, error = outcomes(Lens(view), owner.id)[at]
        if error:
            return f"plugin {plugin.name!r} fails for this endpoint ({error})"
        return f"it matches rule {InPluginEgress.RULE.numbers.stop - flow.priority} of plugin {plugin.name!r}"

    def caveats(self, hosts: Iterable[LiveHost]) -> Iterator[str]:
        for name in sorted({name_of(each) for host in hosts for each in host.plugins}):
            yield f"plugin {name!r} may still drop it: 'plait trace' applies its rules"


DIAGNOSIS = PluginDiagnosis()
