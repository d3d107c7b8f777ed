"""An env file's entries as they are written, and the lines that a move adds. Pure.

Only Compose knows what a value means, so nothing is expanded. The Ansible collection links to this file, and
runs it on hosts without Plait. So it imports only the standard library.

Source: Compose Specification, "Env_file format".
"""

import re
import shlex
from collections.abc import Iterator
from typing import NamedTuple

_ENTRY = re.compile(
    r"""\#.*|(?=\S)(?:(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*[=:][ \t]*)?
    (?P<written>(?P<quoted>(?s:'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"))(?:[ \t]*\#.*)?|.*)""",
    re.VERBOSE,
)
_INDENTED = r"^ COMPOSE_FILE=.*compose\.plait\.yaml'?(?:\r?\n COMPOSE_PROJECT_NAME=.*)?"
_COMMENTED = r"# Begin of 'plait docker move'\.(?s:.*?)# End of 'plait docker move'\."
_BLOCK = re.compile(rf"\n?(?:{_INDENTED}|{_COMMENTED})\r?\n?", re.MULTILINE)
"""A space marks Plait's lines, because `export $(xargs <.env)` fails at the comments of `_COMMENTED`."""
_IN_LIST = re.compile(r"^((?:export )?COMPOSE_FILE=.*)[:;,]compose\.plait\.yaml", re.MULTILINE)
"""Plait's line, after a program has removed its mark."""


class Entry(NamedTuple):
    """`name` is "" in a line that sets no variable.

    `written`: the value with its quotes and its comment. `bare`: the value without them.
    """

    name: str
    written: str
    bare: str


def entries(text: str) -> Iterator[Entry]:
    """Yield all but the comments. Any text can be read."""
    for match in _ENTRY.finditer(text):
        if (written := match["written"]) is not None:
            bare = match["quoted"][1:-1] if match["quoted"] else written.partition(" #")[0].strip()
            yield Entry(match["name"] or "", written.strip(), bare)


def without_plait(text: str) -> str:
    """Return the exact text from before a move."""
    return _IN_LIST.sub(r"\1", "\n".join(filter(None, _BLOCK.split(text))))


def with_plait(text: str, file_list: str, project: str) -> str:
    """Return a text that ends with Plait's lines. `project` "": the files give the name."""
    # make keeps quotes, so only a value that needs them has them.
    lines = f" COMPOSE_FILE={shlex.quote(file_list)}\n"
    lines += f" COMPOSE_PROJECT_NAME={project}\n" if project else ""
    own = without_plait(text)
    return (own and f"{own}\n") + lines
