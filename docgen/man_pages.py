"""`python -m docgen.man_pages FOLDER` writes the manual pages plait(1) and plait.toml(5).

They come from the same declarations as cli.md and configuration.md in docs/reference, in man(7)'s language.
"""

import re
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import click

from docgen.commands import commands, flags
from plait.agent.options.config import DEFAULT_FILE, Config
from plait.agent.options.option import Declared, declared
from plait.cli.main import cli
from plait.cli.output import FORMS
from plait.operations.operation import examples_of

_LINK = re.compile(r"\[([^\]]*)\]\([^)]*\)")
_CODE = re.compile(r"`([^`]*)`")
_END = f"""\
.SH OPTIONS OF ALL COMMANDS
.TP
.BI "\\-\\-store " URL
The store that holds the intent:
.B sqlite:///PATH
or
.BR etcd://HOST:2379 .
.TP
.BI "\\-p, \\-\\-project " PROJECT
The project to work in [default: default].
.TP
.BI "\\-o, \\-\\-output " {"|".join(FORMS)}
The output format.
.TP
.B \\-q, \\-\\-quiet
Print only names.
.SH FILES
.TP
.B {DEFAULT_FILE}
Options of this host's agent, and where the command finds the store: see
.BR plait.toml (5).
.TP
.B /usr/share/doc/plait/docs
The manual, whose pages the messages name.
.SH EXIT STATUS
0 done; 1 refused or failed; 2 wrong usage; 3
.B status
or
.B audit
finds a fault; 4
.B trace
finds that the packet, or its answer, would not arrive, or
.B diff
that a recorded connection would be cut or an expectation fails; 5 the store is unreachable, and the answer
is from this host's agent; 130 interrupted.
.SH SEE ALSO
.BR plait.toml (5),
.BR ovs\\-vsctl (8)
"""


def of_command() -> str:
    """Return plait(1): every command with all its options."""
    head = _head("PLAIT", 1, "plait", "connects containers and virtual machines across hosts")
    about = f".SH SYNOPSIS\n.B plait\n.I COMMAND\n.SH DESCRIPTION\n{_text(cli.help or '')}\n.SH COMMANDS\n"
    return head + about + "".join(_command(path, each) for path, each in commands("", cli)) + _END


def of_options() -> str:
    """Return plait.toml(5): every option of the agent."""
    head = _head("PLAIT.TOML", 5, "plait.toml", "options of Plait's agent")
    about = f"""\
.SH DESCRIPTION
The file {_text(str(DEFAULT_FILE))} has an option a line, in TOML. Each is also a flag of
.BR "plait agent" ,
and a variable of the environment that begins with PLAIT_.
.SH OPTIONS
"""
    return (
        head + about + "".join(_option(each) for each in declared(Config)) + ".SH SEE ALSO\n.BR plait (1)\n"
    )


def _head(title: str, section: int, name: str, purpose: str) -> str:
    of = f"Plait {version('plait')}"
    return f'.TH {title} {section} "" "{of}"\n.SH NAME\n{name} \\- {purpose}\n'


def _command(path: str, command: click.Command) -> str:
    context = click.Context(command, info_name=path)
    pieces = [piece for piece in command.collect_usage_pieces(context) if piece != command.options_metavar]
    usage = _text(" ".join(["plait", path, *pieces])).replace('"', "\\(dq")
    lines = [] if isinstance(command, click.Group) else examples_of(command)
    shown = "".join(f".PP\n$ {_line(each)}\n" for each in lines)
    return f'.SS "{usage}"\n{_text(command.help or "")}\n' + "".join(_flags(command, context)) + shown


def _flags(command: click.Command, context: click.Context) -> Iterator[str]:
    return (f".TP\n.B {_text(name)}\n{_text(text)}\n" for name, text in flags(command, context))


def _option(one: Declared) -> str:
    return (
        f".TP\n.B {_text(one.name)}\n{_text(one.option.effect)}\n.br\nDefault: {_text(one.default_text)}.\n"
    )


def _text(text: str) -> str:
    """Return text, with Markdown's links and code, as man(7) prints it: nothing in it is a request."""
    paragraphs = re.split(r"\n\s*\n", text.strip().replace("\b", ""))
    return "\n.PP\n".join(_line(" ".join(each.split())) for each in paragraphs)


def _line(text: str) -> str:
    plain = _LINK.sub(r"\1", text).replace("\\", "\\e").replace("-", "\\-")
    bold = _CODE.sub(r"\\fB\1\\fP", plain)
    return f"\\&{bold}" if bold.startswith((".", "'")) else bold


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    (folder / "plait.1").write_text(of_command())
    (folder / "plait.toml.5").write_text(of_options())
