"""Up to 0.2.0, Plait switched forwarding on with the value 1, and guarded single NICs. Pure.

It noted these NICs in the alias of the host uplink's device. They stay guarded until the next boot.
"""

_KEYS = {"guards-v4": 4, "guards-v6": 6}


def guarded_devices(alias: str) -> dict[int, tuple[str, ...]]:
    """Return the NICs by IP version."""
    words = (word.partition("=") for word in alias.split())
    return {_KEYS[key]: tuple(filter(None, names.split(":"))) for key, _, names in words if key in _KEYS}
