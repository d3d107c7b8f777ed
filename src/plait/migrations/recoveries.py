"""Version 0.2 gave a recovery no id, and dropped the id of a later version's recovery. Pure."""

from msgspec import Struct
from msgspec.structs import replace


def is_same_without_id(one: Struct, other: Struct) -> bool:
    """Compare two records of a `Recovery` by the fields that version 0.2 has kept."""
    return replace(one, id="", confined="") == replace(other, id="", confined="")
