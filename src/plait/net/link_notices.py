"""A socket filter that hides the kernel's notices about a container's link while that link is being set up.

ovs-vswitchd reconfigures all its ports after each notice about any link, and a new link causes about eight.
It needs none of them, because the agent adds a link to the switch only after it has created it.

    a notice about                      is
    an end that the switch never has    hidden
    the switch's end                    hidden until that end has had a carrier; its removal never is
    any other device, such as a tap     delivered

The switch has two sockets. One follows its ports' carriers. The other only finds devices that appear after
their ports, and would repeat each reconfiguration, so it gets just the removals of links that never return.

Source: Open vSwitch, vswitchd/bridge.c (`if_notifier_changed`) and lib/netdev-linux.c (`netdev_linux_run`);
Documentation/networking/filter.rst of the kernel.
"""

import ctypes
import socket
import struct
from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from plait.net.lent_sockets import borrow

_SO_ATTACH_FILTER = 26
_LOAD_WORD, _LOAD_HALF, _LOAD, _LOAD_X = 0x20, 0x28, 0x00, 0x01
_WORD_AT_X, _HALF_AT_X, _BYTE_AT_X, _TO_X, _IF_EQUAL, _RETURN = 0x40, 0x48, 0x50, 0x07, 0x15, 0x06
_FIND_ATTRIBUTE = -0x1000 + 12 & 0xFFFFFFFF  # SKF_AD_OFF + SKF_AD_NLATTR
_RTM_NEWLINK, _RTM_DELLINK = 16, 17
_IFLA_IFNAME, _IFLA_LINK, _IFLA_CARRIER_UP_COUNT = 3, 5, 47
_TYPE_AT, _ATTRIBUTES_AT, _VALUE_AT = 4, 32, 4
_RTMGRP_LINK = 1

_Step = tuple[int, int, str, str]
"""An instruction: its code and operand, and the labels that a comparison jumps to ("": the next step)."""


class LinkNames(NamedTuple):
    """The names of a kind of veth pair: how each end's begins, and the length of both.

    `may_return`: the pair may be created again while the switch has its port.
    """

    switch_end: str
    other_end: str
    length: int
    may_return: bool = False


def hide(notices: socket.socket, kinds: Sequence[LinkNames], *, needs_carriers: bool = True) -> None:
    """Filter a netlink socket's notices about these links. It replaces an earlier filter. Raises OSError."""
    program = _assemble(list(_program(kinds, needs_carriers=needs_carriers)))
    code = ctypes.create_string_buffer(program)
    described = struct.pack("HP", len(program) // 8, ctypes.addressof(code))
    notices.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, described)


def hide_from(pid: int, kinds: Sequence[LinkNames]) -> int:
    """Filter all sockets at which a process receives link notices; return their number. Raises OSError."""
    return sum(borrow(pid, partial(_hide_if_subscribed, kinds), {}).values())


def _hide_if_subscribed(kinds: Sequence[LinkNames], shared: socket.socket) -> bool:
    kind = [shared.getsockopt(socket.SOL_SOCKET, option) for option in (socket.SO_DOMAIN, socket.SO_PROTOCOL)]
    if (
        kind != [socket.AF_NETLINK, socket.NETLINK_ROUTE]
        or not (groups := shared.getsockname()[1]) & _RTMGRP_LINK
    ):
        return False
    hide(shared, kinds, needs_carriers=groups != _RTMGRP_LINK)
    return True


def _program(kinds: Sequence[LinkNames], *, needs_carriers: bool) -> Iterator[_Step | str]:
    """Yield the filter's steps, and the labels between them."""
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "link", ""
    yield _IF_EQUAL, _half(_RTM_DELLINK), "", "deliver"
    yield "link"
    yield from _find(_IFLA_LINK)  # A tap has the same kind of name, but no other end.
    yield from _find(_IFLA_IFNAME)
    for kind in kinds:
        yield from _if_named(kind.other_end, kind.length, "hide")
        shown = "from its carrier on" if needs_carriers or kind.may_return else "its removal"
        yield from _if_named(kind.switch_end, kind.length, shown)
    yield _RETURN, 0xFFFFFFFF, "", ""
    yield "its removal"
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "hide", "deliver"
    yield "from its carrier on"
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "", "deliver"
    yield from _find(_IFLA_CARRIER_UP_COUNT)
    yield _WORD_AT_X, _VALUE_AT, "", ""
    yield _IF_EQUAL, 0, "hide", "deliver"
    yield "hide"
    yield _RETURN, 0, "", ""
    yield "deliver"
    yield _RETURN, 0xFFFFFFFF, "", ""


def _find(attribute: int) -> Iterator[_Step]:
    """Yield the steps that put an attribute's offset into X, or deliver a notice that lacks it."""
    yield _LOAD, _ATTRIBUTES_AT, "", ""
    yield _LOAD_X, attribute, "", ""
    yield _LOAD_WORD, _FIND_ATTRIBUTE, "", ""
    yield _IF_EQUAL, 0, "deliver", ""
    yield _TO_X, 0, "", ""


def _if_named(prefix: str, length: int, label: str) -> Iterator[_Step | str]:
    """Yield the steps that jump to `label` if the name at X has this prefix and length."""
    other = f"not {prefix}"
    yield _HALF_AT_X, 0, "", ""
    yield _IF_EQUAL, _half(_VALUE_AT + length + 1), "", other
    for at, byte in enumerate(prefix.encode()):
        yield _BYTE_AT_X, _VALUE_AT + at, "", ""
        yield _IF_EQUAL, byte, label if at == len(prefix) - 1 else "", other
    yield other


def _half(value: int) -> int:
    """Return a field of 16 bits as a filter reads it, which is in network order."""
    return socket.htons(value)


def _assemble(program: Sequence[_Step | str]) -> bytes:
    steps: list[_Step] = []
    places: dict[str, int] = {}
    for item in program:
        if isinstance(item, str):
            places[item] = len(steps)
        else:
            steps.append(item)
    return b"".join(
        struct.pack("=HBBI", code, *(places[label] - at - 1 if label else 0 for label in labels), operand)
        for at, (code, operand, *labels) in enumerate(steps)
    )
