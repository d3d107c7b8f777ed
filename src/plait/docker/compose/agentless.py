"""The steps of a move on a host without an agent, which can't adopt networks. Pure.

The override file defines the networks there, and Compose recreates the containers. Functions raise Invalid.
"""

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from plait.docker.adoption import firewall
from plait.docker.adoption.facts import Kernel, Server
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.adoption.plan import Step as NetworkStep
from plait.docker.adoption.records import Adoption
from plait.docker.compose import obstacles, orphans, planner, steps
from plait.docker.compose.client import Config, Network, Service
from plait.docker.compose.decision import decide, file_warnings
from plait.docker.compose.facts import ClusterFacts, Project, running, services_of
from plait.docker.compose.override import OverrideFile, Resolver, host_lines, override_of
from plait.docker.compose.request import Request
from plait.docker.compose.steps import Plan
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.engines.docker import (
    BRIDGE,
    DRIVER,
    AddressPool,
    plait_name,
)
from plait.model.messages import Message
from plait.model.routing import host_uplink
from plait.net.docker.containers import Container

_WITHOUT_GATEWAY = "# This host is not the gateway, because its firewall had rules for the project's bridges."
_REMEDY = f"give the device {host_uplink.DEVICE} the same rules, and repeat the move after one with --undo"


def plan_move(
    project: Project, cluster: ClusterFacts, resolver: Resolver, request: Request, kernel: Kernel
) -> Plan:
    config, missed = project.config, _missed_rules(project, kernel)
    file = _guarded_file(project, missed)
    names = {network.name: name_in_plait(network) for network in config.movable_networks}
    decision = decide(project, cluster, NetworkPlan(warnings=[*file.remarks], networks=names), request)
    bridges = [name for name in names if project.driver(name) == BRIDGE]
    if bridges:
        stale = project.containers_of(decision.here)
        obstacles.check_strangers(bridges, orphans.staying_strangers(project, request))
        obstacles.check_variables(config, stale)
        for container in stale:
            _check_unchanged(project, container)
    else:
        stale = project.stranded(decision.touched if request.is_only else decision.here)
    restarted = decision.here & {*services_of(running(stale)), *project.files.before.restarts}
    decision = replace(decision, started=decision.started | restarted)
    for name in sorted(restarted & config.services.keys()) if missed and request.starts else ():
        if _needs_published_ports(config, config.services[name]):
            raise Invalid(
                f"service {name} could not start with its published ports, because {missed[0]}",
                f"give the device {host_uplink.DEVICE} the same rules",
            )
    # After an interruption, nothing but the override file would show that these have run.
    noted = sorted(restarted - project.active if request.starts else restarted)
    lines = [
        *file.lines,
        *host_lines(config, decision.here, project.own, resolver=resolver, on_demand=decision.on_demand),
    ]
    texts = project.files.moved(config.name, lines, decision.in_header)

    planned = list(steps.fetch_images(project, decision.needs_image))
    planned += steps.remove_orphans(project, request)
    planned += planner.unschedule(project, decision)
    planned += planner.place(project, cluster, decision)
    planned += steps.write(project, steps.WriteFiles(texts.with_restarts(noted)))
    planned += steps.retire(project.containers_of(decision.elsewhere if bridges else decision.leaving))
    planned += steps.record_data(decision.departures)
    if decision.deploys or stale:
        planned += steps.switch_sources(project, decision.switches)
    planned += steps.restore_policies(project, decision.touched)
    planned += steps.stop(stale)
    if bridges:
        planned.append(steps.RemoveNetworks(bridges))
    planned += steps.recreate(project, stale)
    if planned or not planner.is_deployed(project, decision.started):
        recreated = project.containers_of(decision.started)
        if not project.files.before.restarts:
            # An interrupted move has recreated those that have never run.
            recreated = [container for container in recreated if container in stale or not container.has_run]
        planned += planner.start(project, decision, scales=steps.scales(project, recreated))
    planned += planner.schedule(project, decision, request, planned)
    if noted:
        planned.append(steps.WriteFiles(texts))
    planned = planner.noting_first_move(project, decision, planned, texts)

    is_new_split = decision.here != cluster.stored.services_of(cluster.host)
    warnings = list(file_warnings(project.files, texts, is_new_split=is_new_split, needs_file=True))
    if stale:
        warnings.append("no agent adopts networks here, so the containers are recreated from the files")
    return planner.as_plan(decision, planned, texts, warnings)


def _missed_rules(project: Project, kernel: Kernel) -> list[str]:
    """Return how the host uplink would open what the host's firewall closes for the project's bridges."""
    trial = NetworkPlan()
    for network in project.config.movable_networks:
        if project.driver(network.name) == BRIDGE and not network.internal:
            bridge = project.networks[network.name].definition
            # Unless the files name a subnet, Plait chooses one that no rule for the bridge's subnet covers.
            pools = bridge.pools if network.ipam.config else (AddressPool(host_uplink.SUBNETS[4]),)
            wanted = msgspec.structs.replace(bridge, driver=DRIVER, options=network.driver_opts, pools=pools)
            trial.steps.append(NetworkStep("adopt", Adoption(bridge=bridge, wanted=wanted)))
    server = Server(host="", networks=project.networks, containers=project.containers)
    firewall.check(trial, server, kernel, egress="allow")
    reasons = [Message.quoting(obstacle).problem for obstacle in trial.obstacles]
    return reasons + [f"the firewall can't be read ({why})" for why in kernel.failures if trial.steps]


def _guarded_file(project: Project, missed: Sequence[str]) -> OverrideFile:
    """Return the `network_file`, without the host uplink if that has ever `missed` a rule."""
    before = project.files.before.override
    if not missed and _WITHOUT_GATEWAY not in before:
        return network_file(project.config)
    remarks = [Message(f"the containers get no egress and no -p, because {why}", _REMEDY) for why in missed]
    # The file may have the value plait, and Compose would create a network again for another value.
    is_former = not missed and f"{options.GATEWAY}: none" not in before
    if is_former:
        problem = "from version 0.5 on, a container of this project has egress once it is created again"
        remarks.append(Message(problem, f"give the device {host_uplink.DEVICE} the rules of its bridges"))
    file = network_file(project.config, "plait" if is_former else "none")
    return replace(file, lines=(_WITHOUT_GATEWAY, *file.lines), remarks=(*file.remarks, *remarks))


def _needs_published_ports(config: Config, service: Service) -> bool:
    """Whether a service can't start without the host uplink."""
    networks = (config.networks[key] for key in service.networks)
    chosen = [options.read(each.driver_opts) for each in networks if each.is_movable and not each.internal]
    return bool(service.ports and chosen) and not any(o.external or o.has_docker_gateway for o in chosen)


def network_file(config: Config, gateway: str = "") -> OverrideFile:
    """Return the part of the override file that gives the networks to Plait."""
    file = override_of(config, gateway)
    if file.refusals:
        raise Invalid(file.refusals[0])
    return file


def name_in_plait(network: Network) -> str:
    return network.driver_opts.get(options.NETWORK) or plait_name(network.name)


def _check_unchanged(project: Project, container: Container) -> None:
    """Refuse to recreate a container with another image, or with a port that is open at further addresses."""
    service = container.origin.service
    remedy = "set the variables that it was started with, or run 'docker compose up -d' first"
    if service in project.images and project.images[service].id != container.image:
        image = project.config.image_of(service)
        raise Invalid(f"container {container.name} would run another image of {image}", remedy)
    for port in project.config.services[service].ports:
        address = port.get("host_ip") or "0.0.0.0"
        target = f"{port['target']}/{port.get('protocol', 'tcp')}"
        open_at = {binding.host_ip for binding in container.bindings if binding.port == target}
        if open_at.isdisjoint((address, "", "0.0.0.0")):
            raise Invalid(f"container {container.name} would publish {target} at {address}", remedy)
