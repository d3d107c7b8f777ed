"""The settings of a running Traefik that restrict its Docker provider. Functions block.

They are read from its process, because an entrypoint may add arguments or write the file. Traefik takes all
settings from the first source that it finds: a file, its arguments, or its environment.
Source: Traefik, cmd/traefik/traefik.go and pkg/cli; traefik/paerser, flag/flagparser.go.
"""

import os
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise, product
from pathlib import Path

import msgspec

from plait.docker.traefik.constraints import Constraints
from plait.docker.traefik.routes import USUAL_RULE
from plait.manifest.text.nodes import Node, YamlParser
from plait.model.checks import Invalid
from plait.model.engines.traefik import Version
from plait.net.containers import foreign_files
from plait.runtime.input_file import document_text, read_bytes

PROCESSES = Path("/proc")
_UNKNOWN = "its settings, which may have constraints, can't be read"


class Settings(msgspec.Struct, frozen=True):
    """`process`: its folder in /proc; "" if no Traefik runs. `least_version`: as its settings prove."""

    expression: str = ""
    default_rule: str = USUAL_RULE
    least_version: Version | None = None
    process: str = ""

    @property
    def constraints(self) -> Constraints:
        return Constraints(self.expression)


def read(namespace: Path) -> Settings:
    """Return the settings of the Traefik in a network namespace. Raises Invalid."""
    try:
        processes = dict(_processes_in(namespace))
        named = [process for process, name in processes.items() if name.startswith("traefik")]
        for process in named or processes:
            given = _given_to(process)
            if "providers.http.endpoint" in given:
                expression = given.get("providers.docker.constraints", "")
                Constraints(expression)  # It raises for a mistake.
                return Settings(
                    expression=expression,
                    default_rule=given.get("providers.docker.defaultrule", USUAL_RULE),
                    least_version=(3, 7, 0) if "providers.precedence" in given else None,
                    process=str(process),
                )
            if "configfile" in given:
                raise Invalid(f"{_UNKNOWN} ({given['configfile']!r} is gone)", "restore that file")
    except OSError as error:
        raise Invalid(f"{_UNKNOWN} ({error.strerror})", "restart it") from None
    if named or not processes:
        raise Invalid(f"{_UNKNOWN} (none has providers.http.endpoint)", "set that, and restart it")
    return Settings()


def _processes_in(namespace: Path) -> Iterator[tuple[Path, str]]:
    """Yield each process with its program's name."""
    wanted = namespace.stat()
    for process in PROCESSES.glob("[0-9]*"):
        with suppress(OSError):
            if os.path.samestat(wanted, (process / "ns/net").stat()):
                yield process, os.fsdecode((process / "comm").read_bytes())


def _given_to(process: Path) -> dict[str, str]:
    """Return a process's settings by their paths in lower case; none if it has ended."""
    try:
        _, *arguments = _words(process / "cmdline")
        environment = dict(word.partition("=")[::2] for word in _words(process / "environ"))
        folder = os.readlink(process / "cwd")
    except (FileNotFoundError, ProcessLookupError):
        return {}
    if arguments[:1] == ["healthcheck"]:
        return {}
    flags = _flags(arguments)
    for path in _usual_files(flags.get("configfile", ""), environment):
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            foreign_files.regular_file(process / "root", Path(folder, path)) as file,
        ):
            return _of_file(path, file)
    if arguments:
        return flags
    return {
        name.removeprefix("TRAEFIK_").replace("_", ".").lower(): value
        for name, value in environment.items()
        if name.startswith("TRAEFIK_")
    }


def _words(file: Path) -> list[str]:
    return os.fsdecode(file.read_bytes()).removesuffix("\0").split("\0")


def _flags(arguments: Sequence[str]) -> dict[str, str]:
    flags = {}
    for word, following in pairwise((*arguments, "")):
        if word.startswith("-"):
            name, has_value, value = word.lstrip("-").partition("=")
            flags[name.lower()] = value if has_value else following
    return flags


def _usual_files(named: str, environment: Mapping[str, str]) -> Iterator[str]:
    if named.strip():
        yield named
    folders = (
        "/etc/traefik",
        environment.get("XDG_CONFIG_HOME", ""),
        f"{environment.get('HOME', '')}/.config",
        ".",
    )
    for folder, suffix in product(folders, ("toml", "yaml", "yml")):
        yield f"{folder}/traefik.{suffix}"


def _of_file(path: str, file: Path) -> dict[str, str]:
    try:
        text = document_text(read_bytes(file))
        if path.lower().endswith(".toml"):
            return dict(_flattened(tomllib.loads(text)))
        return dict(_flattened(next(iter(YamlParser().documents(path, text)), None)))
    except (Invalid, ValueError, RecursionError):
        raise Invalid(f"{_UNKNOWN} ({path!r} has a mistake)", "correct that file") from None


def _flattened(value: object, *path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, Node):
        value = value.value
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _flattened(inner, *path, name.lower())
    elif value is not None:
        yield ".".join(path), str(value)
