"""Finding a project's files and variables, as Compose does.

Source: Docker's manual, "How Compose works" and "Configure pre-defined environment variables".
"""

import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from plait.compose.variables import with_env_file
from plait.input_file import MAX_CONFIGURATION_BYTES, decoded, read_text
from plait.model.checks import Invalid

STANDARD_INPUT = Path("-")
_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)


@dataclass(frozen=True, slots=True)
class Sources:
    """The files of a project in their order, its folder, and the variables for them."""

    files: tuple[Path, ...]
    folder: Path
    variables: Mapping[str, str]


def find(files: Sequence[Path], env_files: Sequence[Path], environment: Mapping[str, str]) -> Sources:
    """Return the sources for Compose's options `--file` and `--env-file`. Raises Invalid."""
    variables = dict(environment)
    for file in env_files:
        variables = with_env_file(str(file), text_of(file), variables, fixed=environment)
    if not files:
        variables = variables if env_files else _with_dot_env(Path(), variables)
        named = variables.get("COMPOSE_FILE", "").split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")
        files = [Path(each) for each in named if each] or _default_files()
    folder = next((each.parent for each in files if each != STANDARD_INPUT), Path())
    variables = variables if env_files else _with_dot_env(folder, variables)
    return Sources(tuple(files), Path(os.path.abspath(folder)), variables)


def text_of(file: Path) -> str:
    """Return the text of a file, or of standard input. Raises Invalid."""
    try:
        if file != STANDARD_INPUT:
            return read_text(file)
        content = sys.stdin.buffer.read(MAX_CONFIGURATION_BYTES + 1)
        if len(content) > MAX_CONFIGURATION_BYTES:
            raise Invalid(
                f"standard input has more than {MAX_CONFIGURATION_BYTES:,} bytes: give a compose file"
            )
        return decoded(content)
    except OSError as error:
        raise Invalid(f"{file} can't be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise Invalid(f"{file} is no text: save it as UTF-8") from None


def _with_dot_env(folder: Path, variables: Mapping[str, str]) -> dict[str, str]:
    file = folder / ".env"
    return with_env_file(str(file), text_of(file) if os.path.isfile(file) else "", variables, fixed=variables)


def _default_files() -> list[Path]:
    """Return the file of this folder or of the nearest one above it, and its override file."""
    for folder in (Path(), *Path.cwd().parents):
        main, overrides = (
            [folder / name for name in names if os.path.exists(folder / name)]
            for names in (_NAMES, _OVERRIDES)
        )
        if main:
            return [main[0], *overrides[:1]]
    raise Invalid("there is no compose.yaml in this folder or above it: name the project's files by -f")
