"""Settings of ports as options, which `plait port create` and `plait port set` share.

A command gets those that were given as `settings`, and passes them on without reading them.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, NamedTuple, TypeVar

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.intent.ports.address_pairs import parse_pair
from plait.intent.ports.dhcp_options import parse_option

Command = TypeVar("Command", bound=Callable[..., Any])


class _Setting(NamedTuple):
    """The setting `name` of `PortSettings`, given by `option`; `about` are arguments of `click.option`.

    `without`: an option that removes it from a port, and its help. `parse` reads each value of several.
    """

    name: str
    option: str
    about: Mapping[str, Any]
    without: tuple[str, str] | None = None
    parse: Callable[[str], object] | None = None


_PLACE = (
    _Setting("name", "--name", {"metavar": "NAME", "help": "New name."}),
    _Setting(
        "host",
        "--host",
        {"metavar": "HOST", "shell_complete": names_of("host"), "help": "Move the port to this host."},
        without=("--no-host", "Unbind the port from its host."),
    ),
    _Setting(
        "device",
        "--device",
        {"metavar": "DEVICE", "help": "The interface on the host that is plugged in."},
        without=("--no-device", "Plug in no interface."),
    ),
    _Setting(
        "addresses",
        "--address",
        {"multiple": True, "metavar": "ADDRESS", "help": "An IP address; repeatable."},
        without=("--no-address", "Remove all IP addresses."),
    ),
    _Setting("mac", "--mac", {"metavar": "MAC", "help": "New MAC address. Set it in the endpoint, too."}),
)
"""Settings that `plait port create` declares itself, because it can create many ports."""

_SETTINGS = (
    _Setting(
        "title",
        "--title",
        {"metavar": "TEXT", "help": "A display name, which need not be unique; '' removes it."},
    ),
    _Setting(
        "multicast",
        "--multicast",
        {
            "multiple": True,
            "metavar": "GROUP",
            "help": "A multicast group to which the port subscribes; repeatable.",
        },
        without=("--no-multicast", "Remove all multicast groups."),
    ),
    _Setting(
        "security",
        "--port-security/--no-port-security",
        {"default": None, "help": "Anti-spoofing: let the port send only from its own addresses."},
    ),
    _Setting(
        "enabled",
        "--enabled/--disabled",
        {"default": None, "help": "Forward or drop all packets of the port. Its device stays plugged in."},
    ),
    _Setting(
        "parent",
        "--parent",
        {
            "metavar": "PORT",
            "shell_complete": names_of("port"),
            "help": "Make it a subport of this trunk port: a VLAN-tagged port of the same endpoint.",
        },
        without=("--no-parent", "Turn a subport into an ordinary port, which is on no host yet."),
    ),
    _Setting(
        "vlan",
        "--vlan",
        {"type": int, "metavar": "VLAN", "help": "The VLAN tag of a subport's frames on its parent."},
    ),
    _Setting(
        "groups",
        "--group",
        {
            "multiple": True,
            "metavar": "GROUP",
            "shell_complete": names_of("group"),
            "help": "A security group whose rules filter the port's traffic; repeatable.",
        },
        without=("--no-groups", "Remove the port from all security groups."),
    ),
    _Setting(
        "address_pairs",
        "--address-pair",
        {
            "multiple": True,
            "metavar": "PREFIX[,MAC]",
            "help": "An allowed address pair: a further address from which the port may send; repeatable.",
        },
        without=("--no-address-pairs", "Remove all allowed address pairs."),
        parse=parse_pair,
    ),
    _Setting(
        "hostname",
        "--hostname",
        {"metavar": "NAME", "help": "The hostname that DHCP gives the endpoint [default: the port's name]."},
        without=("--no-hostname", "Use the port's name as the hostname."),
    ),
    _Setting(
        "aliases",
        "--alias",
        {"multiple": True, "metavar": "NAME", "help": "Additional DNS name; repeatable."},
        without=("--no-aliases", "Remove all DNS aliases."),
    ),
    _Setting(
        "dhcp_options",
        "--option",
        {
            "multiple": True,
            "metavar": "CODE=KIND:VALUE",
            "help": "A DHCP option, like 67=text:boot or 6/59=text:http://boot.example; repeatable.",
        },
        without=("--no-options", "Remove the port's own DHCP options."),
        parse=parse_option,
    ),
)


def port_settings(command: Command) -> Command:
    """Options for a new port, which `command` gets as `settings`."""
    return _with_options(command, [each._replace(without=None) for each in _SETTINGS])


def port_changes(command: Command) -> Command:
    """Options that change a port or remove what it has, which `command` gets as `settings`."""
    return _with_options(command, [*_PLACE, *_SETTINGS])


def _with_options(command: Command, settings: Sequence[_Setting]) -> Command:
    @wraps(command)
    def collect(*arguments: Any, **given: Any) -> Any:
        values = {each.name: _take(each, given) for each in settings}
        chosen = {name: value for name, value in values.items() if value is not UNSET}
        return command(*arguments, settings=chosen, **given)

    for each in reversed(settings):
        if each.without is not None:
            option, help = each.without
            click.option(option, f"no_{each.name}", is_flag=True, help=help)(collect)
        click.option(each.option, each.name, **each.about)(collect)
    return collect  # type: ignore[return-value]


def _take(setting: _Setting, given: dict[str, Any]) -> object:
    """Take a setting out of a command's arguments; UNSET: no option gives it. Raises UsageError, Invalid."""
    value = given.pop(setting.name)
    is_list = isinstance(value, tuple)
    if setting.without is not None and given.pop(f"no_{setting.name}"):
        if value not in ((), None):
            raise click.UsageError(f"{setting.option} and {setting.without[0]} exclude each other")
        return () if is_list else None
    if value in ((), None):
        return UNSET
    return tuple(map(setting.parse, value)) if setting.parse is not None else value
