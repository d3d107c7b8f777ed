"""YAML and JSON as a tree of texts that know their lines.

Rule 1: a scalar stays text until its field reads it. So `no`, `22:22` and `010` mean what they seem to.
Rule 2: the work is bounded: by the depth, and by the size that the tree has with all aliases written out.
"""

import json
import re
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

import yaml

from plait.model.checks import Invalid
from plait.model.messages import Message

MAX_DEPTH = 32
MAX_VALUES = 1_000_000
"""Values of all files together. A long text counts as several."""
_CHARACTERS_OF_A_VALUE = 64
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_NULLS = ("~", "null", "Null", "NULL")
_TAGS = {None, "!", *(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "seq", "map"))}
_MERGE = "<<"
_CONTROL = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ud800-\udfff\ufffe\uffff]")
_JSON_ESCAPE = re.compile(r"\\\\|(\\ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2})", re.IGNORECASE)
_TEMPLATE = Message("the line has a placeholder of a template", "fill the template in first")
_CONFLICT = re.compile(r"^(<{7}|>{7})( |$)")
_SLIPS = {
    r"^[ -]*\t": Message("the line is indented by a tab, which YAML forbids", "use spaces"),
    r"\xa0": Message("the line has a no-break space, as web pages do", "type a plain one"),
    r"^```": Message("the line is a fence of Markdown", "remove it"),
    r"^\s*/[/*]": Message("the line is a comment of another language", "begin it with #"),
    r"(?<![\"'])(\{\{|\{%)|[\[{,].*\$\{": _TEMPLATE,
    r"(?:[\[,]\s*|:\s+)(?P<value>::[0-9a-fA-F:./]*)\s*(?:[,\]}]|$)": (
        Message(
            r"YAML reads no value that begins with a colon between brackets", r'write "\g<value>" in quotes'
        )
    ),
    r"[\[{,\s](?P<value>[0-9a-fA-F:]+::)\s*(?:[,\]}]|$)": (
        Message(r"YAML reads no value that ends with a colon", r'write "\g<value>" in quotes')
    ),
}
"""Causes of syntax errors that the parser does not name, and may notice a line later."""
_LONGEST_MESSAGE = 600


class Position(NamedTuple):
    """A place in a file; `path` names the field, like `networks.web.subnets[0]`."""

    file: str
    line: int
    path: str = ""

    def __str__(self) -> str:
        return f"{self.file}:{self.line}" + (f": {self.path}" if self.path else "")

    def below(self, step: str | int, node: "Node") -> "Position":
        """Return the place of a field or of an item of a list."""
        path = f"{self.path}[{step}]" if isinstance(step, int) else f"{self.path}.{step}".removeprefix(".")
        return Position(self.file, node.line, path)

    def error(self, problem: object, remedy: str = "") -> "Misstated":
        """`problem` may be an error, with its own remedy."""
        whole = Message(str(problem), remedy) if remedy else Message.quoting(problem)
        line = f"{self}: {whole}"
        if len(line) > _LONGEST_MESSAGE:
            line = f"{line[: _LONGEST_MESSAGE // 2]} ... {line[-_LONGEST_MESSAGE // 2 :]}"
        return Misstated(
            Message.ending_in(line if line.isprintable() else repr(line)[1:-1], whole.remedy), self
        )


class Misstated(Invalid):
    """A file can't be applied. The message begins with the file, the line and the field."""

    def __init__(self, message: str, place: Position) -> None:
        super().__init__(message)
        self.place = place


class Node(NamedTuple):
    """A value. None is `null`, or no value at all if it `is_blank`. `tag` is one of the parser's own.

    `is_plain`: a text without quotes, `|` or `>`. `is_folded`: such a text that ends below the line of its
    key, so YAML has joined its lines, and dropped those that begin with `#`.
    """

    value: "str | list[Node] | dict[str, Node] | None"
    line: int
    is_blank: bool = False
    tag: str = ""
    is_plain: bool = False
    is_folded: bool = False


class YamlParser:
    """The parser of the files of one request. `own_tags`: those that the format has besides YAML's."""

    def __init__(self, own_tags: Collection[str] = ()) -> None:
        self._own_tags = own_tags
        self._values = 0
        self._file = ""
        self._events: Iterator[Any] = iter(())
        self._anchors: dict[str, tuple[Node, int]] = {}

    def documents(self, file: str, text: str) -> list[Node]:
        """Return the documents of a file that are not empty. Raises Misstated."""
        self._file, self._anchors = file, {}
        if control := _CONTROL.search(text):
            place = Position(file, text.count("\n", 0, control.start()) + 1)
            raise place.error(f"character {control[0]!r} is not text", "remove it, or save the file as UTF-8")
        self._events = yaml.parse(_as_yaml(text), _LOADER)
        try:
            found = [self._node(event, 0) for event in self._events if isinstance(event, yaml.NodeEvent)]
        except yaml.MarkedYAMLError as error:
            raise _syntax_error(file, text, error) from None
        return [each for each in found if each.value is not None]

    def _node(self, event: Any, depth: int) -> Node:
        place = Position(self._file, event.start_mark.line + 1)
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise place.error(
                    f"alias *{event.anchor} has no anchor that ends before it", "write one above"
                )
            node, size = self._anchors[event.anchor]
            self._count(size, place)
            return node
        if event.tag not in _TAGS and event.tag not in self._own_tags:
            raise place.error(f"tag {event.tag!r} has no meaning here", "write the value itself")
        if depth > MAX_DEPTH:
            raise place.error(f"values are nested more than {MAX_DEPTH} deep", "close the brackets")
        before = self._values
        self._count(1 + len(getattr(event, "value", "")) // _CHARACTERS_OF_A_VALUE, place)
        if isinstance(event, yaml.ScalarEvent):
            is_null = event.implicit[0] and event.value in ("", *_NULLS)
            is_folded = not event.style and event.end_mark is not None and event.end_mark.line >= place.line
            node = (
                Node(None, place.line, not event.value)
                if is_null
                else Node(event.value, place.line, is_plain=not event.style, is_folded=is_folded)
            )
        elif isinstance(event, yaml.SequenceStartEvent):
            node = Node(list(self._children(depth)), place.line)
        else:
            node = Node(self._mapping(depth), place.line)
        if event.tag in self._own_tags:
            node = node._replace(tag=event.tag)
        if event.anchor is not None:
            self._anchors[event.anchor] = node, self._values - before
        return node

    def _children(self, depth: int) -> Iterator[Node]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield self._node(event, depth + 1)

    def _mapping(self, depth: int) -> dict[str, Node]:
        found: dict[str, Node] = {}
        children = self._children(depth)
        for key in children:
            place = Position(self._file, key.line)
            if isinstance(key.value, dict):
                raise place.error(_TEMPLATE)
            if not isinstance(key.value, str):
                raise place.error(
                    "the key is not text", "write a name before the colon, in quotes if need be"
                )
            if key.value in found:
                raise place.error(
                    f"{key.value!r} is in line {found[key.value].line} already", "write it once"
                )
            value = next(children)
            is_folded = value.is_folded or (value.is_plain and value.line > key.line)
            found[key.value] = Node(value.value, key.line, value.is_blank, value.tag, is_folded=is_folded)
        if (merged := found.pop(_MERGE, None)) is not None:
            for each in merged.value if isinstance(merged.value, list) else [merged]:
                if not isinstance(each.value, dict):
                    raise Position(self._file, merged.line).error(
                        f"{_MERGE} merges mappings", "name one, like *usual"
                    )
                found.update({name: node for name, node in each.value.items() if name not in found})
        return found

    def _count(self, values: int, place: Position) -> None:
        self._values += values
        if self._values > MAX_VALUES:
            raise place.error(
                f"the files have more than {MAX_VALUES:,} values, with all aliases", "apply fewer"
            )


def _as_yaml(text: str) -> str:
    """Return JSON without the two things that YAML 1.1 lacks: surrogate pairs, and tabs anywhere."""
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return text
    return _JSON_ESCAPE.sub(
        lambda found: json.loads(f'"{found[1]}"') if found[1] else found[0], text.replace("\t", " ")
    )


def _syntax_error(file: str, text: str, error: yaml.MarkedYAMLError) -> Misstated:
    lines = text.splitlines() or [""]
    index = min(error.problem_mark.line if error.problem_mark else 0, len(lines) - 1)
    place = Position(file, index + 1)
    for number, line in enumerate(lines, 1):
        if _CONFLICT.match(line):
            return Position(file, number).error(
                "the line marks a conflict in git", "resolve it, and remove the markers"
            )
    is_json = text.lstrip().startswith("{")  # Between brackets, tabs are allowed.
    for near in (index, max(index - 1, 0)):
        for slip, message in _SLIPS.items():
            line = lines[near][:_LONGEST_MESSAGE]
            if found := re.search(slip, line.lstrip() if is_json else line):
                return Position(file, near + 1).error(message.problem, found.expand(message.remedy))
    begun = (
        f" {error.context} from line {error.context_mark.line + 1}"
        if error.context and error.context_mark
        else ""
    )
    return place.error(
        f"{error.problem}{begun}", "check indentation and brackets, or put the value in quotes"
    )
