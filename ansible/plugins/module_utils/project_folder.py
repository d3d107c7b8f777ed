"""Updates a project's folder on a host from a staged copy of the laptop's.

Rule 1: `plait docker mounts` says which paths are data. A path stays data when no service mounts it any more.
Rule 2: data is created only where the host has nothing. It is never replaced or removed.
Rule 3: a single file is no data while it is as the last deployment has left it.
Rule 4: a file is removed only if a deployment has copied it, and nothing has changed it. `.env` never is.
Rule 5: `.env` is replaced only while it is as the last deployment has left it.
"""

import hashlib
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from . import env_files

Mount = Mapping[str, str]
"""A row of `plait docker mounts`."""
FOLDER = "folder"
"""The digest of a folder."""
_ENV_FILE = re.compile(r".*\.env|\.env\.(?!example|sample).*")
PROXY_FILES = (".conf", ".cfg", ".template")
"""The suffixes of the files of nginx and HAProxy."""
_MOST_LINKS = 40
"""As many as Linux follows in a path."""


class Changes(NamedTuple):
    """Names in the folder. `kept`: the files that differ from the laptop's, and are data."""

    copied: list[str]
    removed: list[str]
    kept: list[str]


def workloads(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the services and the jobs in the JSON of `docker compose config`."""
    return {**(config.get("services") or {}), **config.get("jobs", {})}


def paths_of(config: Mapping[str, Any], mounts: Iterable[Mount], services: Collection[str]) -> set[str]:
    """Return the paths that these services mount, also as a secret or a config."""
    paths = {mount["host_path"] for mount in mounts if mount["service"] in services}
    chosen = (workload for name, workload in workloads(config).items() if name in services)
    users = [user for workload in chosen for user in (workload, *workload.get("pre_start", ()))]
    for kind in ("secrets", "configs"):
        used = (entry["source"] for user in users for entry in user.get(kind, ()))
        paths |= {config.get(kind, {}).get(name, {}).get("file", "") for name in used}
    return {os.path.normpath(path) for path in paths if path}


def lacking_targets(folder: Path, new: Mapping[str, str], mounted: Iterable[str]) -> dict[str, str]:
    """Return the links of `new` that lead a mount to a path that the host lacks, and that path.

    A path in the folder is relative, because the laptop may still send it.
    """
    links = {name: new[name].removeprefix("link ") for name in new if new[name].startswith("link ")}
    lacking = {}
    for source in mounted:
        path, first = source, ""
        for _ in range(_MOST_LINKS):
            link = next((name for name in links if is_within(path, str(folder / name))), None)
            if link is None:
                break
            first, rest = first or link, os.path.relpath(path, folder / link)
            path = os.path.normpath((folder / link).parent / links[link] / rest)
        if first and not os.path.exists(path):
            lacking[first] = os.path.relpath(path, folder) if is_within(path, str(folder)) else path
    return lacking


def has_new_upstream(stage: Path, folder: Path, mounted: Collection[str], elsewhere: Collection[str]) -> bool:
    """Whether a mounted file of a proxy newly names a load balancer, or a service that runs `elsewhere`."""

    def names_in(path: Path) -> set[str]:
        text = path.read_text(errors="replace") if path.is_file() else ""
        return set(re.findall(r"[\w.-]+(?=:\d)|(?<=://)[\w.-]+|[\w.-]+\.plait\.internal", text))

    files = (path.relative_to(stage) for path in stage.rglob("*") if path.suffix in PROXY_FILES)
    own = (file for file in files if any(is_within(str(folder / file), outer) for outer in mounted))
    new = (name for file in own for name in names_in(stage / file) - names_in(folder / file))
    return any(name in elsewhere or name.endswith(".plait.internal") for name in new)


def check_env(stage: Path, folder: Path, old: Mapping[str, str]) -> None:
    """Apply rule 5. Raises ValueError."""
    if not (stage / ".env").exists() or not (folder / ".env").is_file():
        return
    text = env_files.users_text((folder / ".env").read_text(errors="surrogateescape"))
    if text.strip() and _env_digest(folder / ".env") not in (digest(stage / ".env"), old.get(".env")):
        raise ValueError(
            f"{folder / '.env'} differs from yours, and no deployment has left it so: copy its values into "
            "yours, and rename it on the host; or keep it by /.env in plait_exclude, without plait_env_file"
        )


def protect_env_files(
    stage: Path, folder: Path, source: str, mounted: Collection[str], contexts: Collection[str]
) -> list[str]:
    """Let only their owner read the env files, and return those that stay readable by all.

    A container's user may need one that is mounted or in a build's context. `source`: that of `.env`.
    """
    readable = []
    for path in sorted(stage.rglob("*")):
        name = str(path.relative_to(stage))
        if path.is_symlink() or not path.is_file() or not (name == source or _ENV_FILE.fullmatch(path.name)):
            continue
        if name in (".env", source):
            is_needed = str(folder / name) in mounted
        else:
            is_needed = any(is_within(str(folder / name), outer) for outer in (*mounted, *contexts))
        if not is_needed:
            path.chmod(path.stat().st_mode & 0o700)
        elif path.stat().st_mode & stat.S_IROTH:
            readable.append(name)
    return readable


def is_within(path: str, folder: str) -> bool:
    return Path(path).is_relative_to(folder)


def data_paths(folder: str, mounts: Collection[Mount], former: Iterable[str]) -> list[str]:
    """Apply rule 1. `former`: the paths that containers or earlier deployments have written to.

    Raises ValueError if the whole folder is data.
    """
    data = {mount["host_path"] for mount in mounts if mount["kind"] == "data"} - {""}
    names = set()
    for path in data | (set(former) - {mount["host_path"] for mount in mounts}):
        if path in data and is_within(os.path.realpath(folder), os.path.realpath(path)):
            raise ValueError(
                f"a service can write to {path}, so the whole project is data: mount it :ro, or list it in "
                "the label plait.no-data"
            )
        for inner, outer in ((path, folder), (os.path.realpath(path), os.path.realpath(folder))):
            if is_within(inner, outer) and inner != outer:
                names.add(os.path.relpath(inner, outer))
    return sorted(names)


def digest(path: Path) -> str | None:
    """Return what identifies a file with its mode, a link or a folder; None if there is nothing."""
    if path.is_symlink():
        return f"link {os.readlink(path)}"
    if not path.is_file():
        return FOLDER if path.is_dir() else "special" if path.exists() else None
    if path.name == ".env":
        return _env_digest(path)
    with path.open("rb") as file:
        return f"{hashlib.file_digest(file, 'sha256').hexdigest()} {stat.S_IMODE(path.stat().st_mode):o}"


def _env_digest(path: Path) -> str:
    text = env_files.users_text(path.read_text(errors="surrogateescape"))
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()


def digests(stage: Path) -> dict[str, str]:
    return {str(path.relative_to(stage)): str(digest(path)) for path in sorted(stage.rglob("*"))}


def _content(identity: str | None) -> str | None:
    return identity and re.sub(r"^([0-9a-f]{64}) \d+$", r"\1", identity)


def changes(folder: Path, new: Mapping[str, str], old: Mapping[str, str], data: Collection[str]) -> Changes:
    """Return what turns `folder` into `new`. `old`: the last deployment's digests. Raises ValueError."""
    existing = {os.path.realpath(folder / name) for name in data if os.path.exists(folder / name)}
    existing |= {_location(folder / name) for name in data if os.path.lexists(folder / name)}

    def is_data(name: str) -> bool:
        path = Path(_location(folder / name))
        return not existing.isdisjoint(map(str, (path, *path.parents)))

    def is_untouched(name: str) -> bool:
        return name in old and _content(digest(folder / name)) == _content(old[name])

    def is_single_file(name: str) -> bool:
        return name in data and not (folder / name).is_dir() and not any(map(is_data, _parents(name)))

    def holds_data(name: str) -> bool:
        return any(is_within(path, name) for path in data if os.path.lexists(folder / path))

    copied, removed, kept = set[str](), set[str](), list[str]()
    for name in sorted(old, reverse=True):
        is_gone = name not in new or (old[name] == FOLDER and new[name] != FOLDER)
        if is_gone and name != ".env" and is_untouched(name) and not is_data(name):
            inside = (folder / name).iterdir() if old[name] == FOLDER else ()
            if not holds_data(name) and all(f"{name}/{path.name}" in removed for path in inside):
                removed.add(name)
    for name, wanted in new.items():
        path = folder / name
        if name in removed or not copied.isdisjoint(_parents(name)):
            copied.add(name)
        elif (is_data(name) and not is_single_file(name)) or _matches(path, wanted):
            continue
        elif is_data(name) and not is_untouched(name):
            if _content(digest(path)) != _content(wanted):
                kept.append(name)
        elif path.is_dir() and (holds_data(name) or not path.is_symlink()):
            raise ValueError(f"{path} is a folder, but yours is not: remove it, or add it to plait_exclude")
        else:
            copied.add(name)
    return Changes(sorted(copied), sorted(removed, reverse=True), kept)


def _matches(path: Path, wanted: str) -> bool:
    """A host may have a link to another disk in place of a folder."""
    return path.is_dir() if wanted == FOLDER else digest(path) == wanted


def _location(path: Path) -> str:
    """Return the path with the links to its folder resolved."""
    return os.path.join(os.path.realpath(path.parent), path.name)


def _parents(name: str) -> list[str]:
    return [str(parent) for parent in Path(name).parents[:-1]]


def apply(stage: Path, folder: Path, planned: Changes, mounted: Collection[str]) -> None:
    """Carry out the changes. New files get the folder's owner. Raises OSError.

    A `mounted` file keeps its inode, because its container would otherwise keep the old content.
    """
    for name in planned.removed:
        path = folder / name
        path.rmdir() if digest(path) == FOLDER else path.unlink()
    owner, copied = folder.stat(), set(planned.copied)
    for name in planned.copied:
        source, path = stage / name, folder / name
        if not copied.isdisjoint(_parents(name)):
            continue
        if str(path) in mounted and not (path.is_symlink() or source.is_symlink() or source.is_dir()):
            shutil.copy(source, path)
            continue
        # A new folder appears whole, because a half would count as data at the next run.
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=".plait-ansible-") as beside:
            fresh = Path(beside, "new")
            if digest(source) == FOLDER:
                shutil.copytree(source, fresh, symlinks=True)
                with suppress(FileNotFoundError):
                    path.unlink()
            else:
                shutil.copy(source, fresh, follow_symlinks=False)
            for made in (fresh, *(() if fresh.is_symlink() else fresh.rglob("*"))):
                os.lchown(made, owner.st_uid, owner.st_gid)
            fresh.replace(path)
