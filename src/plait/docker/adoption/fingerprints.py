"""Digests of the text that a project's files have about each network. Only Compose knows what it means.

A digest covers a network's entry in each `networks` section, and the lines of env files for its variables.
Nothing is merged or expanded. No message quotes a file, because an image's labels can name any file.
The agent can't ask Compose, which may exist only in a container.
"""

import re
from collections.abc import Iterable, Iterator
from hashlib import sha256
from pathlib import Path

from plait.docker.adoption.records import ProjectSource
from plait.docker.compose import env_file
from plait.docker.compose.client import OVERRIDE, RESET
from plait.manifest.text.nodes import Misstated, Node, YamlParser
from plait.model.checks import Invalid
from plait.model.engines.docker import OVERRIDE_FILE
from plait.net.containers import foreign_files
from plait.runtime.input_file import document_text, read_bytes

_NOTHING = Node(None, 0)
_VARIABLE = re.compile(r"\$\$|\$\{?([A-Za-z_][A-Za-z0-9_]*)")
_USUAL_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDE_NAMES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
_MOST_READS = 200
_MOST_CHARACTERS = 4 << 20


class ProjectFiles:
    """One reading of a project's files below `root`, which blocks.

    `failure`: why there are no digests. `gap`: why they may miss a change. `files`: those for Compose's
    `--file`. `overrides`: the names of the override files beside them that the source does not name.
    """

    def __init__(self, root: Path, source: ProjectSource) -> None:
        self.root, self.source = root, source
        self.failure = self.gap = ""
        self._changed_at: dict[Path, float | None] = {}
        self._entries: dict[str, list[Node]] = {}
        self._values: dict[str, list[str]] = {}
        self._reads = self._characters = 0
        named = [Path(source.folder, file) for file in source.files]
        self.files = [file for file in named if file.name != OVERRIDE_FILE]
        is_usual = len(self.files) == 1 and self.files[0].name in _USUAL_NAMES
        self.overrides = tuple(
            n for n in _OVERRIDE_NAMES if is_usual and self._exists(self.files[0].with_name(n))
        )
        # Containers don't name an override file that was added later, and has changed only a network.
        if source.unused_overrides is not None:
            self.files += [
                self.files[0].with_name(n) for n in self.overrides if n not in source.unused_overrides
            ][:1]
        try:
            self._read(
                YamlParser(own_tags=(RESET, OVERRIDE)), Path(source.folder), self.files, source.env_files
            )
        except Misstated as error:
            self.failure = f"line {error.place.line} of {error.place.file!r} can't be read"
        except Invalid as error:
            self.failure = str(error)

    def is_outdated(self) -> bool:
        """Whether a file that this reading has looked for is another one now."""
        seen = self._changed_at.items()
        return any(foreign_files.changed_at(self.root, file) != before for file, before in seen)

    def has_settings(self, key: str) -> bool:
        return key in self._entries

    def fingerprint(self, key: str) -> str:
        digest, entries = sha256(), self._entries.get(key, ())
        for word in _words(entries):
            digest.update(ascii(word).encode())
        for name in sorted(self._variables(entries)):
            digest.update(ascii((name, self._values.get(name))).encode())
        return digest.hexdigest()

    def shell_variables(self, key: str) -> list[str]:
        """Return the variables in a network's settings that no env file sets. Docker shows its name."""
        entries = map(_fields, self._entries.get(key, ()))
        settings = (node for entry in entries for field, node in entry.items() if field != "name")
        return sorted(self._variables(settings) - self._values.keys())

    def _variables(self, nodes: Iterable[Node]) -> set[str]:
        """Return the variables that these nodes name, and those that their values name in turn."""
        known = {"", "COMPOSE_PROJECT_NAME"}
        names, texts = set[str](), list(_words(nodes))
        while texts:
            for name in set(_VARIABLE.findall(texts.pop())) - names - known:
                names.add(name)
                texts += self._values.get(name, ())
        return names

    def _read(
        self, parser: YamlParser, folder: Path, files: Iterable[Path], env_files: Iterable[str]
    ) -> None:
        for file in [folder / name for name in env_files] or [folder / ".env"]:
            if file not in self._changed_at and self._exists(file):
                for name, written, _ in env_file.entries(self._text(file)):
                    self._values.setdefault(name, []).append(written)
        for file in files:
            for document in map(_fields, parser.documents(str(file), self._text(file))):
                for entry in _listed(document.get("include", _NOTHING)):
                    self._include(parser, folder, _fields(entry) or {"path": entry})
                section = document.get("networks", _NOTHING)
                for earlier in self._entries.values() if section.tag else ():
                    earlier.append(_NOTHING._replace(tag=section.tag))
                for key, node in _fields(section).items():
                    if node.value or node.tag:
                        self._entries.setdefault(key, []).append(node)

    def _include(self, parser: YamlParser, folder: Path, entry: dict[str, Node]) -> None:
        paths, folders, env_files = (
            [folder / node.value for node in _listed(entry.get(key, _NOTHING)) if isinstance(node.value, str)]
            for key in ("path", "project_directory", "env_file")
        )
        if paths and all(map(self._exists, paths)):
            self._read(parser, [*folders, paths[0].parent][0], paths, map(str, env_files))
        else:
            self.gap = "an included file is missing or remote, or its path has a variable"

    def _exists(self, file: Path) -> bool:
        return self._changed_at.setdefault(file, foreign_files.changed_at(self.root, file)) is not None

    def _text(self, file: Path) -> str:
        self._exists(file)
        try:
            with foreign_files.regular_file(self.root, file) as found:
                text = document_text(read_bytes(found), "surrogateescape")  # An env file may have any bytes.
        except UnicodeDecodeError as error:
            raise Invalid(f"{str(file)!r}: {error.reason}") from None
        except OSError as error:
            raise Invalid(f"{str(file)!r}: {error.strerror}") from None
        self._reads, self._characters = self._reads + 1, self._characters + len(text)
        if self._reads > _MOST_READS or self._characters > _MOST_CHARACTERS:
            raise Invalid(f"the project has more than {_MOST_READS} files or {_MOST_CHARACTERS:,} characters")
        return text


def _words(nodes: Iterable[Node]) -> Iterator[str]:
    """Yield the shapes, keys and values of trees. Aliases can nest them too deep for a recursion."""
    pending = list(nodes)
    while pending:
        node = pending.pop()
        yield f"{node.tag} {type(node.value).__name__} {len(node.value or '')}"
        if isinstance(node.value, dict):
            yield from sorted(node.value)
            pending += (node.value[key] for key in sorted(node.value))
        elif isinstance(node.value, list):
            pending += node.value
        else:
            yield node.value or ""


def _fields(node: Node) -> dict[str, Node]:
    return node.value if isinstance(node.value, dict) else {}


def _listed(node: Node) -> list[Node]:
    return node.value if isinstance(node.value, list) else [node][: node.value is not None]
