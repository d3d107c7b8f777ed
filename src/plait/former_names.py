"""The names under which earlier releases had the types that `plait.intent` takes and returns.

A module that is gone is made up when a program imports it. A module that still exists calls `restore`.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


def _names(*unchanged: str, **renamed: str) -> dict[str, str]:
    return {each: each for each in unchanged} | renamed


FORMER_NAMES = {
    "plait.intent.chains": _names(),
    "plait.intent.chains.chains": _names(Course="ChainSettings"),
    "plait.intent.chains.functions": _names(Settings="FunctionSettings"),
    "plait.intent.connections": _names("Connection", Pair="PairPolicy"),
    "plait.intent.errors": _names(Sought="SoughtName"),
    "plait.intent.hosts": _names("HostState"),
    "plait.intent.networks.qos": _names(Kind="QosTarget"),
    "plait.intent.peerings": _names("Peer", "PeeringState"),
    "plait.intent.policy.connections": _names(Pair="PairPolicy"),
    "plait.intent.port_spec": _names("PortSpec"),
    "plait.intent.publishing": _names("PortNumber"),
    "plait.intent.qos": _names(Kind="QosTarget", QosWish="QosChange"),
    "plait.intent.routing.router_checks": _names("RouterState"),
    "plait.intent.service_spec": _names("ServiceSpec", HealthWish="HealthCheckChange"),
    "plait.intent.service_state": _names("BackendState", "ServiceState"),
    "plait.intent.surroundings": _names("RouterState"),
    "plait.intent.told": _names(Told="EndpointSettings"),
    "plait.model.chains": _names(
        "Chain", "Function", "Member", "OnFailure", "PortRange", Mode="FunctionMode"
    ),
    "plait.model.external": _names(Exit="HostSnatAddresses", V6Way="V6Egress"),
    "plait.model.metadata": _names("Metadata", "MetadataSettings"),
    "plait.model.mirrors": _names("Mirror", Copied="MirrorDirection", Tapped="MirrorEnd"),
}
"""For each former module: its names, each with the name under which `plait.intent` exports the type."""


def restore(module: str) -> None:
    """Let a module offer its former names. Type checkers don't see them, so new code can't use them."""

    def find(name: str) -> object:
        if name not in FORMER_NAMES[module]:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return getattr(import_module("plait.intent"), FORMER_NAMES[module][name])

    vars(sys.modules[module])["__getattr__"] = find


class FormerModules:
    """The finder and loader of the modules that are gone. It is last in `sys.meta_path`."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in FORMER_NAMES:
            return None
        # Importing importlib.abc for its base class would slow every command down.
        return ModuleSpec(name, self, is_package=not FORMER_NAMES[name])  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Leave the creation to Python."""

    def exec_module(self, module: ModuleType) -> None:
        restore(module.__name__)
