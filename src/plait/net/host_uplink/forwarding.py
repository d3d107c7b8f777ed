"""IP forwarding of the host, which the host uplink needs.

Rule 1: a host that did not forward does not become a router for its neighbours. Its NICs are `guarded`: the
ruleset drops their new connections to anything but published ports. Docker sets the policy DROP for this
reason, but only if it finds forwarding off.
Rule 2: the host keeps its IPv6 default route. With forwarding on, the kernel removes the routes of router
advertisements and ignores further ones, except on devices with accept_ra = 2.

The guarded devices stand in the alias of the link's device, which a reboot removes together with the
settings. Source: ip-sysctl (Documentation/networking/ip-sysctl.rst of the kernel).
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from plait.net import links
from plait.net.host_uplink.link import DEVICE, SYSCTL, default_devices

Guarded = dict[int, tuple[str, ...]]
"""The guarded devices, for each IP version whose forwarding Plait has switched on."""

_SWITCH = {4: SYSCTL / "ipv4/ip_forward", 6: SYSCTL / "ipv6/conf/all/forwarding"}
_KEYS = ("guards-v4", "guards-v6")
_MOST_GUARDED = 7
"""The number of device names that fit into an alias for each IP version."""


def guarded() -> Guarded:
    """Return the devices that are guarded now. Raises OSError."""
    words = (word.partition("=") for word in links.alias_of(DEVICE).split())
    return {int(key[-1]): tuple(filter(None, names.split(":"))) for key, _, names in words if key in _KEYS}


def guard(versions: Iterable[int]) -> Guarded:
    """Note the devices to guard if forwarding of one of these IP versions is still off; return all.

    Call it before `switch_on`. Raises OSError, LinkUnusable, NamespaceUnusable.
    """
    found = guarded()
    if new := [each for each in versions if each not in found and not _is_on(each)]:
        found |= dict.fromkeys(new, _nics())
        links.set_alias(DEVICE, " ".join(f"guards-v{key}={':'.join(found[key])}" for key in found))
    return found


def switch_on(versions: Iterable[int]) -> None:
    """Let the host forward these IP versions. Raises OSError."""
    for version in versions:
        if _is_on(version):
            continue
        for device in (SYSCTL / "ipv6/conf").iterdir() if version == 6 else ():
            with suppress(FileNotFoundError):
                if device.name not in ("all", "default") and _takes_advertisements(device):
                    (device / "accept_ra").write_text("2")
        _SWITCH[version].write_text("1")


def switch_off(versions: Iterable[int]) -> None:
    """Stop forwarding, unless the host has a Linux bridge, whose containers may need it by now."""
    if not links.bridges():
        for version in versions:
            _SWITCH[version].write_text("0")


def _is_on(version: int) -> bool:
    return _SWITCH[version].read_text().strip() != "0"


def _takes_advertisements(device: Path) -> bool:
    return [(device / each).read_text().strip() for each in ("accept_ra", "forwarding")] == ["1", "0"]


def _nics() -> tuple[str, ...]:
    """Return the devices towards neighbours.

    A bridge is left out, because its own frames pass the same hook.
    """
    kinds = {name: each.kind for name, each in links.states().items() if name != "lo"}
    routed = sorted(each for each in default_devices() if kinds.get(each) != "bridge")
    physical = sorted(name for name, kind in kinds.items() if not kind)
    return tuple(dict.fromkeys((*routed, *physical)))[:_MOST_GUARDED]
