"""`plait controller`, and `plait host add` for the hosts that it drives."""

import gc
import socket
import time
from pathlib import Path
from typing import Any, TypedDict

import click

from plait.agent.options.services import ImageLabels
from plait.cli import interrupts
from plait.cli.commands import extended, local_command
from plait.cli.output import remark
from plait.cli.session import Session, output_options, shared_options
from plait.controller.options import AUTHORITY_FOLDER, GRACE_S, LEASE_TTL_S, SOCKET_FOLDER, ControllerOptions
from plait.intent import Intent
from plait.model import checks
from plait.model.cluster.pool import DATAPATHS, OPENFLOW_PORT, OVSDB_PORT, AgentlessHost
from plait.operations.cluster import hosts
from plait.operations.cluster.membership import controllers, retire_controller
from plait.operations.operation import examples
from plait.runtime.own_modules import run_again

_FOLDER = click.Path(path_type=Path, file_okay=False)
_PORT = click.IntRange(1, 65535)

_authority_option = click.option(
    "--authority",
    type=_FOLDER,
    default=AUTHORITY_FOLDER,
    show_default=True,
    help="The folder of the pool's certificate authority (CA). All controllers need the same files.",
)


class AddedHost(TypedDict):
    """A host without an agent: the folder with its files, the path of its script, and what it lacks.

    `commands` connect a switch that has the files, without the script. `warnings` name unreachable hosts.
    """

    name: str
    files: str
    commands: list[str]
    lacks: list[str]
    script: str
    warnings: list[str]


@click.group(
    invoke_without_command=True,
    epilog=examples("plait controller init", "plait controller --address 192.0.2.1", "plait controller list"),
)
@shared_options
@click.option(
    "--name", help="The controller's name in the pool [default: the hostname, up to the first dot]."
)
@click.option(
    "--address", help="The address to which hosts connect [default: the one that reaches the store]."
)
@click.option(
    "--listen",
    metavar="ADDRESS",
    help="The address to listen on, if it differs from --address, as behind a NAT.",
)
@click.option(
    "--openflow-port", type=_PORT, default=OPENFLOW_PORT, show_default=True, help="The TCP port for OpenFlow."
)
@click.option(
    "--ovsdb-port", type=_PORT, default=OVSDB_PORT, show_default=True, help="The TCP port for OVSDB."
)
@_authority_option
@click.option(
    "--sockets",
    type=_FOLDER,
    default=SOCKET_FOLDER,
    show_default=True,
    help="The folder for one HOST.sock for each driven host, which works like an agent's socket.",
)
@click.option(
    "--lease-ttl-s",
    type=click.IntRange(2, 300),
    default=int(LEASE_TTL_S),
    show_default=True,
    help="Seconds after this controller fails until other controllers take over its hosts.",
)
@click.option(
    "--grace-s",
    type=click.IntRange(2, 3600),
    default=int(GRACE_S),
    show_default=True,
    help="Seconds until a host that is connected to no controller counts as dead.",
)
@click.option(
    "--dns-zone",
    default="plait.internal",
    show_default=True,
    help="The DNS zone of the endpoints' names, as for agents.",
)
@click.option(
    "--dns-upstream",
    "dns_upstreams",
    multiple=True,
    metavar="ADDRESS",
    help="A DNS server that this controller asks for the outside names of all its hosts; repeatable "
    "[default: a host with Docker asks its own, and other hosts get those in /etc/resolv.conf].",
)
@click.option(
    "--image-labels",
    type=click.Choice(tuple(map(str, ImageLabels))),
    default=str(ImageLabels.REFUSE),
    show_default=True,
    help="What happens if a container has a label for Plait from its image, as for agents.",
)
@click.option(
    "--log-level",
    type=click.Choice(("debug", "info", "warning", "error")),
    default="info",
    help="The lowest level that is logged.",
)
@click.option(
    "--log-format", type=click.Choice(("text", "json")), default="text", help="The format of log lines."
)
@click.pass_context
def controller(ctx: click.Context, /, log_level: str, log_format: str, **given: Any) -> None:
    """Drive the switches of hosts without an agent, until SIGTERM.

    Their traffic keeps flowing while the controller is stopped. Hosts learn of a further controller from
    those that run.
    """
    if ctx.invoked_subcommand is not None:
        return
    import asyncio

    from plait.agent import log
    from plait.agent.first_use import guard_imports
    from plait.controller.controller import run

    options = _options(ctx.obj.store_url, **given)
    interrupts.leave()
    log.configure(level=log_level, format=log_format)
    guard_imports()
    gc.freeze()  # Modules stay for ever: full collections need not visit them.
    if asyncio.run(run(options)):
        run_again()


def _options(
    store: str, *, name: str | None, address: str | None, listen: str | None, **given: Any
) -> ControllerOptions:
    """Raises Invalid, UsageError."""
    from plait.agent.options.option import ConfigError
    from plait.agent.options.services import ServiceOptions
    from plait.agent.switch.underlay import underlay_address

    try:
        ServiceOptions(dns_zone=given["dns_zone"], dns_upstreams=given["dns_upstreams"]).check_services()
        called = checks.ip(underlay_address(address, store), "--address")
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    except OSError:
        raise click.UsageError("this machine has no route to other hosts: give --address") from None
    if called.is_unspecified:
        raise click.UsageError(f"no host can connect to {called}: use '--address ADDRESS --listen {called}'")
    given["image_labels"] = ImageLabels(given["image_labels"])
    return ControllerOptions(
        name=name or socket.gethostname().partition(".")[0],
        store=store,
        address=str(called),
        listen=str(checks.ip(listen, "--listen") if listen else called),
        **given,
    )


@local_command("plait controller init", group=controller, options=output_options)
@_authority_option
def init(session: Session, authority: Path) -> None:
    """Create the certificate authority (CA) of a new pool of controllers.

    Copy its folder to every machine that runs a controller.
    """
    from plait.controller.certificates import PoolCA

    made = PoolCA.create(authority, time.time())
    session.printer.answer(
        {"folder": str(authority), "fingerprint": made.fingerprint},
        [f"the pool's CA is in {authority}: copy this folder to all controllers, and keep it secret"],
        of="folder",
    )


controller.add_command(controllers)
controller.add_command(retire_controller)


@local_command(
    "plait host add h4 --underlay-address 192.0.2.4",
    "plait host add h4 --underlay-address 192.0.2.4 --docker",
)
@click.argument("name")
@click.option(
    "--underlay-address", required=True, metavar="ADDRESS", help="The host's tunnel endpoint (VTEP) address."
)
@click.option(
    "--underlay-mtu", default=1500, show_default=True, metavar="BYTES", help="The MTU of the host's underlay."
)
@click.option(
    "--datapath",
    type=click.Choice(DATAPATHS),
    default="system",
    show_default=True,
    help="The datapath of Open vSwitch: the kernel's, or the userspace one, which has fewer features here.",
)
@click.option("--bridge", default="br-int", show_default=True, help="The name of Plait's bridge on the host.")
@click.option(
    "--bridge-mapping",
    "bridge_mappings",
    multiple=True,
    metavar="PHYSICAL:BRIDGE",
    help="A physical network and the host's bridge that is connected to it; repeatable.",
)
@click.option(
    "--direct-range",
    "direct_ranges",
    multiple=True,
    metavar="PREFIX",
    help="The host's addresses for the direct transport, on the physical network 'underlay'; one for "
    "each IP version.",
)
@click.option(
    "--direct-gateway",
    "direct_gateways",
    multiple=True,
    metavar="ADDRESS",
    help="The gateway on the link of --direct-range; one for each IP version.",
)
@click.option(
    "--direct-nat",
    multiple=True,
    metavar="ADDRESS",
    help="Behind a NAT: the public address of the host's single address; one for each IP version.",
)
@click.option(
    "--files", type=_FOLDER, help="The folder for the host's script, key and certificates [default: ./NAME]."
)
@click.option(
    "--docker",
    is_flag=True,
    help="Let the host's Docker create networks and ports through 'plait docker relay'.",
)
@click.option("--replace", is_flag=True, help="Give an existing host these options and a new certificate.")
@_authority_option
def add(
    session: Session,
    /,
    underlay_address: str,
    underlay_mtu: int,
    files: Path | None,
    replace: bool,
    authority: Path,
    **given: Any,
) -> None:
    """Add a host without an agent, and print the script that connects it to the controllers.

    Paste the script into a root shell on the host, or pipe it to 'ssh root@HOST sh'. It has the host's key,
    is safe to run again, and prints how to undo it.
    """
    from plait.controller.certificates import PoolCA
    from plait.controller.enrolment import SCRIPT, enrol, warnings
    from plait.controller.scripts import commands

    address = str(checks.ip(underlay_address, "underlay address"))
    host = AgentlessHost(certificate="", underlay_address=address, underlay_mtu_bytes=underlay_mtu, **given)
    signing, folder = PoolCA.read(authority), files or Path(host.name)
    warned: list[str] = []

    async def work(intent: Intent) -> list[str]:
        warned.extend(map(str, warnings(host, await intent.hosts.list())))
        for warning in warned:
            session.warn(warning)
        return commands(host, await enrol(intent.store, signing, host, folder=folder, replaces=replace))

    printed = session.run(work)
    added: AddedHost = {
        "name": host.name,
        "files": str(folder),
        "commands": printed,
        "lacks": list(host.lacks),
        "script": str(folder / SCRIPT),
        "warnings": warned,
    }
    if not session.printer.is_data:
        remark(f"{host.name} lacks, without an agent: {'; '.join(host.lacks)}")
        remark(f"run this script as root on {host.name}; {folder / SCRIPT} has it, too")
    session.printer.answer(added, (folder / SCRIPT).read_text().splitlines())


host = extended(hosts.host, add)
