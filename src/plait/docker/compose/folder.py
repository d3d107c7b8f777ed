"""The override file of a moved project, and the link or the lines in `.env` by which Compose finds it.

Rule 1: the link is preferred, because only Compose reads it. It has the last name that Compose tries for an
override file, so it never hides the user's.
Rule 2: the user's own lines in `.env` stay as they are. Plait's follow them, because the last value counts.
Rule 3: an env file or a folder that other projects may use gets neither.
Rule 4: the override file exists whenever `.env` names it.
Rule 5: a text that the user has written through the link is the user's override file, and replaces the link.
Rule 6: an override file that the user has edited is copied before it is replaced. A digest shows the edit.
"""

import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from plait.docker.compose import env_file
from plait.docker.compose.client import Compose
from plait.docker.compose.sources import ask_sources
from plait.model import formats
from plait.model.checks import Invalid
from plait.model.engines.docker import OVERRIDE_FILE
from plait.net.disk.files import replace_file
from plait.runtime.input_file import read_bytes

_HEADER = "# 'plait docker move' wrote this file for this host. Run it again when the project changes.\n"
_FORMAT, _PROJECT, _SERVICES = "# Format: ", "# Project: ", "# Services of this host: "
_DIGEST = "# Digest: "
_UNDO = "# An unfinished --undo starts:"
_RESTARTS = "# An unfinished move restarts:"
_FIRST = "# An unfinished first move on "
LINK = "docker-compose.override.yaml"
_EMPTY = "services: {}"


class Texts(NamedTuple):
    """The contents of the two files; "" for a file that does not exist."""

    override: str
    env: str

    @property
    def project(self) -> str:
        """The name of the project that was moved; "" if none was."""
        return "".join(re.findall(rf"^{_PROJECT}(\S*)", self.override, re.MULTILINE))

    @property
    def services(self) -> list[str]:
        """The services that the last move has named; none if this host runs all."""
        return "".join(re.findall(rf"^{_SERVICES}(.*)", self.override, re.MULTILINE)).split()

    @property
    def backup_name(self) -> str:
        """The name of the copy under rule 6; "" if the settings are as Plait wrote them."""
        noted = re.search(rf"^{_DIGEST}(\w+)", self.override, re.MULTILINE)
        digest = _digest(self.override.splitlines())
        if noted is None or noted[1] == digest:
            return ""
        return f"{OVERRIDE_FILE}.{digest}.bak"

    @property
    def undo_starts(self) -> list[str] | None:
        """The services that an unfinished move back is to start; None if none has begun."""
        line = re.search(rf"^{_UNDO}(.*)", self.override, re.MULTILINE)
        return line[1].split() if line else None

    @property
    def restarts(self) -> list[str]:
        """The services that an unfinished move has stopped, and that nothing else would start again."""
        return "".join(re.findall(rf"^{_RESTARTS}(.*)", self.override, re.MULTILINE)).split()

    def with_restarts(self, services: Sequence[str]) -> "Texts":
        return Texts(f"{self.override}{_RESTARTS} {' '.join(services)}\n", self.env) if services else self

    def first_starts(self, host: str) -> list[str] | None:
        """Return the services that a host's unfinished first move is to start; None if none has begun."""
        line = re.search(rf"^{_FIRST}{re.escape(host)} starts:(.*)", self.override, re.MULTILINE)
        return line[1].split() if line else None

    def with_first_starts(self, host: str, services: Sequence[str]) -> "Texts":
        """The note names its host, because users copy folders."""
        rest = re.sub(rf"\n{_FIRST}.*", "", self.override).rstrip("\n") or _HEADER + _EMPTY
        note = " ".join((f"{_FIRST}{host} starts:", *services))
        return Texts(f"{rest}\n{note}\n", self.env)

    @property
    def has_lines(self) -> bool:
        return self.env != env_file.without_plait(self.env)

    def without_plait(self) -> "Texts":
        return Texts("", env_file.without_plait(self.env))


@dataclass(frozen=True, slots=True)
class ProjectFolder:
    """`path`: where the user runs Compose. `files`: the user's own. All methods raise Invalid.

    `has_list`: COMPOSE_FILE is set. `has_named_files`, `has_named_project`: the caller has given these.
    `is_shared`: another project runs from this folder. `removes_orphans`: COMPOSE_REMOVE_ORPHANS is set.
    `has_usual_files`: Compose finds the `files` by itself. `reads_env_file`: it reads the `env_file`.
    """

    path: Path
    files: tuple[Path, ...]
    env_files: tuple[Path, ...]
    project_name: str | None
    separator: str
    has_list: bool
    has_named_files: bool
    has_named_project: bool
    is_shared: bool = False
    removes_orphans: bool = False
    has_usual_files: bool = True
    reads_env_file: bool = True

    @property
    def override(self) -> Path:
        return self.path / OVERRIDE_FILE

    @property
    def env_file(self) -> Path:
        return self.env_files[-1] if self.env_files else self.path / ".env"

    def named_env_files(self) -> list[Path]:
        """With --file, Compose reads only the `.env` beside the first file by itself."""
        usual = (self.files[0].parent / ".env", self.env_file)
        needs_names = self.reads_env_file and usual[0] != usual[1]
        return list(self.env_files or filter(Path.is_file, usual if needs_names else ()))

    def options(self) -> list[str]:
        """Return Compose's options for the project without the override file."""
        return [
            *([f"--project-name={self.project_name}"] if self.project_name else []),
            *(f"--env-file={each}" for each in self.named_env_files()),
            *(f"--file={each}" for each in self.files),
        ]

    @property
    def _owns_env_file(self) -> bool:
        file = self.env_file.resolve()
        is_inside = file.is_relative_to(self.path.resolve())
        return self.reads_env_file and is_inside and not file.is_dir() and not self.is_shared

    @property
    def _takes_link(self) -> bool:
        return self.has_usual_files and len(self.files) == 1 and not (self.has_list or self.is_shared)

    def state(self) -> "FolderState":
        link = self.path / LINK
        return FolderState(
            folder=self,
            before=self.read(),
            unmoved=self.unmoved(),
            owns_env_file=self._owns_env_file,
            takes_link=self._takes_link,
            has_link=is_override(link) and link.is_symlink(),
            has_copied_link=is_override(link) and not link.is_symlink(),
            has_users_text=_has_users_text(link),
            is_current=self.path == Path.cwd(),
        )

    def read(self) -> Texts:
        if _has_users_text(self.path / LINK):
            return Texts("", _read(self.env_file))
        texts = Texts(_read(self.override), _read(self.env_file))
        if texts.override and not texts.override.startswith(_HEADER[:22]):
            raise Invalid(f"{self.override} was not written by 'plait docker move'", "delete or rename it")
        for number in re.findall(rf"^{_FORMAT}(\d{{1,9}})", texts.override, re.MULTILINE):
            formats.check(self.override, int(number))
        return texts

    def unmoved(self) -> Texts:
        """Return the contents after a move back. Plait's lines stay in a file that rule 3 protects."""
        texts = self.read()
        is_outside = not self.env_file.resolve().is_relative_to(self.path.resolve())
        return (
            Texts(f"{_HEADER}{_EMPTY}\n", texts.env)
            if texts.has_lines and is_outside
            else texts.without_plait()
        )

    def keep_users_text(self) -> None:
        """Apply rule 5."""
        try:
            self.override.replace(self.path / LINK)
        except OSError as error:
            raise Invalid(f"{self.path / LINK} can't be written: {error.strerror}") from None

    def back_up(self, name: str) -> None:
        """Apply rule 6."""
        try:
            (self.path / name).unlink(missing_ok=True)
            self._replace(self.path / name, _read(self.override), like=self.override)
        except OSError as error:
            raise Invalid(f"{self.path / name} can't be written: {error.strerror}") from None

    def write(self, texts: Texts) -> None:
        both, link = [(self.override, texts.override), (self.env_file, texts.env)], self.path / LINK
        is_linked = bool(texts.override) and self._takes_link and not texts.has_lines
        try:
            for file, text in both if texts.override else reversed(both):
                if text != _read(file):
                    self._replace(file, text)
            file = link
            if is_linked and not is_override(link):
                link.symlink_to(OVERRIDE_FILE)
            elif is_override(link) and (not is_linked or not link.is_symlink()):
                link.unlink()
                self.write(texts)
        except OSError as error:
            raise Invalid(f"{file} can't be written: {error.strerror}") from None

    def _replace(self, file: Path, text: str, *, like: Path | None = None) -> None:
        """Keep a file's owner, mode and link. A new file is `like` this one, or the project's first."""
        if not text and file not in self.env_files and not file.is_symlink():
            file.unlink()
            return
        model = (file if file.exists() else like or self.files[0]).stat()
        replace_file(file.resolve(), text.encode(errors="surrogateescape"), mode=model.st_mode & 0o666)
        with suppress(PermissionError):
            os.chown(file, model.st_uid, model.st_gid)


@dataclass(frozen=True, slots=True, kw_only=True)
class FolderState:
    """A folder as it was read. Its methods read no file.

    `before`: its texts. `unmoved`: those after a move back. `owns_env_file`: see rule 3.
    `has_users_text`: see rule 5. `is_current`: it is `.`.
    """

    folder: ProjectFolder
    before: Texts
    unmoved: Texts
    owns_env_file: bool = True
    takes_link: bool = True
    has_link: bool = False
    has_copied_link: bool = False
    has_users_text: bool = False
    is_current: bool = True

    def has(self, texts: Texts) -> bool:
        """Whether writing these texts would change nothing."""
        needs_link = bool(texts.override) and self.takes_link and not texts.has_lines
        return texts == self.before and self.has_link == needs_link and not self.has_copied_link

    def is_found(self, texts: Texts) -> bool:
        """Whether Compose finds the override file without `--file`."""
        return self.folder.reads_env_file if texts.has_lines else self.takes_link

    def start_command(self, texts: Texts) -> str:
        """Return the command line that starts the moved project, from the current folder."""
        folder = self.folder
        options = [f"--env-file={os.path.relpath(each, folder.path)}" for each in folder.env_files]
        if folder.has_named_project and not (texts.has_lines and folder.reads_env_file):
            options.append(f"--project-name={folder.project_name}")
        if not self.is_found(texts):
            options += (
                f"--file={os.path.relpath(each, folder.path)}" for each in (*folder.files, folder.override)
            )
        command = shlex.join(("docker", "compose", *options, "up", "-d"))
        return command if self.is_current else f"cd {shlex.quote(str(folder.path))} && {command}"

    def moved(self, project: str, lines: Sequence[str], services: Sequence[str]) -> Texts:
        """Return the contents for an override file with these lines."""
        folder, before, override = self.folder, self.before, _override_text(project, services, lines)
        is_usual = self.takes_link or (folder.has_usual_files and not lines)
        if not self.owns_env_file or (is_usual and not (folder.has_named_project or before.has_lines)):
            return Texts(override, before.env)
        files = [os.path.relpath(each, folder.path) for each in (*folder.files, folder.override)]
        for each in files:
            if folder.separator in each or "'" in each or not each.isprintable():
                raise Invalid(f"COMPOSE_FILE can't name the file {each!r}", "rename it")
        listed = folder.separator.join(files)
        return Texts(override, env_file.with_plait(before.env, listed, folder.project_name or ""))

    def undoing(self, project: str, services: Sequence[str], started: Sequence[str]) -> Texts:
        """Return the contents during a move back. They override nothing, and let the next run finish it."""
        lines = [" ".join((_UNDO, *started)), _EMPTY]
        return Texts(_override_text(project, services, lines), self.before.env)


def _override_text(project: str, services: Sequence[str], lines: Sequence[str]) -> str:
    named = [_SERVICES + " ".join(services)] if services else []
    lines = lines or [_EMPTY]
    body = (f"{_FORMAT}1", _DIGEST + _digest(lines), _PROJECT + project, *named, *lines)
    return _HEADER + "".join(f"{line}\n" for line in body)


def _digest(lines: Sequence[str]) -> str:
    """Comments don't count, because a move notes its progress in them."""
    settings = "\n".join(line for line in lines if line and not line.startswith("#"))
    return sha256(settings.encode(errors="surrogateescape")).hexdigest()[:8]


def find_folder(
    compose: Compose, files: Sequence[Path] = (), env_files: Sequence[Path] = (), name: str | None = None
) -> ProjectFolder:
    """Return the folder for Compose's options `--file`, `--env-file` and `--project-name`. Raises Invalid."""
    if not os.environ.get("COMPOSE_FILE", OVERRIDE_FILE).endswith(OVERRIDE_FILE):
        raise Invalid("the variable COMPOSE_FILE would override .env", "unset it, and name the files by -f")
    sources = ask_sources(compose, files, env_files, name)
    if not files and (above := sources.files[0].parent) in Path.cwd().parents:
        raise Invalid(f"the project is in {above}", "run this there")
    own = tuple(Path(os.path.abspath(each)) for each in sources.files if not is_override(each))
    if not own:
        raise Invalid(f"{OVERRIDE_FILE} is the file that this command writes", "name the project's own by -f")
    usual = (file for file in sources.usual_files if file.parent == sources.path and not is_override(file))
    folder = ProjectFolder(
        path=sources.path,
        files=own,
        env_files=tuple(each.absolute() for each in sources.env_files),
        project_name=sources.variables.get("COMPOSE_PROJECT_NAME"),
        separator=sources.variables.get("COMPOSE_PATH_SEPARATOR") or ":",
        has_list="COMPOSE_FILE" in sources.variables,
        has_named_files=bool(files),
        has_named_project=bool(name or os.environ.get("COMPOSE_PROJECT_NAME")),
        removes_orphans=sources.variables.get("COMPOSE_REMOVE_ORPHANS", "").lower()
        in ("1", "t", "true", "y"),
        has_usual_files=own == tuple(usual),
        reads_env_file=sources.reads_env_file,
    )
    if not folder.env_files and folder.named_env_files()[1:]:
        _check_env_files(compose, folder)
    return folder


def _check_env_files(compose: Compose, folder: ProjectFolder) -> None:
    """Refuse two files `.env` that mean something else when `--env-file` names them."""
    listed = folder.separator.join(os.path.relpath(file) for file in folder.files)
    unnamed = replace(compose, environment={**os.environ, "COMPOSE_FILE": listed})
    unnamed = unnamed.with_options(
        *([f"--project-name={folder.project_name}"] if folder.project_name else [])
    )
    if unnamed.run("config") != compose.with_options(*folder.options()).run("config"):
        both = " and ".join(map(os.path.relpath, folder.named_env_files()))
        raise Invalid(f"the variables of {both} depend on each other", "put them all into .env")


def is_override(file: Path) -> bool:
    """Whether a file is Plait's: the override file, the link, or a copy that scp has made of the link."""
    if file.name != LINK:
        return file.name == OVERRIDE_FILE
    if file.is_symlink():
        return os.readlink(file) == OVERRIDE_FILE and not _has_users_text(file)
    return _read(file).startswith(_HEADER)


def _has_users_text(link: Path) -> bool:
    if not link.is_symlink() or os.readlink(link) != OVERRIDE_FILE:
        return False
    text = _read(link)
    return bool(text) and _HEADER[:22] not in text


def _read(file: Path) -> str:
    """Return a file's exact text, with its byte order mark and its line ends."""
    if not file.is_file():
        return ""
    try:
        content = read_bytes(file)
    except OSError as error:
        raise Invalid(f"{file} can't be read: {error.strerror}") from None
    if b"\0" in content:
        raise Invalid(f"{file} is in UTF-16", "save it as UTF-8")
    return content.decode(errors="surrogateescape")  # Compose takes any other bytes in an env file.
