"""The files and variables that Compose takes for a project. Compose is asked, because its versions differ.

No version prints the names of a project's files. So Compose searches a tree of stand-ins, each of which adds
its number to a list. Functions raise Invalid.
"""

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

from plait.docker.compose.client import Compose
from plait.model.checks import Invalid

STANDARD_INPUT = Path("-")
_STAND_IN = "plait-stand-in"
_VARIABLES = ("COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR", "COMPOSE_REMOVE_ORPHANS")


@dataclass(frozen=True, slots=True)
class ComposeSources:
    """`files`: the project's, in their order. `env_files`: those that are named in place of `.env`.

    `path`: the folder in which Compose is to run. `usual_files`: those that it finds from there by itself.
    `variables`: Compose's own, from the environment and the env files.
    """

    path: Path
    files: tuple[Path, ...]
    usual_files: tuple[Path, ...]
    env_files: tuple[Path, ...]
    reads_env_file: bool
    variables: Mapping[str, str]


def ask_sources(
    compose: Compose, files: Sequence[Path], env_files: Sequence[Path], name: str | None
) -> ComposeSources:
    """Return the sources for Compose's options `--file`, `--env-file` and `--project-name`."""
    listed = os.environ.get("COMPOSE_ENV_FILES", "").split(",")  # It is the default of `--env-file`.
    env_files = env_files or [Path(file) for file in listed if file]
    path = _folder_of(files) if files and not env_files else Path.cwd()
    usual_files, reads_dot_env = _search(compose, path)
    options = [f"--project-name={name}"] if name else []
    options += (f"--env-file={file}" for file in env_files)
    compose = compose.with_options(*options)
    variables = _variables(compose, path)
    if not files:
        named = variables.get("COMPOSE_FILE", "").split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")
        files = [Path(file) for file in named if file] or usual_files
    if not files:
        raise Invalid("there is no compose.yaml in this folder or above it", "name the project's files by -f")
    if not env_files and _folder_of(files) != path:
        variables = _variables(compose, _folder_of(files)) | variables
    reads_env_file = bool(env_files) or reads_dot_env
    return ComposeSources(path, tuple(files), usual_files, tuple(env_files), reads_env_file, variables)


def _folder_of(files: Sequence[Path]) -> Path:
    return Path(os.path.abspath(next((file.parent for file in files if file != STANDARD_INPUT), "")))


def _stand_in(**fields: Sequence[str]) -> str:
    return json.dumps({"name": _STAND_IN, "services": {_STAND_IN: {"image": _STAND_IN, **fields}}})


def _variables(compose: Compose, folder: Path) -> dict[str, str]:
    """Return those that are set for a project in a folder."""
    asking = replace(compose, stdin=_stand_in(environment=_VARIABLES))
    config = asking.with_options(f"--project-directory={folder}", "--file=-").active_config()
    values = config.services[_STAND_IN].environment
    variables = {name: value.replace("$$", "$") for name, value in values.items() if value is not None}
    return variables | ({} if config.name == _STAND_IN else {"COMPOSE_PROJECT_NAME": config.name})


def _search(compose: Compose, path: Path) -> tuple[tuple[Path, ...], bool]:
    """Return the files that Compose finds from a folder by itself, and whether it reads `.env`."""
    folders = (path, *path.parents)
    files = [file for folder in folders for file in folder.glob("*compose*.y*ml") if os.path.exists(file)]
    naming = ("COMPOSE_FILE", "COMPOSE_ENV_FILES", "COMPOSE_PROJECT_NAME")
    environment = {name: value for name, value in os.environ.items() if name not in naming}
    with TemporaryDirectory() as top:
        Path(top, "compose.yaml").write_text(_stand_in())  # It ends the search below the real folders.
        Path(f"{top}/tree{path}").mkdir(parents=True)
        for copy in (top, *(f"{top}/tree{folder}" for folder in folders)):
            Path(copy, ".env").write_text("COMPOSE_PROJECT_NAME=read")
        for number, file in enumerate(files):
            Path(f"{top}/tree{file}").write_text(_stand_in(dns_search=[str(number)]))
        config = replace(compose, folder=Path(f"{top}/tree{path}"), environment=environment).active_config()
    return tuple(files[int(n)] for n in config.services[_STAND_IN].dns_search), config.name != _STAND_IN
