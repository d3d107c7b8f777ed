"""Options and their values: a flag comes before the environment, then the file, then the default.

An option is declared once, as a field of a frozen dataclass: `name: Annotated[type, Option(...)] = default`.
A default may name other options in braces: `unix:{ovs_rundir}/db.sock`.
"""

import math
import tomllib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, dataclass, fields
from enum import Enum
from itertools import pairwise, product
from pathlib import Path
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from plait.model.messages import PlaitError
from plait.runtime.input_file import read_text

ENVIRONMENT_PREFIX = "PLAIT_"
HIDDEN = "***"
"""Shown instead of a secret."""

C = TypeVar("C")

_TYPOGRAPHIC = dict.fromkeys("“”„«»‘’‚", "a straight quote") | {"\N{NO-BREAK SPACE}": "a plain space"}


class ConfigError(PlaitError, ValueError):
    """An option is invalid. The message names the option, its value, its source and the valid values."""


@dataclass(frozen=True, slots=True)
class Option:
    """The documentation and the limits of an option.

    `effect`: its effect, and the cost of a larger or other value. `low` and `high` bound numbers, both
    included. `automatic` describes the behaviour without a value, if the option has no default.
    `first_file_wins`: the cluster's file only gives a default, which the operator's file replaces.
    """

    effect: str
    unit: str = ""
    low: float = -math.inf
    high: float = math.inf
    automatic: str = ""
    is_secret: bool = False
    first_file_wins: bool = False


@dataclass(frozen=True, slots=True)
class Declared:
    """An option with all fields of its declaration."""

    name: str
    kind: Any
    is_optional: bool
    default: Any
    option: Option

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def variable(self) -> str:
        return ENVIRONMENT_PREFIX + self.name.upper()

    @property
    def choices(self) -> tuple[str, ...]:
        """The values that it may have (each of them, for a list); empty if there are too many to list."""
        kind = get_args(self.kind)[0] if get_origin(self.kind) is tuple else self.kind
        return tuple(str(member.value) for member in kind) if issubclass(kind, Enum) else ()

    @property
    def default_text(self) -> str:
        """The default as people read and write it."""
        if self.option.automatic:
            return self.option.automatic
        if isinstance(self.default, tuple):
            return ",".join(map(str, self.default))
        if isinstance(self.default, bool):
            return str(self.default).lower()
        return str(self.default).replace("{", "<").replace("}", ">")


_DECLARED: dict[type[Any], tuple[Declared, ...]] = {}
"""The agent's self-checks load its options every few seconds."""


def declared(config: type[Any]) -> tuple[Declared, ...]:
    """The options of a config class, in the order of declaration."""
    if config not in _DECLARED:
        hints = get_type_hints(config, include_extras=True)
        _DECLARED[config] = tuple(_declared(f.name, hints[f.name], f.default) for f in fields(config))
    return _DECLARED[config]


def resolve(
    config: type[C],
    *,
    flags: Mapping[str, str | None],
    environment: Mapping[str, str],
    files: Sequence[Path],
    facts: Mapping[str, str],
    others: Collection[str] = (),
    read: Callable[[Path], dict[str, Any]] | None = None,
) -> C:
    """The config from all its sources; of several `files` a later one comes first. Raises ConfigError.

    `facts` are what defaults may name in braces besides other options; `others` are names in the file that
    another program reads. `read` returns a file's values in place of `read_toml`.
    """
    options = {declaration.name: declaration for declaration in declared(config)}
    given = given_values(config, flags=flags, environment=environment, files=files, others=others, read=read)
    values = {name: _parse(options[name], value, source) for name, (value, source) in given.items()}
    return config(**_with_defaults(options, values, facts))


def overruled_options(config: type[Any], files: Sequence[Path]) -> Iterator[tuple[str, Path, Path]]:
    """Yield each option that a later file gives another value, with both files. Raises ConfigError."""
    contents = {file: read_toml(file) for file in files}
    for declaration, (first, later) in product(declared(config), pairwise(files)):
        name = declaration.name
        if name not in contents[first] or name not in contents[later] or declaration.option.first_file_wins:
            continue
        in_force = _parse(declaration, contents[later][name], f"in {later}")
        with suppress(ConfigError):  # The value is never used, so it may be any.
            if _parse(declaration, contents[first][name], f"in {first}") == in_force:
                continue
        yield name, first, later


def given_values(
    config: type[Any],
    *,
    flags: Mapping[str, str | None],
    environment: Mapping[str, str],
    files: Sequence[Path],
    others: Collection[str],
    read: Callable[[Path], dict[str, Any]] | None = None,
) -> dict[str, tuple[Any, str]]:
    """Return the options that are set, as written, and where: "in FILE", "by --flag". Raises ConfigError."""
    options = {declaration.name: declaration for declaration in declared(config)}
    given: dict[str, tuple[Any, str]] = {}
    for file in files:
        in_file = (read or read_toml)(file)
        refuse_unknown(in_file, (*options, *others), file)
        for name, value in in_file.items():
            if name in options and (name not in given or not options[name].option.first_file_wins):
                given[name] = (value, f"in {file}")
    given.update(_from_environment(environment, options))
    for name, value in flags.items():
        if value is not None:
            given[name] = (value, f"by {options[name].flag}")
    return given


def _declared(name: str, hint: Any, default: Any) -> Declared:
    kind, option = get_args(hint)
    if default is MISSING or not isinstance(option, Option):
        raise TypeError(f"option {name!r} needs an Option and a default")
    alternatives = get_args(kind) if get_origin(kind) is not tuple else ()
    is_optional = type(None) in alternatives
    if is_optional:
        (kind,) = (member for member in alternatives if member is not type(None))
    return Declared(name, kind, is_optional, default, option)


def read_toml(file: Path) -> dict[str, Any]:
    """Return the options that the file sets. Raises ConfigError."""
    text = ""
    try:
        text = read_text(file)
        return tomllib.loads(text)
    except PermissionError as error:
        problem = f"configuration file {file} can't be read ({error.strerror})"
        raise ConfigError(problem, "run this with sudo, or name another file in $PLAIT_CONFIG") from None
    except OSError as error:
        raise ConfigError(f"configuration file {file} can't be read: {error.strerror}") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ConfigError(f"configuration file {file} is not TOML: {error}{_typography_hint(text)}") from None


def _typography_hint(text: str) -> str:
    """Name the first character that a word processor put for a plain one, and the remedy; "" without any."""
    for number, line in enumerate(text.splitlines(), 1):
        for written, meant in _TYPOGRAPHIC.items():
            if written in line.partition("#")[0]:
                return f"; line {number} has {written!r}: write {meant}"
    return ""


def refuse_unknown(found: Mapping[str, Any], options: Collection[str], file: Path) -> None:
    """Raises ConfigError for the first name in `file` that is no option."""
    for name, value in found.items():
        if name in options:
            continue
        if isinstance(value, dict):
            raise ConfigError(
                f"{file} has a table [{name}]", "options belong at the top level, so remove that line"
            )
        raise ConfigError(f"unknown option {name!r} in {file}", _suggestion(name, options))


def _from_environment(
    environment: Mapping[str, str], options: Mapping[str, Declared]
) -> dict[str, tuple[str, str]]:
    """Read the environment. Typos are refused, but orchestrators' variables with our prefix are ignored."""
    by_variable = {declaration.variable: declaration for declaration in options.values()}
    given: dict[str, tuple[str, str]] = {}
    for variable, value in environment.items():
        if variable in by_variable:
            given[by_variable[variable].name] = (value, f"by ${variable}")
        elif variable.startswith(ENVIRONMENT_PREFIX):
            near = _closest_name(variable, by_variable, 0.9)
            if near:
                raise ConfigError(f"unknown option ${variable} in the environment", f"did you mean ${near}?")
    return given


def _closest_name(name: str, known: Collection[str], cutoff: float) -> str | None:
    # Imported late, because every command runs this module and few have a typo.
    from difflib import get_close_matches

    return next(iter(get_close_matches(name, known, n=1, cutoff=cutoff)), None)


def _suggestion(name: str, options: Collection[str]) -> str:
    near = _closest_name(name.replace("-", "_"), options, 0.6)
    return f"did you mean {near!r}?" if near else f"options are {', '.join(options)}"


def _with_defaults(
    options: Mapping[str, Declared], values: Mapping[str, Any], facts: Mapping[str, str]
) -> dict[str, Any]:
    complete = {name: values.get(name, declaration.default) for name, declaration in options.items()}
    for name, declaration in options.items():
        if name not in values and isinstance(declaration.default, str):
            complete[name] = declaration.default.format_map({**facts, **complete})
    return complete


def _parse(declaration: Declared, value: Any, source: str) -> Any:
    """A value as it comes from TOML, a variable or a flag, in the option's type."""
    if value == "" and declaration.is_optional:
        return None
    try:
        if get_origin(declaration.kind) is not tuple:
            return _parse_scalar(declaration, declaration.kind, value)
        parts = [part.strip() for part in value.split(",")] if isinstance(value, str) else value
        if declaration.default == () and parts in ([], [""]):
            return ()
        if not isinstance(parts, list) or not parts:
            raise ValueError("a comma-separated list of names")
        kind = get_args(declaration.kind)[0]
        return tuple(dict.fromkeys(_parse_scalar(declaration, kind, part) for part in parts))
    except ValueError as wanted:
        shown = HIDDEN if declaration.option.is_secret else repr(value)
        raise ConfigError(
            f"option {declaration.name} = {shown} ({source}) is wrong", f"it takes {wanted}"
        ) from None


def _parse_scalar(declaration: Declared, kind: Any, value: Any) -> Any:
    """Parse one value. Raises ValueError with a description of the valid values."""
    if issubclass(kind, Enum):
        choice = value.strip().lower() if isinstance(value, str) else value
        if choice not in declaration.choices:
            raise ValueError(f"{', '.join(declaration.choices[:-1])} or {declaration.choices[-1]}")
        return kind(choice)
    if kind in (int, float):
        return _parse_number(declaration, kind, value)
    if kind is bool:
        if str(value).lower() not in ("true", "false"):
            raise ValueError("true or false")
        return str(value).lower() == "true"
    if not isinstance(value, str) or not value:
        raise ValueError("a text")
    return kind(value)


def _parse_number(declaration: Declared, kind: Any, value: Any) -> Any:
    number = math.nan
    if isinstance(value, str):
        with suppress(ValueError):
            number = kind(value)
    elif isinstance(value, int | kind) and not isinstance(value, bool):
        number = kind(value)
    if not declaration.option.low <= number <= declaration.option.high:
        expected = "a whole number" if kind is int else "a number"
        option = declaration.option
        raise ValueError(f"{expected} from {option.low:g} to {option.high:g} ({option.unit})")
    return number


_Options = TypeVar("_Options", bound="FeatureOptions")


class FeatureOptions:
    """The base of a feature's dataclass of options. `Config` inherits from those of all features."""

    def check(self) -> None:
        """Raises ConfigError."""

    def of(self, options: type[_Options]) -> _Options:
        """Return the configuration with the type of one feature's options."""
        assert isinstance(self, options)
        return self
