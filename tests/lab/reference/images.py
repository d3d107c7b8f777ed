"""The shop's images, built from this machine's Debian packages, because a lab reaches no registry.

They get the names of the public images, so the example's compose.yaml runs unchanged.
"""

import io
import re
import subprocess
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from glob import glob
from operator import methodcaller
from pathlib import Path

import yaml

from plait.lab.engine import Engine

EXAMPLE = Path(__file__).parents[3] / "examples/shop"

_NOBODY = 65534
_ACCOUNTS = {
    "etc/passwd": f"root:x:0:0::/:/bin/sh\nnobody:x:{_NOBODY}:{_NOBODY}::/:/bin/sh\n",
    "etc/group": f"root:x:0:\nnogroup:x:{_NOBODY}:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
}
_IN_ALL = ("/bin/sh", "/bin/cat", "/bin/sleep", "/usr/bin/getent", "/usr/bin/curl")
_POSTGRES = max(glob("/usr/lib/postgresql/*/bin"), default="/usr/lib/postgresql/*/bin").removesuffix("/bin")
_MODULES = "/usr/lib/python3/dist-packages"
_UNUSED = re.compile(r"/(test|config-3[^/]*|man|lib2to3|ensurepip)/")


@dataclass(frozen=True)
class Recipe:
    """`settings`: lines of a Dockerfile. `files`: patterns of files and folders, which keep their paths.

    `optional` patterns need not match. `copied`: further files, by their paths in the image.
    """

    settings: tuple[str, ...]
    files: tuple[str, ...]
    optional: tuple[str, ...] = ()
    writable: tuple[str, ...] = ()
    copied: Mapping[str, Path] = field(default_factory=dict)


_RECIPES = {
    "web": Recipe(
        ('CMD ["nginx", "-g", "daemon off;"]', "EXPOSE 80"),
        ("/usr/sbin/nginx", "/bin/date"),
        writable=("/var/lib/nginx", "/var/log/nginx", "/run"),
    ),
    "api": Recipe(
        ("USER nobody",),
        ("/usr/bin/python3", "/usr/lib/python3.*", f"{_MODULES}/psycopg2", f"{_MODULES}/redis"),
        optional=tuple(
            f"{_MODULES}/{name}" for name in ("async_timeout", "deprecated", "packaging", "wrapt")
        ),
        copied={f"/app/{file.name}": file for file in EXAMPLE.glob("app/*.py")},
    ),
    "db": Recipe(
        (
            *('CMD ["sh", "/postgres.sh"]', "EXPOSE 5432", "USER nobody", "VOLUME /var/lib/postgresql/data"),
            f"ENV PATH={_POSTGRES}/bin:/usr/bin:/bin TZ=UTC",
        ),
        (
            *(f"{_POSTGRES}/bin/{name}" for name in ("postgres", "initdb", "pg_isready", "psql", "pg_dump")),
            *(f"{_POSTGRES}/bin/pg_basebackup", "/bin/tar", "/bin/chmod"),
            *(f"{_POSTGRES}/lib/{name}.so" for name in ("plpgsql", "dict_snowball")),
            *(_POSTGRES.replace("/lib/", "/share/"), "/usr/share/zoneinfo/UTC", "/usr/bin/locale"),
        ),
        writable=("/var/lib/postgresql/data", "/var/run/postgresql"),
        copied={"/postgres.sh": Path(__file__).with_name("postgres.sh")},
    ),
    "cache": Recipe(
        (
            'CMD ["redis-server", "--protected-mode", "no"]',
            "EXPOSE 6379",
            "USER nobody",
            "WORKDIR /data",
            "VOLUME /data",
        ),
        ("/usr/bin/redis-server", "/usr/bin/redis-cli"),
        writable=("/data",),
    ),
}
"""By service. The worker has the API's image."""


def missing_files() -> list[str]:
    """Return the files that the images need and this machine lacks."""
    return [pattern for recipe in _RECIPES.values() for pattern in recipe.files if not glob(pattern)]


def load_images(engines: Collection[Engine], folder: Path) -> None:
    """Give all images to the engines. `folder` is for temporary files."""
    for arguments in imports(folder):
        with ThreadPoolExecutor() as pool:
            list(pool.map(methodcaller("docker", *arguments), engines))
        Path(arguments[-2]).unlink()
    for engine in engines:
        engine.docker("tag", "shop-api", "shop-worker")


def imports(folder: Path) -> Iterator[list[str]]:
    """Write each image into `folder`, and yield the arguments of `docker` that import it."""
    services = {}
    for file in ("compose.yaml", "storage.yaml"):
        services |= yaml.safe_load((EXAMPLE / file).read_text())["services"]
    for service, recipe in _RECIPES.items():
        _write_archive(recipe, archive := folder / f"shop-{service}.tar")
        # Compose builds an image only if there is none with this name.
        name = services[service].get("image", f"shop-{service}")
        yield ["import", *(f"--change={line}" for line in recipe.settings), str(archive), name]


def _write_archive(recipe: Recipe, archive: Path) -> None:
    tops = [Path(top) for pattern in (*_IN_ALL, *recipe.files, *recipe.optional) for top in glob(pattern)]
    below = (path for top in tops for path in (top, *top.rglob("*")))
    files = [path for path in below if path.is_file() and not _UNUSED.search(str(path))]
    sources = {**{str(file): file for file in (*files, *_libraries(files))}, **recipe.copied}
    with tarfile.open(archive, "w", dereference=True) as tar:
        for path, source in sources.items():
            tar.add(source, path)
        for path in ("/tmp", *recipe.writable):
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.type, entry.mode, entry.uid = tarfile.DIRTYPE, 0o755, _NOBODY
            tar.addfile(entry)
        for path, text in _ACCOUNTS.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))


def _libraries(files: Iterable[Path]) -> set[Path]:
    """Return the shared libraries that these files load."""
    binaries = [file for file in files if file.suffix == ".so" or file.parent.name in ("bin", "sbin")]
    listed = subprocess.run(["ldd", *binaries], text=True, capture_output=True, check=True).stdout
    return set(map(Path, re.findall(r"(/\S+) \(0x", listed)))
