"""The files that the laptop sends: a package, or a project. All functions raise ValueError with a remedy."""

import os
import tarfile
from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from ..module_utils.project_folder import PROXY_FILES

_NEVER_SENT = (".git", "/.plait-ansible.json", "/compose.plait.yaml*")
_LARGEST_SETTINGS_BYTES = 1 << 20


def find_package(source: str, architecture: str) -> tuple[Path, str]:
    """Return the package for an architecture in a file or folder, and its version."""
    if not source:
        raise ValueError("plait_package is not set: name a package, its folder, or the URL of a release")
    path, pattern = Path(source).expanduser().absolute(), f"plait_*_{architecture}.deb"
    packages = [file for file in (path.glob(pattern) if path.is_dir() else [path]) if file.is_file()]
    if not packages or not fnmatchcase(packages[0].name, pattern):
        raise ValueError(f"plait_package is {path}, which is or has no {pattern}: 'make release' builds it")
    if len(packages) > 1:
        raise ValueError(
            f"{path} has {len(packages)} packages for {architecture}: keep one, or name its file"
        )
    return packages[0], packages[0].name.split("_")[1]


def _is_excluded(name: str, patterns: Collection[str]) -> bool:
    """A pattern with a slash before its end matches from the project's folder, any other at any depth."""
    for pattern in (pattern.rstrip("/") for pattern in (*_NEVER_SENT, *patterns)):
        if fnmatchcase(
            name if "/" in pattern else PurePosixPath(name).name, pattern.removeprefix("./").lstrip("/")
        ):
            return True
    return False


def _walk(folder: Path, prefix: str, exclude: Collection[str], data: Collection[str] | None) -> Iterator[str]:
    try:
        entries = sorted(os.scandir(folder / prefix), key=lambda entry: entry.name)
    except PermissionError:
        if data is None:
            return  # It may be a database's.
        raise ValueError(f"{folder / prefix} can't be read: add it to plait_exclude") from None
    for entry in entries:
        name = prefix + entry.name
        if _is_excluded(name, exclude) or name in (data or ()):
            continue
        if entry.is_symlink():
            if os.readlink(entry) != "compose.plait.yaml":
                yield name
        elif entry.is_file():
            yield name
        elif entry.is_dir():
            yield name
            yield from _walk(folder, f"{name}/", exclude, data)


def project_files(project: Mapping, data: Collection[str] | None = None) -> dict[str, Path]:
    """Return a project's files, folders and links by their names on a host, without the paths of `data`."""
    folder = Path(project["folder"]).expanduser().absolute()
    if not project["folder"] or not folder.is_dir():
        raise ValueError(
            f"plait_project is {project['folder']!r}, which is no folder in {Path.cwd()}: correct it"
        )
    files = {name: folder / name for name in _walk(folder, "", project["exclude"], data)}
    if project["env_file"]:
        files[".env"] = Path(project["env_file"]).expanduser().absolute()
    if ".env" in files:
        if not files[".env"].is_file():
            raise ValueError(f"the env file {files['.env']} does not exist: correct plait_env_file")
        files[".env"] = files[".env"].resolve()
    return files


def env_files_name(project: Mapping) -> str:
    """Return the name that the source of `.env` has in the project's folder, which it may be outside of."""
    folder = Path(project["folder"]).expanduser().resolve()
    return os.path.relpath(Path(project["env_file"] or folder / ".env").expanduser().resolve(), folder)


def check_links(files: Collection[str], lacking_targets: Mapping[str, str]) -> None:
    """Refuse a mounted link whose target is neither on the host nor among the `files`."""
    for link, target in lacking_targets.items():
        if target not in files:
            raise ValueError(
                f"a service mounts the link {link!r}, but this host would lack its target {target!r}: "
                "replace the link by a copy, or create the target on the host"
            )


def settings_among(files: Mapping[str, Path]) -> dict[str, Path]:
    """Return what the check may read: YAML files, env files, the files that they name, and a proxy's."""
    small = {
        name: path
        for name, path in files.items()
        if path.is_file() and os.access(path, os.R_OK) and path.stat().st_size <= _LARGEST_SETTINGS_BYTES
    }
    chosen = {name for name in small if name.endswith((".yaml", ".yml")) or "env" in PurePosixPath(name).name}
    text = "\n".join(small[name].read_text(errors="replace") for name in chosen)
    return {
        name: path
        for name, path in files.items()
        if name in chosen
        or path.is_symlink()
        or (name in small and (path.name in text or path.suffix in PROXY_FILES))
    }


def data_to_leave_out(
    files: Mapping[str, Path], data: Mapping[str, bool], seed: Collection[str]
) -> list[str]:
    """Return the paths of `data` that are not sent. Its values say whether the host has the path.

    A host that lacks one gets the laptop's if that is a text file, or is in `seed`.
    """
    left_out, seeds = [], {os.path.normpath(name) for name in seed}
    for name, exists in data.items():
        path = files.get(name)
        if path is None or _is_text(path):
            continue
        if not exists and name in seeds:
            continue
        left_out.append(name)
        has_files = not path.is_dir() or any(other.startswith(f"{name}/") for other in files)
        if not exists and has_files:
            raise ValueError(
                f"{name!r} is data, because a service can write to it, and this host lacks it: add it to "
                "plait_seed to begin with your copy, or to plait_exclude to begin without; or mount it :ro; "
                "for logs or a cache, also list it in the service's label plait.no-data"
            )
    return left_out


def _is_text(path: Path) -> bool:
    if not path.is_file() or not os.access(path, os.R_OK):
        return False
    return path.stat().st_size <= _LARGEST_SETTINGS_BYTES and b"\0" not in path.read_bytes()


def pack(files: Mapping[str, Path], archive: Path) -> None:
    with tarfile.open(archive, "w:gz", compresslevel=1) as packed:
        for name, path in files.items():
            try:
                packed.inodes.clear()  # Otherwise a hard link would have no content.
                packed.add(path, name, recursive=False)
            except OSError as error:
                raise ValueError(
                    f"{path} can't be read ({error.strerror}): add it to plait_exclude"
                ) from None
