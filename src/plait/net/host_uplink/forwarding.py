"""IP forwarding of the host, which the host uplink needs.

Rule 1: Plait switches forwarding on with the value 2. The kernel takes any value but 0. Other programs write
1, and Docker takes any other value for off, so it sets its policy DROP whichever of the two starts first.
Rule 2: while the value is 2, only Plait wants forwarding, so its table drops all other routed packets.
Rule 3: the host keeps its IPv6 default route. With forwarding on, the kernel removes the routes of router
advertisements and ignores further ones, except on devices with accept_ra = 2.

So the kernel itself records who wants forwarding, and a reboot resets that record together with the setting.
Source: Documentation/networking/ip-sysctl.rst of Linux; setup_ip_forwarding.go of Docker 20.10 to 29.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from plait.migrations.forwarding import guarded_devices
from plait.net.devices import links
from plait.net.host_uplink import link
from plait.net.host_uplink.link import DEVICE
from plait.net.host_uplink.ruleset import Guard
from plait.net.ip import sysctl

_SWITCH = {4: sysctl.NET / "ipv4/ip_forward", 6: sysctl.NET / "ipv6/conf/all/forwarding"}
_OF_DEVICES = {4: "ipv4/conf/*/forwarding", 6: "ipv6/conf/*/force_forwarding"}
"""IPv6 has this setting since Linux 6.17."""
_OFF, _FOR_ALL, _FOR_PLAIT = "0", "1", "2"


def settings() -> dict[int, str]:
    """Return the value of each IP version's switch. The kernel sends no notice if IPv6 goes from 2 to 1."""
    return {version: _read(_SWITCH[version]) for version in link.versions()}


def guard(needed: Iterable[int]) -> Guard:
    """Return the guard that must be in force before `switch_on` gets these IP versions. Raises OSError."""
    wanted = set(needed)
    versions = tuple(
        version
        for version, value in settings().items()
        if value == _FOR_PLAIT or (value == _OFF and version in wanted)
    )
    return Guard(
        versions=versions,
        routers=tuple((version, own.parent.name) for version in versions for own in _routers(version)),
        bridges=tuple(_bridges()) if versions else (),
        former=guarded_devices(links.alias_of(DEVICE)),
    )


def switch_on(versions: Iterable[int]) -> None:
    """Let the host forward these IP versions. Raises OSError."""
    for version in (each for each in versions if _read(_SWITCH[each]) == _OFF):
        for device in (sysctl.NET / "ipv6/conf").iterdir() if version == 6 else ():
            with suppress(FileNotFoundError):
                if device.name not in ("all", "default") and _takes_advertisements(device):
                    (device / "accept_ra").write_text("2")
        _switch(version, _FOR_PLAIT)
        if version == 6:  # A later device takes advertisements, too.
            (sysctl.NET / "ipv6/conf/default/forwarding").write_text(_OFF)


def switch_off() -> None:
    """Stop the forwarding that no other program has asked for. Raises OSError."""
    # A bridge's containers may need forwarding by now, which the value 1 does not show.
    former = {} if links.bridges() else guarded_devices(links.alias_of(DEVICE))
    for version, value in settings().items():
        if value == _FOR_PLAIT or version in former:
            _switch(version, _OFF)


def _switch(version: int, value: str) -> None:
    """The kernel overwrites the settings of all devices."""
    routers = _routers(version) if _read(_SWITCH[version]) != _FOR_ALL else []
    _SWITCH[version].write_text(value)
    for setting in routers:
        with suppress(FileNotFoundError):
            setting.write_text(_FOR_ALL)


def _routers(version: int) -> list[Path]:
    """Return the settings by which another program has switched forwarding on for single devices."""
    found = []
    for setting in sorted(sysctl.NET.glob(_OF_DEVICES[version])):
        with suppress(FileNotFoundError):
            if _read(setting) == _FOR_ALL:
                found.append(setting)
    return found


def _bridges() -> Iterator[tuple[str, str]]:
    for name in sorted(links.bridges()):
        with suppress(OSError):  # It has just been removed.
            yield name, links.mac(name)


def _takes_advertisements(device: Path) -> bool:
    return [_read(device / each) for each in ("accept_ra", "forwarding")] == ["1", _OFF]


def _read(setting: Path) -> str:
    return setting.read_text().strip()
