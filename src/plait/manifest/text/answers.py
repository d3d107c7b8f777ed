"""Fields that `-o json` and the API write differently than files. Files take both forms."""

from collections.abc import Collection, Mapping, Sequence

from plait.manifest.text.nodes import Node, Place
from plait.model import spelling

NAMES = {
    "remote-group": "group",
    "address-group": "addresses",
    "lease-s": "lease",
    "probe-s": "probe",
    "draining": "drain",
}
"""The fields that differ only by name."""
_HEALTH = {
    "port": "health_port",
    "interval_s": "interval",
    "timeout_s": "timeout",
    "rise": "rise",
    "fall": "fall",
}
"""The parts of `health` besides `check` and `path`, with their names in files."""


def as_in_files(nodes: Mapping[str, Node], place: Place) -> dict[str, Node]:
    """Return the fields of an object, with those in the form of answers translated. Raises Misstated."""
    found = dict(nodes)
    if (health := found.get("health")) is not None and isinstance(health.value, dict):
        below = place.below("health", health)
        found["health"] = _joined(health, below, ["check"], ["path"], _HEALTH)
        for name, part in health.value.items():
            if name in _HEALTH and found.setdefault(_HEALTH[name], part) is not part:
                raise below.error(f"{_HEALTH[name]!r} is given twice: write it once")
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
    place: Place,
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
            raise place.below(name, parts[name]).error(f"there is no such field: choose {', '.join(known)}")
    texts = []
    for name in (*required, *optional):
        part = parts.get(name, Node(None, node.line))
        if isinstance(part.value, str):
            texts.append(part.value)
        elif name in required or part.is_blank or part.value is not None:
            raise place.error(f"{name!r} needs one value: write it")
    return node._replace(value=":".join(texts))


def _translate_icmp(nodes: dict[str, Node], place: Place) -> None:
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
        "this is not the message of 'icmp_type': write a rule for each family"
    )
