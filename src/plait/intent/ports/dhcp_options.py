"""DHCP options as people write them: `66=text:tftp.example`, `42=ip:10.0.0.1`, `67=hex:00ff`.

Those of DHCPv6 begin with `6/`, as in `6/59=text:http://boot.example`. With `ipxe:` or `no-ipxe:` in
front, an option is only for iPXE, or only for other clients. `off` and `6/off` leave requests unanswered.
"""

from collections.abc import Iterable
from itertools import pairwise

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DhcpOption
from plait.model.networks.dhcp_options import SIZES_BYTES, has_valid_size, is_turned_off, turned_off

_OF_THE_PROTOCOL = {
    4: frozenset({50, 52, 53, 55, 56, 57, 61, 82, 118}),
    6: frozenset({1, *range(3, 15), 16, 17, 18, 19, 20, 25, 26, 82, 83}),
}
"""Options that the protocol itself sets (RFC 2131, RFC 8415), so they can't be chosen."""

_CLIENTS = {True: "ipxe:", False: "no-ipxe:", None: ""}
_OFF = {"off": None, "4/off": 4, "6/off": 6}

_WAY_OUT = "write it like 66=text:tftp.example, 42=ip:10.0.0.1, 67=hex:00ff or 6/59=text:http://boot.example"


def parse_option(text: str, *, version: int = 4) -> DhcpOption:
    """An option out of its text; `version` is that of codes without one. Raises Invalid."""
    if text in _OFF:
        return turned_off(_OFF[text] or version)
    for_ipxe = next(client for client, prefix in _CLIENTS.items() if text.startswith(prefix))
    code, equals, value = text.removeprefix(_CLIENTS[for_ipxe]).partition("=")
    kind, colon, data = value.partition(":")
    if not equals or not colon:
        raise Invalid(f"DHCP option {text!r} can't be read", _WAY_OUT)
    if ":" in code:
        raise Invalid(f"DHCP option {text!r} is for an unknown client", "begin with ipxe: or no-ipxe:")
    before, slash, number = code.rpartition("/")
    if slash and before not in ("4", "6"):
        raise Invalid(f"DHCP option {text!r} is of version {before!r}", "choose 4 or 6")
    if not number.isdecimal() or not number.isascii():
        raise Invalid(f"DHCP option {text!r} has no number", _WAY_OUT)
    option = DhcpOption(
        int(before) if slash else version, int(number.lstrip("0")[:9] or 0), _data(text, kind, data), for_ipxe
    )
    return check_options((option,))[0]


def check_options(options: Iterable[DhcpOption]) -> tuple[DhcpOption, ...]:
    """Sorted by code. Raises Invalid for one that is the protocol's own, or that is there twice."""
    ordered = tuple(sorted(options, key=_place))
    for one, other in pairwise(ordered):
        if _place(one) == _place(other):
            raise Invalid(f"DHCP option {one.code} is given twice", "once is enough")
    for option in ordered:
        if option.code in _OF_THE_PROTOCOL[option.version]:
            raise Invalid(
                f"DHCP option {option.code} belongs to the protocol itself, so Plait sets it", "leave it out"
            )
        if not has_valid_size(option):
            sizes = SIZES_BYTES[option.version, option.code]
            wanted = f"{sizes[0]} to {sizes[-1]}" if len(sizes) > 1 else str(sizes[0])
            raise Invalid(
                f"DHCP option {option.code} has {len(bytes.fromhex(option.data))} bytes", f"give it {wanted}"
            )
        if is_turned_off(option) and option.for_ipxe is not None:
            raise Invalid(f"DHCP option {option.code} is empty for some clients", "write 'off', for all")
    return ordered


def _place(option: DhcpOption) -> tuple[int, int, int]:
    """An agent that knows no kinds of clients sends the last option of a code, so that for all comes last."""
    return option.version, option.code, list(_CLIENTS).index(option.for_ipxe)


def option_text(option: DhcpOption) -> str:
    """As `parse_option` reads it, in hex."""
    start = _CLIENTS[option.for_ipxe] + ("6/" if option.version == 6 else "")
    return f"{start}off" if is_turned_off(option) else f"{start}{option.code}=hex:{option.data}"


def _data(text: str, kind: str, data: str) -> str:
    """The option's bytes in hex."""
    if kind == "text":
        return data.encode(errors="replace").hex()
    if kind == "ip":
        return b"".join(checks.ip(each.strip()).packed for each in data.split(",")).hex()
    if kind == "hex":
        return data.replace(":", "").lower()
    raise Invalid(f"DHCP option {text!r} has a value of kind {kind!r}", _WAY_OUT)
