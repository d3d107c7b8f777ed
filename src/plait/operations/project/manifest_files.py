"""The files and folders that `plait apply`, `diff` and `validate` read."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from plait.input_file import decoded
from plait.manifest.text.nodes import Place
from plait.operations.files import File, FileContent

SUFFIXES = (".yaml", ".yml", ".json")

Texts = Sequence[tuple[str, str]]
"""The name and the text of each file."""


class Manifests(FileContent):
    """A file, the files of a folder, or `-` for standard input; its value is `Texts`.

    Subfolders are not read. Those with manifests are named as empty files that end in `/`, so that the API's
    server knows of them, too.
    """

    most_bytes = 16 << 20
    takes_json = True

    def load(self, value: str) -> Sequence[File]:
        try:
            if value in ("-", "") or not Path(value).is_dir():
                return super().load(value)
            paths = sorted(filter(_is_manifest, Path(value).iterdir()))
            skipped = [File(f"{each}/", b"") for each in _subfolders(value)]
        except OSError as error:
            self.fail(f"{value!r}: {error.strerror}")
        if not paths:
            self.fail(f"folder {value!r} has no file that ends in {', '.join(SUFFIXES)}: name another")
        return [*(file for path in paths for file in FileContent.load(self, str(path))), *skipped]

    def parse(self, files: Sequence[File]) -> Texts:
        return [(file.name, self._text(file)) for file in files]

    def _text(self, file: File) -> str:
        if len(file.content) > self.most_bytes:
            self.fail(f"{file.name!r} has more than {self.most_bytes >> 20} MiB: split it")
        try:
            return decoded(file.content)
        except UnicodeDecodeError as error:
            place = Place(file.name, file.content.count(b"\n", 0, error.start) + 1)
            raise place.error(f"the text is not {error.encoding.upper()}: save the file as UTF-8") from None


def _is_manifest(path: Path) -> bool:
    """Whether a file in a folder is a manifest, and not a hidden file, a Compose file or the schema."""
    name = path.name.lower()
    is_other = name.startswith((".", "compose.", "docker-compose.")) or name.endswith("schema.json")
    return name.endswith(SUFFIXES) and not is_other and not path.is_dir()


def _subfolders(folder: str) -> Iterator[str]:
    """Yield the folders below one that have manifests, except hidden ones. No link is followed further."""
    for parent, folders, _ in os.walk(folder):
        folders[:] = sorted(each for each in folders if not each.startswith("."))
        for each in (Path(parent, name) for name in folders):
            if not os.access(each, os.R_OK | os.X_OK) or any(map(_is_manifest, each.iterdir())):
                yield str(each)


def texts(files: Sequence[Texts]) -> Texts:
    """Return each file that was read, once."""
    return list(dict.fromkeys(each for some in files for each in some if not each[0].endswith("/")))


def unread(files: Sequence[Texts]) -> list[str]:
    """Return the subfolders with manifests of which no file was read."""
    read = {Path(name).parent for name, _ in texts(files)}
    skipped = {Path(name) for some in files for name, _ in some if name.endswith("/")}
    return sorted(map(str, skipped - read))
