"""The machine on which a member's agent last ran, by which a clone of its disk is recognised.

A new address alone is DHCP's work, and new hardware alone is a repair or a restore. A clone has both.
"""

from contextlib import suppress
from pathlib import Path

from plait.net.ip.netlink import device_with_address

_FILE = "pki/machine"


def record(folder: Path, address: str) -> None:
    """Record this machine, if it has `address`. Raises OSError."""
    from plait.net.devices import links
    from plait.net.disk.files import read_secret, replace_file

    if (device := device_with_address(address)) is not None:
        content = f"{address},{links.mac(device)},{_dmi_id()}".encode()
        if read_secret(folder / _FILE) != content:
            replace_file(folder / _FILE, content, mode=0o644)


def original(folder: Path) -> str | None:
    """Return the address of the machine from which this one was cloned; None without such evidence."""
    with suppress(OSError, ValueError):
        address, mac, dmi_id = (folder / _FILE).read_text().split(",")
        if device_with_address(address) is None:
            from plait.net.devices import links  # Every command calls this function, and few get here.

            if (dmi_id and _dmi_id() not in ("", dmi_id)) or (mac and mac not in links.macs()):
                return address
    return None


def forget(folder: Path) -> None:
    """Let the next agent take this machine for the original."""
    (folder / _FILE).unlink(missing_ok=True)


def _dmi_id() -> str:
    """Return a hash of the firmware's id, which only root may read; "" without one."""
    import hashlib

    with suppress(OSError):
        return hashlib.sha256(Path("/sys/class/dmi/id/product_uuid").read_bytes()).hexdigest()[:32]
    return ""
