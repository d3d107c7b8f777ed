"""The check that no option of a command line overwrites another one.

click keeps only the last value of an option, and the last one of flags that contradict each other.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

import click


def refuse_repeated(command: click.Command, words: Sequence[str], parent: click.Context | None) -> None:
    """Raise UsageError if `words` give two different values to one setting of `command`."""
    settings = defaultdict[str | None, dict[object, str]](dict)
    for option, spelling, value in _occurrences(command, words):
        if is_repeatable(option):
            continue
        if option.name == "quiet":
            settings["output_option"]["name"] = spelling
        elif option.is_flag:
            settings[option.name][option, spelling in option.opts] = spelling
        else:
            settings[option.name][value] = f"{spelling} {value[:60]!r}"
    for first, second, *_ in (each.values() for each in settings.values() if len(each) > 1):
        ctx = click.Context(command, parent, command.name if parent else "plait")
        raise click.UsageError(f"{first} and {second} exclude each other: give only one", ctx)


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
