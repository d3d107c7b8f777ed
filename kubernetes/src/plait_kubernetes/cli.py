"""The command `plait-kubernetes`. It finds the store and the project as `plait` does."""

import os
import socket
import sys
from pathlib import Path

import click
import msgspec

from plait.agent import log
from plait.agent.options.option import ConfigError
from plait.cli import interrupts
from plait.cli.commands import Group, local_command, refuse_given
from plait.cli.main import failure_of
from plait.cli.output import printable
from plait.cli.session import Session
from plait.cluster.services import MachineError
from plait.intent import Intent, IntentError
from plait.model.checks import Invalid
from plait.operations.results import detailed
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store.api import StoreError
from plait_kubernetes import network, plugin
from plait_kubernetes.api import NAME, SERVERS, Api, ApiFailed

_KUBELETS = Path("/etc/kubernetes/kubelet.conf")
_FILE = click.Path(path_type=Path, dir_okay=False)
_kubeconfig = click.option(
    "--kubeconfig", type=_FILE, help="The API server and its credentials [default: as kubectl finds them]."
)


@click.group(cls=Group, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name=NAME, prog_name=NAME)
def cli() -> None:
    """Run Kubernetes on Plait: the pod network, Services and NetworkPolicies."""


@local_command(
    "plait-kubernetes node",
    "plait-kubernetes node --pods 10.244.0.0/16,fd00:244::/64",
    "plait-kubernetes node --subports eth0",
    group=cli,
)
@click.option(
    "--pods", multiple=True, metavar="PREFIX", help="The addresses of pods [default: 10.244.0.0/16]."
)
@click.option(
    "--services",
    multiple=True,
    metavar="PREFIX",
    help="The range of ClusterIPs [default: the API server's; before Kubernetes 1.33, 10.96.0.0/12].",
)
@click.option(
    "--subports", metavar="INTERFACE", help="This node is a virtual machine with this port of Plait."
)
@click.option(
    "--kubeconfig", type=_FILE, default=_KUBELETS, show_default=True, help="With --subports: the kubelet's."
)
@click.option("--name", metavar="NODE", help="With --subports: this node's name [default: the host name].")
@click.option("--undo", is_flag=True, help="Take this node out of the pods' network instead.")
def node(
    session: Session,
    pods: tuple[str, ...],
    services: tuple[str, ...],
    subports: str | None,
    kubeconfig: Path,
    name: str | None,
    undo: bool,
) -> None:
    """Give this node its pod network. The first node creates the network 'pods' and its router.

    This sets the agent's option host_networks and restarts the agent, installs the CNI plugin, and writes its
    configuration. It is safe to repeat.
    """
    from plait_kubernetes import node as here

    if undo:
        refuse_given("pods", "services", "subports", "kubeconfig", "name", beside="--undo")
        session.send(detailed({"removed": str(here.undo(session))}))
        return
    if subports is None:
        refuse_given("kubeconfig", "name", beside="a node without --subports")
        file = here.set_up_host(session, pods, services)
    else:
        refuse_given("pods", "services", beside="--subports")
        file = here.set_up_machine(session, subports, kubeconfig, name or socket.gethostname().lower())
    session.send(detailed({"network": network.NETWORK, "configuration": str(file)}))


@local_command("plait-kubernetes manifests | kubectl apply -f -", group=cli)
@_kubeconfig
@click.option("--image", help="Any image; the program comes from the node [default: the nodes' 'pause'].")
def manifests(session: Session, kubeconfig: Path | None, image: str | None) -> None:
    """Print the controller's RBAC and Deployment. Run this on a node, because they name its folders."""
    from plait_kubernetes.manifests import manifests as render

    async def work() -> str:
        async with closed_after(Api(kubeconfig)) as api:
            return await render(api, project=session.project, store_url=session.store_url, image=image)

    click.echo(session.wait(work()), nl=False)


@local_command("plait-kubernetes controller", group=cli)
@_kubeconfig
def controller(session: Session, kubeconfig: Path | None) -> None:
    """Keep Plait's security groups and services equal to Kubernetes. Several controllers elect one."""
    from plait.cluster.files import of_store
    from plait_kubernetes.controller import run
    from plait_kubernetes.credentials import until_outdated

    files = of_store(session.store_url) if SERVERS in os.environ else None

    async def work(intent: Intent) -> None:
        intent.load()
        async with closed_after(Api(kubeconfig)) as api:
            await until_one_ends(run(api, intent), *([until_outdated(files)] if files else ()))

    log.configure()
    try:
        session.run(work)
    except KeyboardInterrupt:
        return


@local_command("plait-kubernetes remove", group=cli)
def remove(session: Session) -> None:
    """Remove the network 'pods' and all that the controller has created, once no node uses them."""
    session.run(network.remove)
    session.send(detailed({"removed": network.NETWORK}))


@cli.command("plugin", hidden=True)
def run_plugin() -> int:
    """Answer a call of a container runtime, inside a virtual machine."""
    code, output = plugin.answer(os.environ, sys.stdin.buffer.read())
    if output is not None:
        click.echo(msgspec.json.encode(output))
    return code


def main() -> None:
    """The entry point. Errors that a user can fix are one line on standard error."""
    interrupts.listen()
    try:
        sys.exit(cli.main(prog_name=NAME, standalone_mode=False, obj=Session()))
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        return
    except (
        click.ClickException,
        IntentError,
        Invalid,
        StoreError,
        ApiFailed,
        ConfigError,
        MachineError,
    ) as error:
        message, code = failure_of(error)
    except OSError as error:
        message, code = f"{error.filename}: {error.strerror}: run this as root", 1
    except (click.Abort, KeyboardInterrupt):
        message, code = "interrupted", 130
    click.echo(f"{NAME}: {printable(' '.join(message.split()))}", err=True)
    sys.exit(code)
