"""Command lines that give two values to one setting. click would keep the last one without a remark.

Rule 1: the last value counts if the setting only presents or times a result, so a wrapper can set defaults.
Rule 2: it counts with a warning if the command changes no object.
Rule 3: any other line is refused, because the dropped value may have been meant to be stored. So are flags
        that contradict each other.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

import click

PRESENTING = ("output_option", "timeout_s", "grace_s", "log_level", "log_format")
"""The parameters of rule 1."""
CHANGING_NO_OBJECT = (
    *("agent", "api", "controller", "docker plugin", "docker relay", "docker override", "cni config"),
    *("doctor", "bundle", "validate", "schema", "config show", "cluster status", "store dump", "forward"),
    *("logs", "connectivity-test", "lab up", "lab demo", "lab env", "lab exec", "lab list"),
)
"""The commands of rule 2, besides those that the API declares as safe."""


def check_repetitions(ctx: click.Context, words: Sequence[str]) -> None:
    """Apply the rules to the `words` that follow the command of `ctx`. Raises UsageError."""
    settings = defaultdict[tuple[str | None, bool], dict[object, str]](dict)
    for option, spelling, value in _occurrences(ctx.command, words):
        if is_repeatable(option) or option.name in PRESENTING:
            continue
        if option.is_flag:
            settings[option.name, True][option, spelling in option.opts] = spelling
        else:
            settings[option.name, False][value] = f"{spelling} {value[:60]!r}"
    for (_, is_flag), values in settings.items():
        if len(values) > 1:
            first, second, *_ = values.values()
            if is_flag or not changes_no_object(_whole_name(ctx, words)):
                raise click.UsageError(f"{first} and {second} exclude each other: give only one", ctx)
            ctx.obj.warn(f"{first} and {second} exclude each other: only the last one on the line counts")


def changes_no_object(name: str) -> bool:
    """Whether rule 2 holds for a command, named like "port list"."""
    if name in CHANGING_NO_OBJECT:
        return True
    from plait.api.resources import RESOURCES

    return {each.is_safe for each in RESOURCES if each.operation.path == name} == {True}


def _whole_name(ctx: click.Context, words: Sequence[str]) -> str:
    """Return the name of the command that will run, which for a group follows in `words`."""
    names, command, rest = ctx.command_path.split()[1:], ctx.command, list(words)
    while isinstance(command, click.Group):
        _, rest, _ = command.make_parser(click.Context(command, resilient_parsing=True)).parse_args(rest)
        if not rest or (below := command.get_command(ctx, rest.pop(0))) is None:
            break
        names.append(below.name or "")
        command = below
    return " ".join(names)


def is_repeatable(option: click.Option) -> bool:
    """Whether every value of the option counts."""
    return option.multiple or getattr(option, "collects_values", False)


def _occurrences(command: click.Command, words: Sequence[str]) -> Iterator[tuple[click.Option, str, str]]:
    """Yield the option, its spelling and its value (empty for a flag) for each option in `words`."""
    options = {
        spelling: each
        for each in command.params
        if isinstance(each, click.Option)
        for spelling in (*each.opts, *each.secondary_opts)
    }
    # click's own parser reads the words, for a command that keeps every value of every spelling.
    recorders: list[click.Parameter] = [
        click.Option([spelling, f"option{number}"], count=option.is_flag, multiple=not option.is_flag)
        for number, (spelling, option) in enumerate(options.items())
    ]
    recorded = click.Command(None, params=recorders, add_help_option=False).make_context(
        None,
        list(words),
        resilient_parsing=True,
        ignore_unknown_options=True,
        allow_interspersed_args=command.context_settings.get(
            "allow_interspersed_args", command.allow_interspersed_args
        ),
    )
    for number, (spelling, option) in enumerate(options.items()):
        values = recorded.params[f"option{number}"]
        for value in ([""] if values else []) if option.is_flag else values or ():
            yield option, spelling, value
