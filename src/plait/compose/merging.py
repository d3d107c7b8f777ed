"""How Compose lays one file over another.

Rule 1: mappings are merged, lists are joined, and any other value replaces the former one; `null` does not.
Rule 2: `!override` replaces the former value whole, and `!reset` removes it.
Source: Compose Specification, "Merge and override".
"""

from plait.manifest.text.nodes import Node

RESET, OVERRIDE = "!reset", "!override"


def merged(former: Node, later: Node) -> Node:
    """Return `later` over `former`, without tags."""
    return joined(cleared(former, later), _untagged(later))


def cleared(former: Node, later: Node) -> Node:
    """Return `former` without the values that `later` has a tag for."""
    if later.tag:
        return Node(None, former.line)
    if not isinstance(former.value, dict) or not isinstance(later.value, dict):
        return former
    kept = {
        key: cleared(node, later.value[key]) if key in later.value else node
        for key, node in former.value.items()
        if key not in later.value or not later.value[key].tag
    }
    return former._replace(value=kept)


def joined(former: Node, later: Node) -> Node:
    """Return two values without tags as one."""
    if isinstance(former.value, dict) and isinstance(later.value, dict):
        both = {
            key: joined(node, later.value[key]) for key, node in former.value.items() if key in later.value
        }
        return later._replace(value=former.value | later.value | both)
    if isinstance(former.value, list) and isinstance(later.value, list):
        return later._replace(value=former.value + later.value)
    return former if later.value is None else later


def _untagged(node: Node) -> Node:
    if node.tag == RESET:
        return Node(None, node.line)
    if isinstance(node.value, dict):
        return Node(
            {key: _untagged(each) for key, each in node.value.items() if each.tag != RESET}, node.line
        )
    if isinstance(node.value, list):
        return Node([_untagged(each) for each in node.value if each.tag != RESET], node.line)
    return Node(node.value, node.line)
