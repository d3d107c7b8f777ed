"""A recording as the value of an option."""

from collections.abc import Sequence
from typing import Any

from plait.operations.parameters import File, FileContent


class RecordingFile(FileContent):
    """A file of `plait suggest --record`; its value is a `Recording`."""

    most_bytes = 64 << 20
    takes_json = True

    def parse(self, files: Sequence[File]) -> Any:
        from plait.features.suggest.recording import decoded

        return decoded(files[0].content, files[0].name)
