"""One network as the files of its Compose project define it now.

The agent can't ask Compose: that may be in a container or on another machine, and the agent has no right to
run a user's programs. No message quotes a file, because an image's labels can name any file of the host.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from plait.docker.adoption.records import ProjectSource
from plait.docker.compose.client import Network
from plait.docker.compose.files import OVERRIDE_NAMES, USUAL_NAMES, env_text_of, interpolated, with_env_file
from plait.docker.compose.project import COMPOSE_TRUTHS, DEFAULT, OVERRIDE, RESET, fields_of, merged
from plait.manifest.text.nodes import Misstated, Node, YamlParser
from plait.model.checks import Invalid
from plait.model.docker import OVERRIDE_FILE
from plait.net import foreign_files

_NOTHING = Node(None, 0)
_SWITCHES = ("internal", "attachable", "enable_ipv4", "enable_ipv6", "external")
_VARIABLE = re.compile(r"\$\$|\$\{?([A-Za-z_][A-Za-z0-9_]*)")
_MOST_READS = 200


class Unreadable(Exception):
    """The definition is not known. The message says why."""


class ProjectFiles:
    """One reading of a project's files below `root`. Methods block."""

    def __init__(self, root: Path, source: ProjectSource) -> None:
        self.root = root
        self._source = source
        self._parser = YamlParser(own_tags=(RESET, OVERRIDE))
        self._changed_at: dict[Path, float | None] = {}
        self._reads = 0

    def is_outdated(self) -> bool:
        """Whether a file that `network` has looked for is another one now."""
        seen = self._changed_at.items()
        return any(foreign_files.changed_at(self.root, file) != before for file, before in seen)

    def network(self, key: str, name: str) -> Network | None:
        """Return the network `key`; None if the files lack it, or rename it. Raises Unreadable."""
        source = self._source
        try:
            known = {"COMPOSE_PROJECT_NAME": source.project}
            variables = self._variables(Path(source.folder), source.env_files, known)
            node, variables = self._find(key, Path(source.folder), self._files(), variables)
            if node is None and key != DEFAULT:
                return None
            fields = fields_of(node or _NOTHING)
            with suppress(Unreadable):  # Docker shows the name that a shell's variable has given.
                if _plain(fields.get("name", _NOTHING), variables) not in (None, name):
                    return None
            return _network(name, fields, variables)
        except Misstated as error:
            raise Unreadable(f"{error.place.file!r} has a mistake in line {error.place.line}") from None
        except (Invalid, msgspec.ValidationError):
            raise Unreadable(f"the files in {source.folder!r} have a mistake") from None

    def _files(self) -> list[Path]:
        """Containers don't name an override file that was added later, and has changed only a network."""
        files = [Path(self._source.folder, file) for file in self._source.files]
        if len(files) == 1 and files[0].name in USUAL_NAMES:
            for override in map(files[0].with_name, OVERRIDE_NAMES):
                if (self._look_for(override) or 0) > self._source.created_at:
                    return [*files, override]
        return [file for file in files if file.name != OVERRIDE_FILE]

    def _find(
        self, key: str, folder: Path, files: Iterable[Path], variables: Mapping[str, str]
    ) -> tuple[Node | None, Mapping[str, str]]:
        """Return a network of these files or of those that they include, and the variables for it."""
        networks, in_force = _NOTHING, variables
        for file in files:
            for document in map(fields_of, self._parser.documents(str(file), self._text(file))):
                for entry in _listed(_plain(document.get("include", _NOTHING), variables)):
                    included, its_variables = self._included(key, folder, entry, variables)
                    if included is not None:
                        networks, in_force = Node({key: included}, 0), its_variables
                networks = merged(networks, document.get("networks", _NOTHING))
        return fields_of(networks).get(key), in_force

    def _included(
        self, key: str, folder: Path, entry: object, variables: Mapping[str, str]
    ) -> tuple[Node | None, Mapping[str, str]]:
        given = entry if isinstance(entry, dict) else {"path": entry}
        files = [folder / str(path) for path in _listed(given.get("path"))]
        if not files:
            raise Invalid("an entry of 'include' has no path")
        its_folder = folder / str(given.get("project_directory") or files[0].parent)
        env_files = [str(folder / str(path)) for path in _listed(given.get("env_file"))]
        return self._find(key, its_folder, files, self._variables(its_folder, env_files, variables))

    def _variables(self, folder: Path, named: Iterable[str], fixed: Mapping[str, str]) -> Mapping[str, str]:
        variables = fixed
        for file in [folder / name for name in named] or [folder / ".env"]:
            if self._look_for(file) is not None:
                variables = with_env_file(str(file), self._text(file), variables, fixed=fixed)
        return variables

    def _look_for(self, file: Path) -> float | None:
        return self._changed_at.setdefault(file, foreign_files.changed_at(self.root, file))

    def _text(self, file: Path) -> str:
        self._reads += 1
        if self._reads > _MOST_READS:
            raise Unreadable(f"the project has more than {_MOST_READS} files")
        self._look_for(file)
        try:
            with foreign_files.regular_file(self.root, file) as found:
                return env_text_of(found)
        except OSError as error:
            raise Unreadable(f"{str(file)!r}: {error.strerror}") from None


class _Pool(msgspec.Struct):
    subnet: str = ""
    gateway: str = ""
    ip_range: str = ""
    aux_addresses: dict[str, str] = {}


def _network(name: str, fields: Mapping[str, Node], variables: Mapping[str, str]) -> Network:
    """Return a network as `docker compose config` shows it."""
    settings: dict[str, Any] = {"name": name}
    for field in (fields.keys() & Network.__struct_fields__) - {"name"}:
        value = _plain(fields[field], variables)
        if field in _SWITCHES and value is not None:
            settings[field] = isinstance(value, dict) or COMPOSE_TRUTHS.get(str(value).lower(), value)
        elif field == "labels" and isinstance(value, list):
            settings[field] = dict(str(label).partition("=")[::2] for label in value)
        elif field == "labels" and isinstance(value, dict):
            settings[field] = dict.fromkeys(fields_of(fields[field]), "") | value
        elif value is not None:
            settings[field] = value
    network = msgspec.convert(settings, Network)
    msgspec.convert(network.ipam.config, list[_Pool])
    return network


def _plain(node: Node, variables: Mapping[str, str]) -> object:
    """Return a node's value with those of its variables. The deploying shell may set any other variable."""
    if isinstance(node.value, dict):
        return {key: _plain(inner, variables) for key, inner in node.value.items() if inner.value is not None}
    if isinstance(node.value, list):
        return [_plain(inner, variables) for inner in node.value]
    if node.value is None:
        return None
    for variable in _VARIABLE.findall(node.value):
        if variable and variable not in variables:
            raise Unreadable(f"no env file sets the variable {variable}")
    return interpolated(node.value, variables)


def _listed(value: object) -> list[object]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
