"""Keys that users write for Plait: an unknown one is refused, because it may have been meant to filter."""

from collections.abc import Collection

from plait.model.slips import misspelt


def way_out(key: str, known: Collection[str]) -> str:
    """Return what an unknown key was probably meant to be, or else all keys that there are."""
    near = [each for each in known if each.partition(".")[2] == key] or misspelt(key, known)
    return f"did you mean {near[0]}?" if near else f"there are {', '.join(known)}"
