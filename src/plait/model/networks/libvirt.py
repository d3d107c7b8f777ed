"""A port as an `<interface>` of libvirt. Source: https://libvirt.org/formatdomain.html#network-interfaces.

libvirt accepts only a UUID as the name of a port, so the port's id is the second half of a UUID.
"""

import re

from plait.model.entities import Port

_PREFIX = "706c6169-7400-8000"
"""The word "plait" in ASCII."""
_UUID = re.compile(_PREFIX + r"-([0-9a-f]{4})-([0-9a-f]{12})")
_TAPS_OF_QEMU = "fe:54:00"
"""The prefix of a tap whose NIC has a MAC that libvirt has generated, 52:54:00:…"""
_WITHOUT_OFFLOADS = (
    "<driver>",
    "  <host csum='off' gso='off' tso4='off' tso6='off' ecn='off' ufo='off'/>",
    "  <guest csum='off' tso4='off' tso6='off' ecn='off' ufo='off'/>",
    "</driver>",
)
_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#x27;"})
"""As `html.escape`, whose module would cost each agent half a megabyte."""


def interface_id(port: str) -> str:
    """Return the UUID that stands for a port's id."""
    return f"{_PREFIX}-{port[:4]}-{port[4:]}"


def port_in(iface_id: str) -> str | None:
    """Return the port's id in an `interface_id`; None for any other text."""
    found = _UUID.fullmatch(iface_id)
    return None if found is None else found[1] + found[2]


def tap_mac(mac: str) -> str:
    """Return the MAC of the tap that libvirt makes for a NIC with this one (its util/virnetdevtap.c)."""
    return ("fa" if mac.startswith("fe") else "fe") + mac[2:]


def is_tap_of_other(device_mac: str, mac: str) -> bool:
    """Return whether a device's MAC is one that libvirt gives to the tap of another NIC than `mac`.

    That NIC has libvirt's own prefix, or that of `mac`. The first byte alone proves nothing: one random MAC
    in 64 has it. A MAC is random if udev has replaced libvirt's, or on the veth of libvirt's LXC driver.
    """
    own = tap_mac(mac)
    return device_mac != own and device_mac.startswith((_TAPS_OF_QEMU, own[: len(_TAPS_OF_QEMU)]))


def admits(port: Port, mac: str | None) -> bool:
    """Return whether a machine can send from the MAC that its hypervisor wrote, if it wrote one."""
    return not port.security or mac in (None, port.mac, *(pair.mac for pair in port.address_pairs))


def interface_xml(port: Port, *, bridge: str, mtu_bytes: int | None, has_offloads: bool) -> str:
    """Return the element. libvirt opens the port's tap if it has one, and else adds its own to `bridge`."""
    lines = [f"<mac address='{port.mac}'/>", "<model type='virtio'/>"]
    if port.device is not None:
        lines.append(f"<target dev='{port.device.translate(_ESCAPES)}' managed='no'/>")
    else:
        lines += (
            f"<source bridge='{bridge.translate(_ESCAPES)}'/>",
            "<virtualport type='openvswitch'>",
            f"  <parameters interfaceid='{interface_id(port.id)}'/>",
            "</virtualport>",
        )
    if mtu_bytes is not None:
        lines.append(f"<mtu size='{mtu_bytes}'/>")
    if not has_offloads:
        lines += _WITHOUT_OFFLOADS
    kind = "bridge" if port.device is None else "ethernet"
    return "\n".join((f"<interface type='{kind}'>", *(f"  {line}" for line in lines), "</interface>"))
