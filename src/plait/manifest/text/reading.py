"""Reading files into statements. No store is needed for that, and no other file is opened."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import is_dataclass
from difflib import get_close_matches
from enum import StrEnum
from typing import Any, NamedTuple

from plait.fields.services import HEALTH_PARTS
from plait.fields.table import REQUIRED, TRUTHS, Field, fields_of
from plait.manifest.kinds.objects import ManifestObject, NamedObject, ObjectKey
from plait.manifest.kinds.project import PARTS
from plait.manifest.text.nodes import Misstated, Node, Position, YamlParser
from plait.model import checks, formats, spelling
from plait.model.checks import Invalid
from plait.model.typos import keyword_question

IGNORED = re.compile(r"^(x-|\$schema$)")
"""Top-level keys that are no sections: those for anchors, as in Compose, and the schema of a JSON file."""
_FORMAT = "x-plait-format"
"""The key of a file's number, which the releases without one ignore. A file without it has format 1."""
NAME, ADDITIVE = "x-plait-name", "x-plait-additive"
"""The keys of a file's own name, and of the mark that it only adds rules."""
MAX_CHARACTERS = 4096
"""Limit of any value except user data."""
_PORT_PAIR = re.compile(r"(?:^|,)\s*([0-9]{1,5})\s*:\s*([0-9]{1,5})(?![0-9-])")
_WAYS_OUT = {
    "project": "choose the project by --project",
    "members": "name the group in the 'groups' of each port",
    "external": "write 'physical: NAME', with the name of the physical network",
    "deny": "write 'action: deny'",
    "allow": "write 'action: allow'",
    "disabled": "write 'enabled: false'",
    "stateless": "write 'stateful: false'",
}

NAMES = {
    "remote-group": "group",
    "address-group": "addresses",
    "lease-s": "lease",
    "probe-s": "probe",
    "draining": "drain",
}
"""The fields whose names in answers differ from those in files."""


class PortPair(NamedTuple):
    """Two port numbers with a colon between them, in a field that takes them for a range or a mapping."""

    first: int
    last: int
    is_range: bool
    place: Position


class Statement(NamedTuple):
    """An object as a file describes it. `given`: the fields and sections that are not left out."""

    object: ManifestObject
    place: Position
    given: Mapping[str, Position]
    port_pairs: Sequence[PortPair] = ()

    def error(self, problem: Exception) -> Misstated:
        """Return a refusal of the object, at the field whose name or value the message has first."""
        message = str(problem).partition(": ")[0]
        found = []
        for name, field in fields_of(type(self.object)).items():
            if name not in self.given:
                continue
            value = getattr(self.object, field.attribute)
            words = (name.replace("-", " "), name, *(value if isinstance(value, tuple) else (value,)))
            pattern = "|".join(re.escape(str(each)) for each in words if each and not is_dataclass(each))
            if hit := re.search(rf"(?<![\w.-])({pattern})s?(?![\w.-])", message, re.IGNORECASE):
                found.append((hit.start(), self.given[name]))
        return (min(found)[1] if found else self.place).error(problem)


class BlankKey(NamedTuple):
    """A key without a value, or a file without a section. A template that failed leaves those.

    It would delete the objects of its `sections`, each a kind and an owner, and reset the object `key`.
    """

    place: Position
    sections: Collection[tuple[str, str]]
    way_out: str
    key: ObjectKey | None = None


class SourceFile(NamedTuple):
    """A file that was read. `shown`: as in places. `path` is "" if it has none, as standard input."""

    shown: str
    path: str
    name: str = ""
    is_additive: bool = False


Entry = Statement | BlankKey | SourceFile


def read(files: Iterable[tuple[str, str]], project: str, paths: Mapping[str, str] = {}) -> list[Entry]:
    """Return the entries of files, each a name and a text. `paths` are by these names. Raises Misstated."""
    parser, reader = YamlParser(), _StatementReader(project)
    for name, text in files:
        documents = parser.documents(name, text)
        if not documents:
            # A generator that failed leaves an empty file, which must not prune its objects.
            raise Position(name, 1).error("the file is empty", "describe something, or write {} for nothing")
        for document in documents:
            reader.document(document, Position(name, document.line))
        reader.statements.append(_source_file(name, paths.get(name, name), documents))
        if all(map(_is_ignored, documents)):
            sections = [(kind.kind, "") for kind in PARTS[""].values()]
            reader.statements.append(
                BlankKey(Position(name, 1), sections, "describe something, or write {} for none")
            )
    return reader.statements


def _source_file(shown: str, path: str, documents: Iterable[Node]) -> SourceFile:
    file, top = SourceFile(shown, path), Position(shown, 1)
    for key, node in (pair for document in documents for pair in _mapping(document, top).items()):
        place, text = top.below(key, node), node.value if isinstance(node.value, str) else ""
        if key == NAME:
            if not checks.is_name(text):
                raise place.error("this is not a name", "use 1 to 63 letters, digits, '.', '_' or '-'")
            file = file._replace(name=text)
        elif key == ADDITIVE:
            if text.lower() not in TRUTHS:
                raise place.error("this is not a boolean", "write true or false")
            file = file._replace(is_additive=TRUTHS[text.lower()])
    return file


def has_section(text: str) -> bool:
    """Whether a file has one of Plait's sections. If it can't be parsed, quoted and unindented keys count."""
    try:
        documents = YamlParser().documents("", text)
        keys = [key for each in documents if isinstance(each.value, dict) for key in each.value]
    except Misstated:
        keys = re.findall(r'^(?:[{ \t]*")?([\w-]+)"?[ \t]*:', text, re.MULTILINE)
    return any(_proper_name(_plain(each), PARTS[""]) for each in keys)


def _is_ignored(document: Node) -> bool:
    return isinstance(keys := document.value, dict) and bool(keys) and all(map(IGNORED.match, keys))


class _StatementReader:
    def __init__(self, project: str) -> None:
        self.statements: list[Entry] = []
        self._own = f"{project}/"

    def document(self, node: Node, place: Position) -> None:
        given = _mapping(node, place)
        if (number := given.get(_FORMAT)) is not None and re.fullmatch(r"[0-9]{1,9}", str(number.value)):
            try:
                formats.check("the file", int(str(number.value)))
            except Invalid as error:
                raise place.below(_FORMAT, number).error(error) from None
        sections = {name: each for name, each in given.items() if not IGNORED.match(name)}
        for name, each in _known(sections, PARTS[""], place).items():
            self._section(PARTS[""][name], each, place.below(name, each), "")

    def _section(self, kind: type[ManifestObject], node: Node, place: Position, owner: str) -> None:
        if node.is_blank:
            none = "{}" if issubclass(kind, NamedObject) else "null" if kind.is_single else "[]"
            self.statements.append(BlankKey(place, [(kind.kind, owner)], f"write {none} for none"))
        if node.value is None:
            return
        if issubclass(kind, NamedObject):
            for name, each in _mapping(node, place).items():
                below = place.below(name, each)
                try:
                    kind.check_name(name)
                except Invalid as error:
                    raise below.error(error) from None
                self._object(kind, each, below, name=name, owner=owner)
                if each.is_blank:
                    parts = [(part.kind, name) for part in PARTS[kind.kind].values()]
                    self.statements.append(
                        BlankKey(below, parts, "write {} for none", ObjectKey(kind.kind, name, owner))
                    )
            return
        for each, below in [(node, place)] if kind.is_single else _items(node, place):
            self._object(kind, each, below, owner=owner)

    def _object(self, kind: type[ManifestObject], node: Node, place: Position, **identity: str) -> None:
        parts = PARTS[kind.kind]
        if kind.shorthand and isinstance(node.value, str | list):
            nodes, given = {kind.shorthand: node}, {kind.shorthand: place}
        else:
            joined = [name for name, field in fields_of(kind).items() if field.is_joined]
            nodes = _known(
                as_in_files(_mapping(node, place), place), [*fields_of(kind), *parts], place, joined
            )
            given = {name: place.below(name, each) for name, each in nodes.items()}
        thing = kind(**identity, **self._values(kind, nodes, given, place))
        self.statements.append(Statement(thing, place, given, tuple(_port_pairs(kind, nodes, given))))
        for name, part in parts.items():
            if name in nodes:
                self._section(part, nodes[name], given[name], thing.label)

    def _values(
        self, of: type, nodes: Mapping[str, Node], given: Mapping[str, Position], place: Position
    ) -> dict[str, Any]:
        values: dict[str, Any] = {}
        for name, field in fields_of(of).items():
            node = nodes.get(name)
            if node is not None and node.is_blank:
                # A variable of a template was not set; a rule without its `cidr` would allow any address.
                raise given[name].error("the value is missing", "write one, or null for the default")
            if node is None or node.value is None:
                if field.default is REQUIRED:
                    raise place.error(f"{name!r} is missing", f"add it ({field.help.rstrip('.')})")
            elif field.is_list:
                values[field.attribute] = tuple(
                    self._value(field, *each) for each in _items(node, given[name])
                )
            elif field.is_joined:
                items = [self._value(field, *each) for each in _items(node, given[name])]
                if not items:
                    raise given[name].error(
                        "the list is empty", "write a value, or leave the field out for all"
                    )
                values[field.attribute] = ",".join(items)
            else:
                values[field.attribute] = self._value(field, node, given[name])
        return values

    def _value(self, field: Field, node: Node, place: Position) -> Any:
        if is_dataclass(field.type):
            nodes = _known(_mapping(node, place), fields_of(field.type), place)
            given = {name: place.below(name, each) for name, each in nodes.items()}
            return field.type(**self._values(field.type, nodes, given, place))
        if field.attribute == "user_data" and (node.is_folded or not isinstance(node.value, str)):
            raise place.error("YAML does not keep these lines as they are", "begin with 'user-data: |'")
        if not isinstance(node.value, str):
            raise place.error(f"this is {_shape(node)}", "write one value")
        try:
            return _scalar(field, node.value.removeprefix(self._own) if field.refers_to else node.value)
        except Invalid as error:
            raise place.error(error) from None


def _port_pairs(kind: type, nodes: Mapping[str, Node], given: Mapping[str, Position]) -> Iterator[PortPair]:
    for name, field in fields_of(kind).items():
        if field.colon and name in nodes:
            for item, place in _items(nodes[name], given[name]):
                for first, last in _PORT_PAIR.findall(str(item.value)):
                    yield PortPair(int(first), int(last), field.colon == "range", place)


def _scalar(field: Field, text: str) -> Any:
    """Return the value of a field. Raises Invalid."""
    if len(text) > MAX_CHARACTERS and not field.attribute.startswith("user_data"):
        raise Invalid(f"the value has more than {MAX_CHARACTERS:,} characters", "shorten it")
    if field.parse is not None:
        return field.parse(text)
    if field.type is bool:
        if text.strip().lower() not in TRUTHS:
            raise Invalid(f"{text!r} is not a boolean", "write true or false")
        return TRUTHS[text.strip().lower()]
    if field.type is int:
        number = re.fullmatch(r"\s*([+-]?[0-9]{1,18})(\.0)?\s*", text)
        if number is None:
            raise Invalid(f"{text!r} is not an integer", "write decimal digits only")
        return int(number[1])
    if issubclass(field.type, StrEnum):
        return spelling.choice(field.type, text, "value")
    if field.refers_to and "/" in text:
        project, _, name = text.partition("/")
        return f"{checks.name(project, 'project')}/{checks.name(name, field.refers_to)}"
    if not text and field.default != "":
        raise Invalid("the value is empty", "write one, or null for the default")
    return text


def _mapping(node: Node, place: Position) -> Mapping[str, Node]:
    if isinstance(node.value, str | list):
        raise place.error(f"this is {_shape(node)}", "write a mapping, with lines like 'NAME: ...'")
    return node.value or {}


def _items(node: Node, place: Position) -> Iterator[tuple[Node, Position]]:
    """Yield the items of a list, and of lists that aliases put into it. One value is a list of one."""
    if not isinstance(node.value, list):
        # An empty mapping is meant as no rules, not as one rule that allows everything.
        yield from [] if node.value == {} else [(node, place)]
        return
    for index, each in enumerate(node.value):
        if each.value is None:
            raise place.below(index, each).error("the item is empty", "write a value, or remove it")
        if isinstance(each.value, list):
            yield from _items(each, place.below(index, each))
        else:
            yield each, place.below(index, each)


def _known(
    nodes: Mapping[str, Node], known: Collection[str], place: Position, joined: Collection[str] = ()
) -> dict[str, Node]:
    """Return the nodes by their proper names.

    A list may be named in the singular, as its option is, and a `joined` field in the plural.
    """
    found: dict[str, Node] = {}
    for written, node in nodes.items():
        plain = _plain(written)
        name = _proper_name(plain, known)
        if name is None and plain.removesuffix("s") in joined:
            name = plain.removesuffix("s")
        if name is None and NAMES.get(plain) in known:
            name = NAMES[plain]
        if name is None and node.is_blank and plain[:1].isdigit():
            raise place.below(written, node).error("a comma ends a value here", "write a list like [80, 443]")
        if name is None:
            way_out = _WAYS_OUT.get(plain) or keyword_question(plain, known) or f"choose {', '.join(known)}"
            raise place.below(written, node).error("there is no such field", way_out)
        if name in found:
            raise place.below(written, node).error(
                f"{name!r} is in line {found[name].line} already", "write it once"
            )
        found[name] = node
    return found


def _plain(key: str) -> str:
    return key.strip().lower().replace("_", "-")


def _proper_name(plain: str, known: Collection[str]) -> str | None:
    return next((each for each in (plain, f"{plain}s", f"{plain}es") if each in known), None)


def suggestion(slip: str, known: Iterable[str]) -> str:
    """Return a question for the most similar name; "" if none is similar."""
    return "".join(f"did you mean {each!r}?" for each in get_close_matches(slip[:100], list(known), 1))


def _shape(node: Node) -> str:
    if isinstance(node.value, str):
        return f"the text {node.value[:40]!r}"
    return "a list" if isinstance(node.value, list) else "a mapping"


def as_in_files(nodes: Mapping[str, Node], place: Position) -> dict[str, Node]:
    """Return the fields of an object, with those in the form of answers translated. Raises Misstated.

    `-o json` and the API write some fields differently than files do, and files take both forms.
    """
    found = dict(nodes)
    if (health := found.get("health")) is not None and isinstance(health.value, dict):
        below = place.below("health", health)
        found["health"] = _joined(health, below, ["check"], ["path"], HEALTH_PARTS)
        for name, part in health.value.items():
            if name in HEALTH_PARTS and found.setdefault(HEALTH_PARTS[name], part) is not part:
                raise below.error(f"{HEALTH_PARTS[name]!r} is given twice", "write it once")
    if (members := found.get("members")) is not None and isinstance(members.value, list):
        below = place.below("members", members)
        pairs = (
            _joined(each, below.below(at, each), ["ingress", "egress"])
            for at, each in enumerate(members.value)
        )
        found["members"] = members._replace(value=list(pairs))
    if "icmp_type" in found:
        _translate_icmp(found, place)
    return found


def _joined(
    node: Node,
    place: Position,
    required: Sequence[str],
    optional: Sequence[str] = (),
    others: Collection[str] = (),
) -> Node:
    """Return the parts of a mapping as one text with colons between them, and any other node as it is."""
    if not isinstance(parts := node.value, dict):
        return node
    known = [*required, *optional, *others]
    for name in parts:
        if name not in known:
            raise place.below(name, parts[name]).error("there is no such field", f"choose {', '.join(known)}")
    texts = []
    for name in (*required, *optional):
        part = parts.get(name, Node(None, node.line))
        if isinstance(part.value, str):
            texts.append(part.value)
        elif name in required or part.is_blank or part.value is not None:
            raise place.error(f"{name!r} needs one value", "write it")
    return node._replace(value=":".join(texts))


def _translate_icmp(nodes: dict[str, Node], place: Position) -> None:
    """An answer repeats the type in `ports`, and has two numbers for a type of both IP versions."""
    v4 = nodes["icmp_type"]
    if "ports" in nodes and str(nodes["ports"].value).startswith(f"type {v4.value}"):
        del nodes["ports"]
    if (v6 := nodes.pop("icmpv6_type", None)) is None or (v6.value is None and not v6.is_blank):
        return
    numbers = [str(each.value) for each in (v4, v6)]
    if all(len(each) <= 3 and each.isascii() and each.isdigit() for each in numbers):
        name = spelling.icmp_text(spelling.IcmpType(int(numbers[0]), 4, int(numbers[1])))
        if not name.isdigit():
            nodes["icmp_type"] = v4._replace(value=name)
            return
    raise place.below("icmpv6_type", v6).error(
        "this is not the message of 'icmp_type'", "write a rule for each family"
    )
