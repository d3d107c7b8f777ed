"""Names for commands that take many: from the command line, from a file, or from standard input."""

from collections.abc import Sequence
from io import StringIO
from itertools import islice
from typing import NamedTuple, NotRequired, TypedDict

import click

from plait.operations.operation import UsageError
from plait.operations.parameters import File, FileContent
from plait.operations.results import Result

MOST_LINES = 100_000
LONGEST_LINE = 255


class NamesFile(FileContent):
    """A file with one name a line."""

    most_bytes = 4 * MOST_LINES * (LONGEST_LINE + 2)
    """In characters of four bytes, with the line ends of Windows."""

    def parse(self, files: Sequence[File]) -> list[str]:
        name = files[0].name
        lines = list(islice(StringIO(files[0].text(), newline=None), MOST_LINES + 1))
        if len(lines) > MOST_LINES:
            raise UsageError(f"{name} has more than {MOST_LINES:,} lines", "give it in parts")
        for number, line in enumerate(lines, 1):
            if len(line) > LONGEST_LINE:
                raise UsageError(
                    f"line {number} of {name} has more than {LONGEST_LINE} characters",
                    "write one name a line",
                )
        return lines


from_option = click.option(
    "--from",
    "lines",
    type=NamesFile(),
    metavar="FILE",
    help="A file with more of them, one on each line; - is standard input.",
)


class Counts(TypedDict):
    """The number of members that a group gained or lost."""

    group: str
    added: NotRequired[int]
    removed: NotRequired[int]


class MemberNouns(NamedTuple):
    """The nouns for the members of a group and for the group, and the remedy if no member is named."""

    one: str
    many: str
    of: str
    remedy: str

    def named(self, given: tuple[str, ...], lines: list[str] | None) -> list[str]:
        """Return the names from the command line and the file. Raises UsageError if there are none."""
        wanted = [each.strip() for each in (*given, *(lines or ()))]
        if not any(wanted):
            raise UsageError(f"no {self.one} is named", self.remedy)
        return [each for each in wanted if each]

    def counted(self, counts: Counts) -> Result[Counts]:
        """Return how many members were added to, or removed from, a group."""
        done, count = ("added", counts["added"]) if "added" in counts else ("removed", counts["removed"])
        line = f"{count} {self.one if count == 1 else self.many} {done}, {self.of} {counts['group']}"
        return Result(counts, [line], "group")
