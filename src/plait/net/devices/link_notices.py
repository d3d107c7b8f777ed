"""A socket filter that hides the kernel's notices about a container's link while that link is being set up.

ovs-vswitchd reconfigures all its ports after each notice about any link, and a new link causes about eight.
It needs none of them, because the agent adds a link to the switch only after it has created it.

    a notice about                      is
    an end that the switch never has    hidden
    the switch's end                    hidden until that end has had a carrier; its removal never is
    any other device, such as a tap     delivered

The switch has two sockets. One follows its ports' carriers. The other only finds devices that appear after
their ports, and would repeat each reconfiguration, so it gets just the removals of links that never return.

The agent's own sockets get the same filter, or a stricter one, because each notice wakes its event loop.

Source: Open vSwitch, vswitchd/bridge.c (`if_notifier_changed`) and lib/netdev-linux.c (`netdev_linux_run`);
Documentation/networking/filter.rst of the kernel.
"""

import ctypes
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import NamedTuple

from plait.net.transport.lent_sockets import borrow

_SO_ATTACH_FILTER = 26
_LOAD_WORD, _LOAD_HALF, _LOAD, _LOAD_X = 0x20, 0x28, 0x00, 0x01
_WORD_AT_X, _HALF_AT_X, _BYTE_AT_X, _TO_X, _IF_EQUAL, _RETURN = 0x40, 0x48, 0x50, 0x07, 0x15, 0x06
_FIND_ATTRIBUTE = -0x1000 + 12 & 0xFFFFFFFF  # SKF_AD_OFF + SKF_AD_NLATTR
_RTM_NEWLINK, _RTM_DELLINK = 16, 17
_RTM_NEWNETCONF, _RTM_DELNETCONF = 80, 81
_IFLA_IFNAME, _IFLA_LINK, _IFLA_CARRIER_UP_COUNT = 3, 5, 47
_NETCONFA_FORWARDING, _NETCONFA_RP_FILTER, _NETCONFA_PROXY_NEIGH = 2, 3, 5
_TYPE_AT, _ATTRIBUTES_AT, _SETTINGS_AT, _VALUE_AT = 4, 32, 20, 4
_RTMGRP_LINK = 1
_CARRIERS, _REMOVAL = "from its carrier on", "its removal"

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
    shown = [_CARRIERS if needs_carriers or kind.may_return else _REMOVAL for kind in kinds]
    _attach(notices, _program(dict(zip(kinds, shown, strict=True))))


def ignoring(kinds: Sequence[LinkNames], subscribe: Callable[[], socket.socket]) -> socket.socket:
    """Return the socket of `subscribe`, which gets no notice about these links. Raises what that raises.

    Notices about settings name no device. So it gets none about any device's first settings, their end, or
    `rp_filter`, which isolating a link sets. If the kernel refuses the filter, the socket gets everything.
    """
    notices = subscribe()
    with suppress(OSError):
        _attach(notices, chain(_without_first_settings(), _program(dict.fromkeys(kinds, "hide"))))
    return notices


def keep_only_removals(notices: socket.socket, kinds: Sequence[int] = (_RTM_DELLINK,)) -> None:
    """Filter a socket so that it gets only these types of notices, unless the kernel refuses that."""
    steps = [(_IF_EQUAL, _half(kind), "deliver", "hide" if kind == kinds[-1] else "") for kind in kinds]
    with suppress(OSError):
        _attach(notices, chain([(_LOAD_HALF, _TYPE_AT, "", "")], steps, _verdicts()))


def _attach(notices: socket.socket, steps: Iterable[_Step | str]) -> None:
    program = _assemble(list(steps))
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


def _without_first_settings() -> Iterator[_Step | str]:
    """Yield the steps that hide `rp_filter`, and a new device's notice, which alone has several settings."""
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_DELNETCONF), "hide", ""
    yield _IF_EQUAL, _half(_RTM_NEWNETCONF), "", "no settings"
    yield from _find(_NETCONFA_RP_FILTER, _SETTINGS_AT, otherwise="no rp_filter")
    yield _RETURN, 0, "", ""
    yield "no rp_filter"
    yield from _find(_NETCONFA_FORWARDING, _SETTINGS_AT)
    yield from _find(_NETCONFA_PROXY_NEIGH, _SETTINGS_AT)
    yield _RETURN, 0, "", ""
    yield "no settings"


def _program(kinds: Mapping[LinkNames, str]) -> Iterator[_Step | str]:
    """Yield the filter's steps, and the labels between them. Each kind has the label for its switch's end."""
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "link", ""
    yield _IF_EQUAL, _half(_RTM_DELLINK), "", "deliver"
    yield "link"
    yield from _find(_IFLA_LINK)  # A tap has the same kind of name, but no other end.
    yield from _find(_IFLA_IFNAME)
    for kind, shown in kinds.items():
        yield from _if_named(kind.other_end, kind.length, "hide")
        yield from _if_named(kind.switch_end, kind.length, shown)
    yield _RETURN, 0xFFFFFFFF, "", ""
    yield _REMOVAL
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "hide", "deliver"
    yield _CARRIERS
    yield _LOAD_HALF, _TYPE_AT, "", ""
    yield _IF_EQUAL, _half(_RTM_NEWLINK), "", "deliver"
    yield from _find(_IFLA_CARRIER_UP_COUNT)
    yield _WORD_AT_X, _VALUE_AT, "", ""
    yield _IF_EQUAL, 0, "hide", "deliver"
    yield from _verdicts()


def _verdicts() -> Iterator[_Step | str]:
    yield "hide"
    yield _RETURN, 0, "", ""
    yield "deliver"
    yield _RETURN, 0xFFFFFFFF, "", ""


def _find(attribute: int, first_at: int = _ATTRIBUTES_AT, *, otherwise: str = "deliver") -> Iterator[_Step]:
    """Yield the steps that put an attribute's offset into X, or jump if the notice lacks it."""
    yield _LOAD, first_at, "", ""
    yield _LOAD_X, attribute, "", ""
    yield _LOAD_WORD, _FIND_ATTRIBUTE, "", ""
    yield _IF_EQUAL, 0, otherwise, ""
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
