"""The root of all commands, which turns an error into one line and an exit code.

0    done
1    refused or failed; `plait why` finds that it would not pass
2    wrong usage
3    `plait status`, `doctor`, `audit` or `connectivity-test` sees a fault; `plait diff` finds a difference
4    `plait trace` finds that the packet, or its answer, would not arrive; `plait diff`, that a recorded
     connection would be cut, or that an expectation fails
5    the store is unreachable, and the answer is from this host's agent
130  interrupted, by SIGINT (Ctrl-C), SIGTERM or SIGHUP
"""

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from operator import itemgetter

import click

from plait import __version__
from plait.cli import interrupts
from plait.cli.commands import LazyGroup
from plait.cli.output import printable
from plait.cli.session import CLUSTER_FILE, Session, shared_options
from plait.features import FEATURES, Placed, merged
from plait.operations.operation import examples

FAILED, WRONG_USAGE, INTERRUPTED = 1, 2, 130

_CORE_COMMANDS = {
    "network": ("operations.project.networks", "Layer-2 networks: create, list, show, set, delete."),
    "subnet": ("operations.project.subnets", "IP prefixes of networks, with DHCP settings."),
    "port": ("cli.project.port_plug", "Network ports of containers and VMs."),
    "router": ("cli.project.routers", "Routers between subnets, with SNAT and peering."),
    "floating": ("operations.project.external", "Floating IPs: external addresses of single ports."),
    "publish": ("operations.project.external", "Publish a TCP or UDP port to the outside (DNAT)."),
    "unpublish": ("operations.project.external", "Remove published ports."),
    "published": ("operations.project.external", "List and show published ports."),
    "qos": ("operations.project.qos", "Rate limits and DSCP marks."),
    "group": ("operations.project.groups", "Security groups and their members."),
    "rule": ("operations.project.rules", "Firewall rules of security groups."),
    "addresses": ("operations.project.addresses", "Address groups: named sets of prefixes for rules."),
    "service": ("operations.project.services", "Load balancers with health checks."),
    "backend": ("operations.project.services", "Add, drain and remove the backends of services."),
    "connect": ("operations.project.rules", "Allow traffic between security groups or ports."),
    "disconnect": ("operations.project.rules", "Deny traffic between security groups or ports."),
    "connections": ("operations.project.rules", "List connected and disconnected groups and ports."),
    "restrictions": ("operations.project.restrictions", "List the restrictions that outlast containers."),
    "application": ("operations.project.applications", "Compose projects, and the hosts of their services."),
    "ps": ("operations.project.containers", "List the containers of all hosts. See also 'plait logs'."),
    "project": ("operations.project.projects", "List projects, and count their objects."),
    "apply": ("cli.project.manifests", "Make the project match YAML or JSON files."),
    "diff": ("operations.project.manifests", "Show what 'apply' would change."),
    "validate": ("cli.project.manifests", "Check files for 'apply' without a store."),
    "export": ("operations.project.manifests", "Print the project as a file for 'apply'."),
    "schema": ("cli.project.manifests", "Print the JSON Schema of files, for editors."),
    "gossip": ("operations.cluster.reach", "Gossip members and encryption keys."),
    "cluster": ("cli.cluster.membership", "Create, join or leave a cluster of hosts."),
    "host": ("cli.daemons.controller", "The cluster's hosts, their labels and their keys."),
    "host-uplink": (
        "operations.cluster.host_uplink",
        "Egress and published ports by the hosts' own addresses.",
    ),
    "store": ("cli.cluster.store_moving", "Back up, restore or move the store."),
    "status": ("operations.diagnose.status", "Show the health of the store, hosts and ports."),
    "doctor": ("cli.diagnose.doctor", "Check this host and the cluster, and name remedies."),
    "events": ("operations.diagnose.events", "Changes of objects and states, as they happen."),
    "flows": ("operations.diagnose.flows", "The flows of a host, with the owner of each."),
    "trace": ("operations.diagnose.trace", "Where a packet would go, and why."),
    "why": ("operations.diagnose.why", "Would a connection pass, and which rule decides?"),
    "who": ("operations.diagnose.who", "Who may reach a port, and by which rule?"),
    "connectivity-test": ("operations.diagnose.connectivity", "Test all pairs of hosts with real packets."),
    "audit": ("operations.diagnose.audit", "Look for leaked or missing claims in the store."),
    "bundle": ("cli.diagnose.bundle", "Write an archive for support, without secrets."),
    "cni": ("cli.engines.cni", "Networks for containerd, Kubernetes and podman up to 4.4."),
    "agent": ("cli.daemons.agent", "Run the agent of this host."),
    "controller": ("cli.daemons.controller", "Drive the switches of hosts without an agent."),
    "api": ("cli.daemons.api", "Serve the REST API and web UI; manage tokens."),
    "config": ("cli.daemons.config", "The settings of this host, and where each comes from."),
    "docker": ("cli.engines.docker", "Adopt Docker's networks, and move Compose services."),
    "podman": ("cli.engines.cni", "Set up this host's podman to use Plait."),
    "load-flows": ("cli.daemons.load_flows", ""),
    "lab": ("cli.lab", "Run a cluster on this machine, to try Plait."),
    "completion": ("cli.completion", "Print the completion script of a shell."),
}
"""The module below `plait` that has each command under its name, and its line in the help."""
_CORE_HEADINGS = {
    "Set up": ("cluster", "docker", "podman", "cni", "lab", "completion"),
    "Check and troubleshoot": (
        *("status", "ps", "doctor", "why", "who", "trace", "events", "connectivity-test", "flows"),
        *("audit", "bundle"),
    ),
    "Projects as files": ("apply", "diff", "validate", "export", "schema", "project"),
    "Networks and endpoints": ("application", "network", "subnet", "port", "router", "qos"),
    "Security groups": ("group", "rule", "addresses", "connect", "disconnect", "connections", "restrictions"),
    "Load balancing and external access": (
        *("service", "backend", "publish", "unpublish", "published", "floating", "host-uplink"),
    ),
    "Hosts and daemons": ("host", "store", "config", "api", "agent", "controller", "gossip"),
}
_FOR_DOCKER = (
    *("cluster", "host", "docker", "application", "network", "proxy", "http", "device"),
    *("status", "ps", "doctor", "why", "suggest", "diff", "apply", "group", "rule"),
)
"""The commands of `plait --help`, in the order in which a user of Docker needs them."""
_OF_FEATURES = {
    command: (f"features.{feature.name}.operations", command.help)
    for feature in FEATURES
    for command in feature.commands
}
COMMANDS = dict(
    merged(
        _CORE_COMMANDS.items(),
        (Placed((each.name, target), each.before) for each, target in _OF_FEATURES.items()),
        itemgetter(0),
    )
)
HEADINGS = {
    heading: merged(
        names,
        (Placed(each.name, each.before_in_heading) for each in _OF_FEATURES if each.heading == heading),
        str,
    )
    for heading, names in _CORE_HEADINGS.items()
}


def _show_version(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing:
        from plait.net.processes import build  # It would slow the start of every other command.

        commit = build.commit()
        click.echo(f"plait {__version__} (commit {commit})" if commit else f"plait {__version__}")
        ctx.exit()


def _show_whole_help(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing and isinstance(ctx.command, LazyGroup):
        click.echo(ctx.command.whole_help(ctx), nl=False)
        ctx.exit()


@click.group(
    cls=LazyGroup,
    lazy=COMMANDS,
    headings=HEADINGS,
    first=_FOR_DOCKER,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=examples(
        "plait network create web --subnet 10.0.0.0/24",
        "plait port list --network web --watch",
        "plait why web-1 db-1 --port 5432",
        "plait status",
    ),
)
@shared_options
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
@click.option(
    "--help-all",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_whole_help,
    help="List all commands and exit.",
)
def cli() -> None:
    """Connects containers and virtual machines across hosts.

    \b
    Start here:
      plait lab demo       try Plait on this machine, in a temporary lab
      plait cluster init   set up the first host; it prints how others join
      plait status         check the cluster; 'plait doctor' names remedies
      plait help COMMAND   show the options and examples of a command

    The store holds all intent: --store, PLAIT_STORE, `store = "..."` in /etc/plait/plait.toml, or else
    sqlite:///var/lib/plait/plait.db. With PLAIT_SERVER and PLAIT_TOKEN, commands go to 'plait api' instead.

    ls, inspect and rm are other names of list, show and delete.
    """


class _CompletingSession(Session):
    def names(self, kind: str, incomplete: str) -> list[str]:
        """Return the names of the objects of a kind that begin like `incomplete`, for the shell."""
        from plait.cli.completion import names

        return names(self, kind, incomplete)


def main() -> None:
    """The entry point of `plait`."""
    # Modules and views have few cycles, and imports or bulk work would have them searched again and again.
    gc.set_threshold(5000)
    interrupts.listen()
    _find_system_programs()
    _report_membership(sys.argv[1:])
    # Otherwise the interpreter visits each object several times before it ends: a sixth of a listing's time.
    atexit.register(gc.freeze)  # A completion does not return from `run`.
    code = run(sys.argv[1:])
    _report_certificates(sys.argv[1:], code)
    sys.exit(code)


def _find_system_programs() -> None:
    """Add the folders that cron, plain `su` and some settings of sudo leave out of root's PATH.

    Without them, a firewall's program would seem not to be installed.
    """
    folders = (os.environ.get("PATH") or os.defpath).split(os.pathsep)
    missing = [folder for folder in ("/usr/local/sbin", "/usr/sbin", "/sbin") if folder not in folders]
    os.environ["PATH"] = os.pathsep.join([*folders, *missing])


def _report_membership(args: Sequence[str]) -> None:
    """Print the faults of this host's membership in a cluster, except before the commands that fix them."""
    folder = os.path.dirname(CLUSTER_FILE)
    if not any(os.path.exists(f"{folder}/{each}") for each in ("unfinished", "etcd.env", "cluster.toml")):
        return
    is_fix = args[:1] == ["cluster"] and args[1:2] not in (["status"], ["token"])
    if args and not is_fix and args[0] != "doctor":
        from pathlib import Path

        from plait.cluster.machine.local_faults import faults

        for problem, remedy in faults(Path(folder)):
            click.echo(f"plait: warning: {problem}: {remedy}", err=True)


def _report_certificates(args: Sequence[str], code: int) -> None:
    """Print a member's certificates that are not valid now, which are the likely cause of a failure."""
    if code == 1 and "doctor" not in args[:1] and os.path.exists(CLUSTER_FILE):
        import time
        from pathlib import Path

        from plait.cluster.files import Files
        from plait.cluster.pki import inventory

        with suppress(OSError):  # Only root may be allowed to read the folder.
            rows = inventory.of_member(Files(Path(CLUSTER_FILE).parent), "")
            for fault in inventory.invalid_now(rows, time.time()):
                click.echo(f"plait: {fault}", err=True)


def run(args: Sequence[str]) -> int:
    """Run one command; returns the exit code. Errors that a user can fix are one line on standard error."""
    session = _CompletingSession()
    try:
        result = _dispatch(args, session)
        sys.stdout.flush()
        return result if isinstance(result, int) else 0
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        return 0
    except click.ClickException as error:
        return _fail(*failure_of(error))
    except (click.Abort, KeyboardInterrupt):
        return _fail("interrupted", INTERRUPTED)
    except BrokenPipeError:
        # The reader has closed the pipe: the interpreter must not fail to flush the buffer at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    except Exception as error:
        if _is_expected(error):
            return _fail(*failure_of(error))
        if not session.has_opened_bundle:
            raise
        # Each record of a bundle is well-formed, but unlike a store's they may contradict each other.
        return _fail(f"the bundle is inconsistent ({repr(error)[:200]}): ask for a new one", FAILED)


def _dispatch(args: Sequence[str], session: Session) -> object:
    """Run a command on the server that PLAIT_SERVER names, or else here."""
    if args and args[0] in ("help", "version"):
        args = [*args[1:], f"--{args[0]}"]
    if args and os.environ.get("PLAIT_SERVER"):
        from plait.cli.remote.client import forward

        if (code := forward(cli, args, session)) is not None:
            return code
    return cli.main(list(args), prog_name="plait", standalone_mode=False, obj=session)


def failure_of(error: Exception) -> tuple[str, int]:
    """Return the message and the exit code for an error that a user can fix."""
    if isinstance(error, click.NoSuchOption) and error.ctx is not None:
        from plait.cli.suggestions import for_option

        meant = for_option(error.ctx.command, error.option_name)
        question = f": did you mean {' or '.join(map(repr, meant))}?" if meant else ""
        error = click.UsageError(f"{error.message.rstrip('.')}{question}", error.ctx)
    if isinstance(error, click.UsageError):
        where = f" (see '{error.ctx.command_path} --help')" if error.ctx is not None else ""
        return f"{error.format_message().rstrip('.')}{where}", WRONG_USAGE
    if isinstance(error, click.ClickException):
        return error.format_message(), error.exit_code
    return str(error), FAILED


def _fail(message: str, code: int) -> int:
    """Print the message in one line on standard error, and return the exit code."""
    click.echo("plait: " + printable(" ".join(message.split())), err=True)
    return code


def _is_expected(error: Exception) -> bool:
    """Whether `error` is a refusal, and not a bug. The imports are here because only errors need them."""
    from plait.intent.errors import IntentError
    from plait.lab.errors import LabError
    from plait.model.checks import Invalid
    from plait.store.api import StoreError

    return isinstance(error, IntentError | Invalid | StoreError | LabError)


if __name__ == "__main__":
    main()
