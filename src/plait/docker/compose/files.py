"""A project's files and variables, as Compose finds them: `${NAME:-default}` in values, and the file `.env`.

Source: Docker's manual, "How Compose works" and "Configure pre-defined environment variables"; Compose
Specification, "Interpolation" and "Env_file format".
"""

import os
import re
import sys
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from plait.input_file import MAX_CONFIGURATION_BYTES, decoded, read_text
from plait.manifest.text.nodes import MAX_DEPTH, Position
from plait.model.checks import Invalid

STANDARD_INPUT = Path("-")
USUAL_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_NAMES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)

_NAME = r"[A-Za-z_][A-Za-z0-9_]*"
_TOKEN = re.compile(rf"\$\$|\$(?P<bare>{_NAME})|\$\{{(?:(?P<name>{_NAME})(?P<operator>:?[-+?]|(?=\}})))?|\}}")
_ASSIGNMENT = re.compile(
    r"""(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*
    (?:[=:][ \t]*(?:'(?P<literal>(?:\\.|[^'\\])*)'|"(?P<quoted>(?:\\.|[^"\\])*)"|(?!['" \t])(?P<plain>[^\n]*))
    |(?=\r?\n|\Z))""",
    re.VERBOSE | re.DOTALL,
)
_BETWEEN = re.compile(r"(?:\s|#.*)*")
_MAX_CHARACTERS = 1 << 20


@dataclass(frozen=True, slots=True)
class ComposeSources:
    """The files of a project in their order, its folder, and the variables for them."""

    files: tuple[Path, ...]
    folder: Path
    variables: Mapping[str, str]


def find(files: Sequence[Path], env_files: Sequence[Path], environment: Mapping[str, str]) -> ComposeSources:
    """Return the sources for Compose's options `--file` and `--env-file`. Raises Invalid."""
    variables = dict(environment)
    for file in env_files:
        variables = with_env_file(str(file), env_text_of(file), variables, fixed=environment)
    if not files:
        variables = variables if env_files else _with_dot_env(Path(), variables)
        named = variables.get("COMPOSE_FILE", "").split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")
        files = [Path(each) for each in named if each] or _default_files()
    folder = next((each.parent for each in files if each != STANDARD_INPUT), Path())
    variables = variables if env_files else _with_dot_env(folder, variables)
    return ComposeSources(tuple(files), Path(os.path.abspath(folder)), variables)


def text_of(file: Path, *, is_strict: bool = True) -> str:
    """Return the text of a file, or of standard input. Raises Invalid."""
    try:
        if file != STANDARD_INPUT:
            return read_text(file)
        content = sys.stdin.buffer.read(MAX_CONFIGURATION_BYTES + 1)
        if len(content) > MAX_CONFIGURATION_BYTES:
            raise Invalid(
                f"standard input has more than {MAX_CONFIGURATION_BYTES:,} bytes", "give a compose file"
            )
        return decoded(content)
    except OSError as error:
        raise Invalid(f"{file} can't be read: {error.strerror}") from None
    except UnicodeDecodeError as error:
        if not is_strict:
            return error.object.decode(errors="surrogateescape")
        raise Invalid(f"{file} is no text", "save it as UTF-8") from None


def env_text_of(file: Path) -> str:
    """As `text_of`. Compose takes any bytes in an env file."""
    return text_of(file, is_strict=False)


def _with_dot_env(folder: Path, variables: Mapping[str, str]) -> dict[str, str]:
    file = folder / ".env"
    return with_env_file(
        str(file), env_text_of(file) if os.path.isfile(file) else "", variables, fixed=variables
    )


def files_in(folder: Path) -> list[Path]:
    """Return the files that Compose finds in a folder by itself."""
    main, overrides = (
        [folder / name for name in names if os.path.exists(folder / name)]
        for names in (USUAL_NAMES, OVERRIDE_NAMES)
    )
    return main and [main[0], *overrides[:1]]


def _default_files() -> list[Path]:
    """Return the file of this folder or of the nearest one above it, and its override file."""
    for folder in (Path(), *Path.cwd().parents):
        if files := files_in(folder):
            return files
    raise Invalid("there is no compose.yaml in this folder or above it", "name the project's files by -f")


def interpolated(text: str, variables: Mapping[str, str]) -> str:
    """Return a text with the values of its variables; an unset one is empty. Raises Invalid."""
    return _expanded(text, 0, variables, depth=0, is_used=True)[0]


def _expanded(
    text: str, at: int, variables: Mapping[str, str], *, depth: int, is_used: bool
) -> tuple[str, int]:
    """Return the text from `at` to the brace that ends this depth, and the position behind it."""
    if depth > MAX_DEPTH:
        raise Invalid(f"variables are nested more than {MAX_DEPTH} deep")
    result = ""
    while token := _TOKEN.search(text, at):
        result, at = result + text[at : token.start()], token.end()
        if token[0] == "}" and depth:
            return result, at
        if token[0] in ("}", "$$"):
            result += token[0][0]
        elif token["bare"]:
            result += variables.get(token["bare"], "")
        elif not token["name"]:
            raise Invalid(f"{text!r} names no variable", "write ${NAME}, or $$ for a dollar sign")
        else:
            value, operator = variables.get(token["name"]), token["operator"]
            is_set = bool(value) if operator.startswith(":") else value is not None
            takes_rest = is_set == operator.endswith("+")
            rest, at = _expanded(text, at, variables, depth=depth + 1, is_used=is_used and takes_rest)
            if takes_rest and is_used and operator.endswith("?"):
                raise Invalid(f"variable {token['name']} is required", rest or "set it")
            result += rest if takes_rest else value or ""
        if len(result) > _MAX_CHARACTERS:
            raise Invalid(f"the value has more than {_MAX_CHARACTERS:,} characters, with its variables")
    if depth:
        raise Invalid(f"{text!r} lacks a closing brace")
    return result + text[at:], len(text)


def with_env_file(file: str, text: str, known: Mapping[str, str], *, fixed: Container[str]) -> dict[str, str]:
    """Return the `known` variables and those of an env file; it changes no `fixed` one. Raises Invalid."""
    variables, at, line, counted, size = dict(known), 0, 1, 0, 0
    while (at := _behind_comments(text, at)) < len(text):
        line, counted = line + text.count("\n", counted, at), at
        place = Position(file, line)
        found = _ASSIGNMENT.match(text, at)
        if found is None:
            raise place.error("the line sets no variable", "write NAME=VALUE, and close its quotes")
        at = found.end()
        try:
            value = _value(found, variables)
        except Invalid as error:
            raise place.error(error) from None
        if (size := size + len(value or "")) > len(text) + 16 * _MAX_CHARACTERS:
            raise place.error(f"variables add more than {16 * _MAX_CHARACTERS:,} characters", "use fewer")
        if value is not None and found["name"] not in fixed:
            variables[found["name"]] = value
    return variables


def _behind_comments(text: str, at: int) -> int:
    skipped = _BETWEEN.match(text, at)
    return skipped.end() if skipped else at


def _value(found: re.Match[str], variables: Mapping[str, str]) -> str | None:
    if found["literal"] is not None:
        return found["literal"].replace("\\'", "'")
    if found["quoted"] is not None:
        escapes = {"n": "\n", "r": "\r", "t": "\t", "$": "$$", '"': '"', "\\": "\\"}
        return interpolated(
            re.sub(r"\\(.)", lambda each: escapes.get(each[1], each[0]), found["quoted"]), variables
        )
    if found["plain"] is not None:
        return interpolated(found["plain"].partition(" #")[0].rstrip(), variables)
    return None
