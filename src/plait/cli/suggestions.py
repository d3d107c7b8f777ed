"""Remedies for a command or option that does not exist. Only errors import this module."""

from collections.abc import Sequence

import click

from plait.model.typos import keyword_question, misspelt

_VERBS = {
    "add": ("create",),
    "create": ("add",),
    "new": ("create", "add"),
    "get": ("list", "show"),
    "describe": ("show",),
    "update": ("set",),
    "edit": ("set",),
    "modify": ("set",),
    "rename": ("set --name",),
    "move": ("set --host",),
    "enable": ("set --enabled",),
    "disable": ("set --disabled",),
    "help": ("--help",),
}
"""Verbs of other tools, and their equivalents. They are only suggested, because they work differently."""
_COMMANDS = {
    "backup": "store dump",
    "restore": "store load",
    "log": "logs",
    "ui": "api",
    "web": "api",
    "dashboard": "api",
    "endpoint": "port",
    "container": "port",
    "node": "host",
    "security-group": "group",
    "firewall": "rule",
    "policy": "rule",
    "load-balancer": "service",
    "lb": "service",
    "floating-ip": "floating",
    "route": "router route",
    "token": "api token",
    "init": "cluster init",
    "join": "cluster join",
    "plan": "diff",
    "health": "status",
    "ping": "trace --live",
    "backend list": "service show SERVICE",
    "backend show": "service show SERVICE",
    "group add": "group member add",
    "group member list": "group show GROUP",
    "group rule": "rule",
    "router route list": "router show ROUTER",
    "router interface list": "router show ROUTER",
    "port address list": "port show PORT",
    "service backend": "backend",
    "published create": "publish",
    "published add": "publish",
    "published delete": "unpublish",
    "store backup": "store dump",
    "store restore": "store load",
}
"""Commands that users try, and the commands that do the job."""
_EXPLANATIONS = {
    "project create": "a project begins with its first object, as in 'plait -p NAME network create NETWORK'",
    "project delete": "a project ends with its last object, and 'plait -p NAME export' lists its objects",
}
_SAME_VERBS = {"ls": "list", "inspect": "show", "rm": "delete", "remove": "delete"}
_OPTIONS = {
    "--action": ("--allow", "--deny"),
    "--remote-group": ("--group",),
    "--address-group": ("--addresses",),
}
"""Fields of files and of the API whose options have other names."""


def for_command(group: click.Group, ctx: click.Context, args: Sequence[str]) -> str:
    """Return the remedy for `args`, which begin with a word that is no command of `group`; "" if none."""
    word, known = args[0], group.list_commands(ctx)
    tried = " ".join((*ctx.command_path.split()[1:], _SAME_VERBS.get(word, word)))
    if tried in _EXPLANATIONS:
        return _EXPLANATIONS[tried]
    if meant := _COMMANDS.get(tried) or _COMMANDS.get(tried.removesuffix("s")):
        # One name after "group add" is a new group; more names are a group and its ports.
        is_new_group = tried == "group add" and (len(args) < 3 or args[2].startswith("-"))
        return f"did you mean {'group create' if is_new_group else meant!r}?"
    verbs = (word, *_VERBS.get(word, ()))
    if verb := next((each for each in verbs if _has(group, ctx, each)), None):
        return f"did you mean {verb!r}?"
    # kubectl has the verb first: "get ports".
    for noun in (name for name in known if args[1:2] in ([name], [f"{name}s"])):
        below = group.get_command(ctx, noun)
        for verb in verbs:
            if isinstance(below, click.Group) and _has(below, ctx, verb):
                return f"did you mean '{noun} {verb}'?"
    return keyword_question(word, known)


def for_option(command: click.Command, written: str) -> list[str]:
    """Return the options that `written` may stand for. click would offer --internal for --external."""
    known = [each for each in _spellings(command) if each.startswith("--")]
    return [each for each in _OPTIONS.get(written, ()) if each in known] or misspelt(written, known)


def _has(group: click.Group, ctx: click.Context, line: str) -> bool:
    """Whether the group has the command that `line` names, with its options."""
    name, *options = line.split() or [""]
    command = group.get_command(ctx, name)
    return line == "--help" or (command is not None and set(options) <= set(_spellings(command)))


def _spellings(command: click.Command) -> list[str]:
    return [spelling for each in command.params for spelling in (*each.opts, *each.secondary_opts)]
