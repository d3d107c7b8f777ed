"""`plait config`."""

import json
import os
import re
from collections.abc import Iterator
from typing import Any, TypedDict

import click

from plait.agent.options.config import DEFAULT_FILE, Config, load, overruled, sources
from plait.agent.options.option import HIDDEN, ConfigError, declared
from plait.cli.commands import local_command
from plait.cli.session import DEFAULTS, Session, socket_option
from plait.model.entities import MAX_VNI
from plait.model.numbers import FIRST_VNI
from plait.model.typos import keyword_question
from plait.operations.results import Columns, tabulated
from plait.store.open import without_password

Value = str | bool | float | list[str] | None


class SettingRow(TypedDict):
    """A setting. `source` is a flag, a variable, a file or "default". Without a value the agent chooses."""

    name: str
    value: Value
    source: str


@click.group()
def config() -> None:
    """Show the settings of commands and of the agent on this host."""


@local_command(
    "plait config show", "plait config show store reach", "plait config show --changed -o yaml", group=config
)
@socket_option
@click.argument("names", metavar="[SETTING...]", nargs=-1)
@click.option("--changed", is_flag=True, help="Show only the settings that are not left at their default.")
def show(session: Session, names: tuple[str, ...], changed: bool) -> None:
    """Show every setting, and where its value comes from. Secrets are hidden.

    These are the values that an agent would start with in this shell; a running one may have others.
    """
    rows = {row["name"]: row for row in _of_commands(session)}
    try:
        rows |= {row["name"]: row for row in _of_agent() if row["name"] not in rows}
        for fault in overruled():
            session.warn(fault.text)
    except ConfigError as error:
        raise click.ClickException(str(error)) from None
    wanted = [name.lower().replace("-", "_") for name in names] or list(rows)
    for name in wanted:
        if name not in rows:
            remedy = keyword_question(name, rows) or "'plait config show' lists all settings"
            raise click.ClickException(f"there is no setting {name!r}: {remedy}")
    shown = [rows[name] for name in wanted if not changed or rows[name]["source"] != "default"]
    session.send(tabulated(shown, Columns(("name", "value", "source"))))


def _of_commands(session: Session) -> Iterator[SettingRow]:
    for name in DEFAULTS:
        value, source = session.chosen(name)
        yield {"name": name, "value": without_password(value), "source": source}
    for name, default in (("vni_first", FIRST_VNI), ("vni_last", MAX_VNI)):
        number, source = session.in_file(name, int)
        yield {"name": name, "value": number or default, "source": source}
    for name in ("server", "ca", "token", "token_file"):
        variable = f"PLAIT_{name.upper()}"
        shown = _shown(os.environ.get(variable) or None, is_secret=name == "token")
        yield {"name": name, "value": shown, "source": f"${variable}" if shown else "default"}


def _of_agent() -> Iterator[SettingRow]:
    values, given = load(), sources()
    for each in declared(Config):
        value = _shown(getattr(values, each.name), is_secret=each.option.is_secret)
        yield {"name": each.name, "value": value, "source": given.get(each.name, "default")}


def _shown(value: Any, *, is_secret: bool) -> Value:
    if value is None or isinstance(value, int | float):
        return value
    if is_secret:
        return HIDDEN
    return [str(each) for each in value] if isinstance(value, tuple) else without_password(str(value))


def set_agent_option(name: str, value: Value) -> None:
    """Set an option in this host's configuration, and restart the agent if it runs.

    Raises ClickException, ConfigError, MachineError, OSError.
    """
    from plait.cluster import options, services
    from plait.cluster.files import Files, write
    from plait.runtime.input_file import read_text

    files, source, line = Files(), sources().get(name), f"{name} = {json.dumps(value)}"
    if files.is_member:
        options.change(files, {name: value})
    else:
        text = read_text(DEFAULT_FILE) if DEFAULT_FILE.exists() else ""
        # A value with a comment or of several lines is left to its author.
        text, found = re.subn(rf'(?m)^{name} *= *(\[[^#\n]*\]|"[^#\n]*"|\w+) *$', lambda _: line, text)
        if source is not None and not found:
            raise click.ClickException(f"the agent's option {name} is set in {source}: make it {line} there")
        # At the top, because a line at the end would belong to the file's last table.
        mode = DEFAULT_FILE.stat().st_mode & 0o777 if DEFAULT_FILE.exists() else 0o644
        write(DEFAULT_FILE.resolve(), (text if found else f"{line}\n{text}").encode(), mode=mode)
    if not services.missing({"systemd": "systemctl"}) and services.is_active(services.AGENT):
        services.restart(services.AGENT)
