"""Plans that replace Docker's bridges by Plait's networks under running containers, and back.

    plan = await plan_adoption(agent_socket, store, Selection(project="shop"))
    print(*plan.warnings)
    await carry_out(agent_socket, plan, say=print)

Planning changes nothing, and the host's agent carries a plan out (`keeper.py`). All functions
raise Invalid and StoreError. docs/design/adoption.md has the reasons.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from plait.docker.adoption import changes, confined, container_settings, firewall, updating
from plait.docker.adoption.facts import (
    Kernel,
    Selection,
    Server,
    ask_agent,
    read_cluster,
    read_kernel,
    read_server,
)
from plait.docker.adoption.plan import Plan, Risk, Step
from plait.docker.adoption.planner import Planner, deleting, undoing
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.docker.adoption.records import Adoption, LocatedSource
from plait.frontends.engines import labels, options
from plait.model.checks import Invalid
from plait.model.engines.docker import BRIDGE, NetworkDefinition, plait_name
from plait.model.messages import Message
from plait.store.api import Store

__all__ = [
    "Plan",
    "Selection",
    "Step",
    "carry_out",
    "plan_adoption",
    "plan_deletion",
    "plan_project",
    "plan_undo",
    "plan_update",
]


async def plan_adoption(
    socket: str,
    store: Store,
    selection: Selection,
    *,
    from_host: str | None = None,
    renumber: bool = False,
    docker_gateway: bool = False,
    allows_egress: bool = False,
) -> Plan:
    """Plan to adopt networks of this host, or to join those that `from_host` has adopted.

    `renumber`: they get new subnets; in a join, the local ones that clash with them do.
    `docker_gateway`: they get `plait.gateway=docker`. `allows_egress`: also where a bridge has none.
    """
    server = await read_server(socket, with_defaults=from_host is not None)
    planner = Planner(server, await read_cluster(store), renumber=renumber, docker_gateway=docker_gateway)
    if from_host is None:
        planner.adopt(selection)
    else:
        planner.join(from_host, selection)
    await confined.check(planner.plan, store, planner.server.host)
    return await _with_kernel(planner.plan, server, egress="allow" if allows_egress else "refuse")


async def plan_project(
    socket: str,
    store: Store,
    project: str,
    networks: Sequence[NetworkDefinition],
    *,
    external: Collection[str] = (),
    renumber: bool = False,
    in_files: Mapping[str, Mapping[str, str]] | None = None,
) -> Plan:
    """Plan to adopt, join or create the `networks` that a Compose project defines, and its external ones.

    `in_files`: by service, the labels that the agent will know as the operator's before the first step.
    """
    server = await read_server(socket, with_defaults=True)
    if in_files is not None:
        server = dataclasses.replace(server, in_files={**server.in_files, project: in_files})
    cluster = await read_cluster(store, [plait_name(network.name) for network in networks])
    planner = ProjectPlanner(server, cluster, renumber=renumber)
    planner.provide(project, {network.name: network for network in networks} | dict.fromkeys(external))
    await confined.check(planner.plan, store, planner.server.host)
    return await _with_kernel(planner.plan, server, egress="warn")


async def plan_update(socket: str, store: Store, names: Sequence[str], *, renumber: bool = False) -> Plan:
    """Plan to make adopted networks as the files of their Compose projects define them."""
    server = await read_server(socket, with_defaults=True)
    asked = {name: _given_by_files(known) for name, known in server.adoptions.items() if name in names}
    server = dataclasses.replace(server, adoptions={**server.adoptions, **asked})
    planner = ProjectPlanner(server, await read_cluster(store), renumber=renumber)
    for name in dict.fromkeys(names):
        located = msgspec.convert(await ask_agent(socket, "adopted-source", network=name), LocatedSource)
        bridge, plan = asked[name].bridge, planner.plan
        network, unset, read = await asyncio.to_thread(updating.ask_compose, bridge, located)
        plan.readings.append(read)
        # A variable of the deploying shell may have given a network in use its name.
        is_used = any(name in container.networks for container in server.containers)
        if network is None or network.external or not (network.name == name or is_used):
            plan.note([f"the files no longer define network {name!r}, so it stays as it is"])
            continue
        if not network.is_movable:
            raise Invalid(
                f"the files give network {name!r} the driver {network.driver or network.ipam.driver!r}",
                f"run 'plait docker adopt --undo {name}', and deploy again",
            )
        files = replace(network, name=name).definition(bridge.compose_project, bridge.compose_key)
        planner.provide(bridge.compose_project, {name: files})
        if unset:
            problem = f"network {name!r} depends on {', '.join(unset)}, which no env file sets"
            remedy = "give this command the variables of your deployments"
            is_changed = any(step.name == name for step in plan.steps)
            plan.note([Risk(problem, remedy) if is_changed else Message(problem, remedy)])
    await confined.check(planner.plan, store, server.host)
    return await _with_kernel(planner.plan, server, egress="warn")


def _given_by_files(adoption: Adoption) -> Adoption:
    """Unlike a move, an update ends `internal` and the settings of this host's former bridge."""
    named = changes.named_by(adoption.bridge) if adoption.is_made else ()
    of_bridge = (name for name in named if not labels.is_ours(name) and name != options.HOST_BINDING)
    return replace(adoption, of_files=(*adoption.of_files, "internal", *of_bridge))


async def plan_deletion(socket: str, names: Sequence[str]) -> Plan:
    """Plan to remove adopted networks from this host. That needs no store."""
    return deleting(await read_server(socket), names)


async def plan_undo(socket: str, selection: Selection) -> Plan:
    """Plan to restore bridges. That needs no store."""
    server = await read_server(socket)
    return await _with_kernel(undoing(server, selection), server, egress=None)


async def _with_kernel(plan: Plan, server: Server, *, egress: firewall.Egress | None) -> Plan:
    if plan.steps:
        containers = [member for step in plan.steps for member in server.reconnected(step.adoption.wanted)]
        check_kernel(plan, server, await asyncio.to_thread(read_kernel, containers), egress=egress)
    return plan


def check_kernel(plan: Plan, server: Server, kernel: Kernel, *, egress: firewall.Egress | None) -> None:
    """Add the findings about the host's and the containers' namespaces. `egress` None: for an undo. Pure.

    Unread settings are an obstacle. An undo only warns, and so does a move that replaces no bridge.
    """
    drivers = {
        server.networks[step.name].definition.driver for step in plan.steps if step.name in server.networks
    }
    if drivers:
        only_warns = egress is None or (egress == "warn" and BRIDGE not in drivers)
        for failure in kernel.failures:
            problem = f"some settings can't be read ({failure}), so what they close may open"
            remedy = "run this as root, and install or repair that program"
            plan.note([Message(problem, remedy) if only_warns else Risk(problem, remedy)])
    container_settings.check(plan, server, kernel)
    if egress is not None:
        firewall.check(plan, server, kernel, egress=egress)


async def carry_out(socket: str, plan: Plan, *, say: Callable[[str], None]) -> None:
    """Let the agent take the steps of a plan without obstacles. A failed step is undone, and is the last."""
    plan.check()
    for step in plan.steps:
        say(f"{step.action} network {step.name}")
        if step.action == "delete":
            await ask_agent(socket, "delete-adopted", network=step.name)
        else:
            await ask_agent(socket, "adopt", **msgspec.to_builtins(step.adoption))
    for read in plan.readings:
        await ask_agent(socket, "adopted-files-read", **msgspec.to_builtins(read))
