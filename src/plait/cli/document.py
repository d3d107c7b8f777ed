"""`python -m plait.cli.document` writes docs/reference/cli.md: every command in a line with its options."""

import sys
from collections.abc import Iterator
from pathlib import Path

import click

from plait.cli.main import cli

PAGE = Path("docs/reference/cli.md")
SHARED = ("store_option", "project_option", "output_option", "quiet", "socket_option", "help")
LONGEST = 200
"""Characters of a command's first sentence."""

HEAD = """# Command reference

Generated from the commands themselves by `python -m plait.cli.document`: change their help, not this page.

Every command but `agent` and `lab` takes `--store URL` and `-p, --project PROJECT`, before or after its name.
Commands that ask this host's agent take `--socket PATH`. `ls`, `inspect` and `rm` are other names of `list`,
`show` and `delete` (or `remove`, where there is no `delete`).

| setting | option | environment | `/etc/plait/plait.toml` | or else |
|---|---|---|---|---|
| the store's URL | `--store` | `PLAIT_STORE` | `store` | `sqlite:///var/lib/plait/plait.db` |
| the project to work in | `--project` | `PLAIT_PROJECT` | `project` | `default` |
| VNIs that networks are given | | | `vni_first`, `vni_last` | 4096 to 16777215 |
| the socket of this host's agent | `--socket` | `PLAIT_SOCKET` | `socket` | `/run/plait/agent.sock` |
| that file itself | | `PLAIT_CONFIG` | | |

`plait config show` prints all settings with their sources, and hides secrets. `plait agent --check` tries the
agent's options against the store, Open vSwitch and this host, and changes nothing.

## Output

| `-o, --output` | prints |
|---|---|
| `table` | the default; for a created or changed object, the name that other commands accept |
| `wide` | more columns, and nothing is cut |
| `json`, `yaml` | all fields |
| `name`, or `-q` | only names, after their projects with `--all-projects`; nothing for `status` and `why` |

On a terminal, a table that is too wide loses its empty and minor columns, then the ends of long cells. A pipe
gets it whole. Control characters are written out (`\\x1b`), and a cell that a spreadsheet would compute gets
a leading `'`; JSON and YAML keep the exact values. After a second, a command shows its progress on standard
error, if that is a terminal.

An error is one line on standard error. Exit codes: 0 done; 1 refused or failed, or `why` finds that it would
not pass; 2 wrong usage; 3 `status`, `doctor`, `audit` or `connectivity-test` sees a fault, or `diff` a
difference; 4 `trace` finds that the packet, or its answer, would not arrive; 130 interrupted by SIGINT
(Ctrl-C), SIGTERM or SIGHUP, after what was half done has been undone.

## Lists

| option | effect |
|---|---|
| `--state`, `--host`, `--network`, `--group`, `--mac` | only such rows, in the lists that have the option |
| `--address 10.0.0.0/24` | rows with an address or prefix that overlaps this one |
| `--label rack=2`, `--label rack` | hosts with this label; only hosts have labels |
| `-f, --filter 'name=web-*'` | by any field of `-o json`, in any case; `!=` excludes; `host=`: no value |
| `--sort host,-address` | `-` is descending; numbers and addresses by value, `web-2` before `web-10` |
| `-A, --all-projects` | the rows of all projects, which `plait project list` names |
| `-w, --watch` | the table, then the rows that change; with `-o json` the whole list again, in one line |

All filters must hold; of several values for one field any may, except for labels. A watch ends with an error
when the store stays unavailable. Rows that come from the agent are read every second.

## Who may reach a port

```
$ plait who db-1
1 sender may reach db-1

inside
FROM   ADDRESS   NETWORK  TRAFFIC   RULE
web-1  10.0.0.2  web      tcp 5432  db/postgres
```

`who` lists the senders for which `plait why` finds that a connection passes. A second table has the external
prefixes that reach the port by floating IPs, published ports and routed IPv6. `icmp` is a ping; `other` is
any protocol but TCP, UDP, SCTP and ICMP. Ports of other projects appear as addresses. Left out are ports that
are not up, machines on a physical network, and endpoints that only BGP knows.

## Commands

Each has the arguments that it needs, its purpose, and the names of its other options.
`plait COMMAND --help` explains them, with examples.

"""


def document() -> str:
    """Return the command reference as Markdown."""
    return HEAD + "".join(_entry(path, command) for path, command in commands("", cli))


def commands(path: str, group: click.Group) -> Iterator[tuple[str, click.Command]]:
    """Yield all commands below a group, each group before its own commands."""
    context = click.Context(group, info_name=path)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is None or command.hidden:
            continue
        yield f"{path}{name}", command
        if isinstance(command, click.Group):
            yield from commands(f"{path}{name} ", command)


def _entry(path: str, command: click.Command) -> str:
    """A command's line in the list, below that of its group."""
    context = click.Context(command, info_name=path)
    indent = "  " * path.count(" ")
    options = [one for one in command.params if isinstance(one, click.Option) and one.name not in SHARED]
    others = [_names(one) for one in options if not one.required and not one.hidden]
    names = f" `{' '.join(others)}`" if others else ""
    if isinstance(command, click.Group):
        about = " ".join((command.help or "").partition("\n\n")[0].split())
        return f"{indent}- **`{path}`**: {about}{names}\n"
    arguments = [piece for piece in command.collect_usage_pieces(context) if piece != command.options_metavar]
    required = [record[0] for one in options if one.required and (record := one.get_help_record(context))]
    about = command.get_short_help_str(LONGEST).rstrip(".")
    end = "" if about.endswith("?") else "."
    return f"{indent}- `{' '.join([path, *arguments, *required])}`: {about}{end}{names}\n"


def _names(option: click.Option) -> str:
    """An option's long name, and the one that turns it off: `--dhcp/--no-dhcp`."""
    return "/".join([max(option.opts, key=len), *option.secondary_opts])


def main() -> None:
    """Write the command reference. The working directory must be the top of a checkout."""
    PAGE.write_text(document())
    print(f"{PAGE} written", file=sys.stderr)


if __name__ == "__main__":
    main()
