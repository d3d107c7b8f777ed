"""The set-up of a node. The CNI configuration comes last, because the kubelet is ready once it finds one.

A host of Plait joins the pods' network itself (option host_networks), so that it reaches pods and ClusterIPs.
A virtual machine on Plait reaches them by its own port, and gets the plugin of `plugin.py`.
"""

import json
import shlex
import sys
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import click
import msgspec

from plait.agent.api.calls import CallFailed, call
from plait.agent.options.config import load
from plait.cli.daemons.config import set_agent_option
from plait.cli.engines import cni
from plait.cli.output import remark
from plait.cli.session import Session
from plait.frontends.host_networks import COMPONENT, interface_of, qualified
from plait.model.checks import Invalid
from plait.net.devices import links
from plait.net.disk.files import replace_file
from plait.runtime.tasks import closed_after
from plait_kubernetes import network, plugin
from plait_kubernetes.api import Api, ApiFailed
from plait_kubernetes.objects import PARENT_MAC

_FILE = "10-plait.conflist"
JOINED_WITHIN_S = 60


def set_up_host(session: Session, pods: tuple[str, ...], services: tuple[str, ...]) -> Path:
    """Return the CNI configuration's file. Raises ClickException, IntentError, Invalid, StoreError."""
    file = _own_file()
    _status(session)
    session.run(lambda intent: network.create(intent, pods, services))
    if warning := session.run(network.range_warning):
        remark(f"warning: {warning}")
    name, joined = f"{session.project}/{network.NETWORK}", load().host_networks
    if name not in map(qualified, joined):
        set_agent_option("host_networks", [*joined, name])
    _wait_until_joined(session, name)
    cni.install_plugin(cni.PLUGIN, cni.program())
    capabilities = dict.fromkeys(("bandwidth", "portMappings"), True)
    _write(file, type=cni.PLUGIN, project=session.project, kubernetes=True, capabilities=capabilities)
    return file


def set_up_machine(session: Session, interface: str, kubeconfig: Path, node: str) -> Path:
    """Return the CNI configuration's file. Raises ClickException, ApiFailed, Invalid."""
    file = _own_file()
    config = plugin.Config(interface, str(kubeconfig.absolute()), node)
    session.wait(_label(config, plugin.mac_of(interface)))
    script = f"#!/bin/sh\nexec {shlex.quote(str(Path(sys.argv[0]).absolute()))} plugin\n"
    cni.install_plugin(plugin.TYPE, script.encode())
    _write(file, type=plugin.TYPE, **msgspec.structs.asdict(config))
    return file


def undo(session: Session) -> Path:
    """Remove the CNI configuration, and leave the pods' network. The plugins stay for other networks."""
    file = cni.configuration_folder() / _FILE
    machine = _of_machine(file)
    file.unlink(missing_ok=True)
    if machine is not None:
        try:
            session.wait(_label(machine, None))
        except (ApiFailed, Invalid) as error:
            remedy = f"if it still exists, run 'kubectl label node {machine.node} {PARENT_MAC}-'"
            remark(f"the node keeps its label ({error}): {remedy}")
    name, joined = f"{session.project}/{network.NETWORK}", load().host_networks
    if name in map(qualified, joined):
        set_agent_option("host_networks", [each for each in joined if qualified(each) != name])
    return file


def _of_machine(file: Path) -> plugin.Config | None:
    """Return the settings in a CNI configuration of `set_up_machine`; None for any other."""
    try:
        return msgspec.convert(json.loads(file.read_bytes())["plugins"][0], plugin.Config)
    except (FileNotFoundError, ValueError, LookupError, TypeError, msgspec.ValidationError):
        return None


def _own_file() -> Path:
    """Raises ClickException if the runtime would take another network's configuration, which is the first."""
    folder = cni.configuration_folder()
    for other in sorted(folder.glob("*")):
        if other.suffix in (".conf", ".conflist", ".json") and other.name < _FILE:
            raise click.ClickException(f"pods would get the network of {other}: remove that file first")
    return folder / _FILE


def _write(file: Path, **settings: Any) -> None:
    config = {"cniVersion": plugin.VERSION, "name": network.NETWORK, "plugins": [settings]}
    file.parent.mkdir(parents=True, exist_ok=True)
    replace_file(file, json.dumps(config, indent=2).encode() + b"\n", mode=0o644)


def _status(session: Session) -> Any:
    try:
        return session.wait(call(session.agent_socket, "status"))
    except CallFailed as error:
        raise click.ClickException(f"{error}; inside a virtual machine on Plait, use --subports") from None


def _wait_until_joined(session: Session, name: str) -> None:
    wanted = {each.prefix for each in session.run(lambda intent: intent.subnets.list(network.NETWORK))}
    until, problem = monotonic() + JOINED_WITHIN_S, "the agent has not read option host_networks: restart it"
    while not wanted <= {each.prefix for each in links.reached() if each.device == interface_of(name)}:
        with suppress(click.ClickException):  # The agent restarts.
            problem = _status(session)["components"].get(COMPONENT, problem)
        if monotonic() > until or " overlaps " in problem:
            raise click.ClickException(
                problem if problem != "ok" else f"this host has no routes to {name}: see 'plait status'"
            )
        sleep(0.2)


async def _label(config: plugin.Config, mac: str | None) -> None:
    async with closed_after(Api(Path(config.kubeconfig))) as api:
        await plugin.label_node(api, config.node, mac)
