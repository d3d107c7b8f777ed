"""The names that Plait's user docs offer to scripts and programs, one a line.

The docs tell programs to import `Intent` and the types in its signatures from `plait.intent`, all of
`plait.plugin`, and some modules of `plait.store`. This file also runs with the source of a release.
"""

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache, cached_property
from importlib import import_module
from types import FunctionType, ModuleType
from typing import ForwardRef, Literal, TypeVar, get_args, get_origin

import click

import plait.intent
import plait.plugin
from plait.api.resources import RESOURCES
from plait.api.rest.operations import RestOperation
from plait.cli.main import cli
from plait.frontends.engines import labels
from plait.store.memory import MemoryStore

if plait.__version__ == "0.5.0":
    from plait.cli.cluster.agent import OPTIONS
    from plait.doctor.document import declared
else:
    from plait.cli.daemons.agent import OPTIONS
    from plait.doctor.fault_catalogue import declared

STORE_MODULES = ("api", "url", "limits", "interest", "remote", "remote.connection", "remote.store")
STORE_MODULES += ("remote.arguments", "remote.servers", "ordered", "ordered.log", "ordered.connection")
STORE_MODULES += ("ordered.pulses",)
"""The modules that drivers of other packages may import."""
_UNDOCUMENTED_LABELS = ("plait.group",)
_FIELDS = ("__dataclass_fields__", "__struct_fields__", "_fields", "__members__")
_FIELDS += ("__required_keys__", "__optional_keys__")


@cache
def surface() -> list[str]:
    """Return the commands, flags, routes, fields, public Python names, options, labels and fault codes."""
    return sorted({*_commands(cli, "plait"), *_routes(), *_intent(), *_store(), *_plugin(), *_declared()})


def _plugin() -> Iterator[str]:
    for name in plait.plugin.__all__:
        yield from _described(f"plait.plugin.{name}", getattr(plait.plugin, name))


def _declared() -> Iterator[str]:
    yield from (f"option {option.name}" for option in OPTIONS)
    yield from (f"label {name}" for name in labels.ALL if name not in _UNDOCUMENTED_LABELS)
    yield from (f"fault {kind.code}" for kind in declared())


def _commands(command: click.Command, path: str) -> Iterator[str]:
    if command.hidden:
        return
    yield f"command {path}"
    context = click.Context(command)
    for param in command.params:
        is_option = isinstance(param, click.Option)
        for flag in (*param.opts, *param.secondary_opts) if is_option else ():
            yield f"command {path} {flag}"
    if isinstance(command, click.Group):
        for name in {*command.list_commands(context), *getattr(command, "lazy", ())}:
            yield from _commands(command.get_command(context, name), f"{path} {name}")


def _routes() -> Iterator[str]:
    for resource in RESOURCES:
        route = f"route {resource.method} {resource.path.replace(':path', '')}"
        yield route
        yield from (f"{route} {field}" for field in RestOperation(resource).fields)


def _intent() -> Iterator[str]:
    types = {plait.intent.Intent, *signature_types()}
    for name in plait.intent.__all__:
        thing = getattr(plait.intent, name)
        if thing in types or (inspect.isclass(thing) and issubclass(thing, Exception)):
            yield from _described(f"plait.intent.{name}", thing)
    for name, part in _parts().items():
        yield f"python plait.intent.Intent.{name}"
        yield from _members(f"plait.intent.Intent.{name}", part)


def _parts() -> dict[str, type]:
    intent = plait.intent.Intent(MemoryStore())
    found = {name: type(getattr(intent, name)) for name in dir(intent) if not name.startswith("_")}
    ours = ("plait.intent.", "plait.features.")
    return {name: part for name, part in found.items() if part.__module__.startswith(ours)}


def signature_types() -> set[type]:
    """Return Plait's types that the methods of `plait.intent` take or return, and those of their fields."""
    found: set[type] = set()

    def visit(hint: object, module: str) -> None:
        if isinstance(hint, str | ForwardRef):
            hint = eval(getattr(hint, "__forward_arg__", hint), _names_for_types(module))
        if get_origin(hint) is Literal or isinstance(hint, TypeVar):
            return
        for each in hint if isinstance(hint, list) else get_args(hint):
            visit(each, module)
        kind = get_origin(hint) or hint
        if inspect.isclass(kind) and kind.__module__.startswith("plait.") and kind not in found:
            found.add(kind)
            for base in kind.__mro__ if kind is not plait.intent.Intent else ():
                annotated(base)

    def annotated(thing: type | FunctionType) -> None:
        for name, hint in inspect.get_annotations(thing).items():
            if not name.startswith("_") and thing.__module__.startswith("plait."):
                visit(hint, thing.__module__)

    for part in _parts().values():
        for base in getattr(part, "__orig_bases__", ()):
            visit(list(get_args(base)), part.__module__)
        for name, method in inspect.getmembers(part, inspect.isfunction):
            if not name.startswith("_"):
                annotated(method)
    for kind in (plait.intent.Intent, plait.intent.NotFound):
        annotated(kind.__init__)
    return found


@cache
def _names_for_types(name: str) -> dict[str, object]:
    """Return the names of a module, with those that it imports only for type checkers."""
    names = dict(vars(sys.modules[name]))
    for node in ast.parse(inspect.getsource(sys.modules[name])).body:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            exec(ast.unparse(node.body), names)
    return names


def _store() -> Iterator[str]:
    for name in STORE_MODULES:
        module = import_module(f"plait.store.{name}")
        yield f"python {module.__name__}"
        for each in _defined(module):
            yield from _described(f"{module.__name__}.{each}", getattr(module, each))


def _defined(module: ModuleType) -> Iterator[str]:
    """Yield the public names that a module defines, without those that it only imports."""
    for node in ast.parse(inspect.getsource(module)).body:
        targets = getattr(node, "targets", None) or [getattr(node, "target", node)]
        for name in (getattr(each, "id", None) or getattr(each, "name", "_") for each in targets):
            if not name.startswith("_"):
                yield name


def _described(path: str, thing: object) -> Iterator[str]:
    yield f"python {path}"
    if inspect.isclass(thing):
        yield from _members(path, thing)
        fields = (name for each in _FIELDS for name in getattr(thing, each, ()))
        yield from (f"python {path}.{name}" for name in fields if not name.startswith("_"))
    elif inspect.isfunction(thing):
        for name, parameter in inspect.signature(thing).parameters.items():
            if parameter.kind is parameter.KEYWORD_ONLY:
                yield f"python {path}({name}=)"
            elif parameter.kind is parameter.VAR_KEYWORD:
                for settings in get_args(parameter.annotation):  # Unpack[a TypedDict]
                    yield from (f"python {path}({each}=)" for each in settings.__annotations__)


def _members(path: str, kind: type) -> Iterator[str]:
    for name, member in inspect.getmembers(kind):
        is_method = inspect.isfunction(member) or isinstance(member, property | cached_property)
        if is_method and not name.startswith("_"):
            yield from _described(f"{path}.{name}", member)


if __name__ == "__main__":
    print("\n".join(surface()))
