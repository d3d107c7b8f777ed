"""The rules of the host's firewall that would decide differently after a plan's steps."""

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_network

from plait.adoption.checks import bindings
from plait.adoption.facts import Server
from plait.adoption.plan import Finding, Plan
from plait.frontends.docker.adoption.engine import PresentNetwork
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.docker import DRIVER, NetworkDefinition
from plait.model.host_uplink import DEVICE, EVERY_ADDRESS, SUBNETS, version_of
from plait.model.messages import Message
from plait.net.firewall import listing, moves
from plait.net.firewall.matches import STRANGER, Packet, Unnamed
from plait.net.host_uplink import link


def checked(plan: Plan, server: Server) -> Plan:
    """Add an obstacle for each rule that would close less, and a warning for each that would close more."""
    replaced = {step.name: step.adoption.wanted for step in plan.steps if step.name in server.networks}
    tables = listing.read() if replaced else []
    for table in (table for table in tables if table.error):
        problem = f"the rules of {table.tool} can't be read, so ports that they close may open"
        remedy = f"install or repair {table.tool}" if os.geteuid() == 0 else "run this as root"
        plan.note([Message(problem, f"{remedy} to have them checked")])
    for name, wanted in replaced.items():
        plan.note(_of_subnets(tables, server.networks[name], wanted))
        if server.networks[name].definition.driver != wanted.driver and not wanted.is_internal:
            plan.note(_of_ports(tables, server, wanted))
            plan.note(_of_egress(tables, wanted))
    return plan


def _of_egress(tables: Sequence[listing.Table], wanted: NetworkDefinition) -> Iterator[str]:
    """Docker may have no rules for an IP version, by its options `iptables` and `ip6tables`."""
    for version in sorted(set(map(version_of, wanted.prefixes))):
        own = (table for table in tables if version in table.versions)
        if not any(table.error or table.is_of_docker or "DOCKER" in table.chains for table in own):
            problem = (
                f"network {wanted.name!r} gets egress with NAT for IPv{version}, which Docker has not set up"
            )
            yield Message(problem, "a security group can close it")


def _of_subnets(
    tables: Sequence[listing.Table], present: PresentNetwork, wanted: NetworkDefinition
) -> Iterator[Finding]:
    device = DEVICE if present.definition.driver == DRIVER else present.device
    for prefix in present.definition.prefixes:
        successors = (other for other in wanted.prefixes if version_of(other) == version_of(prefix))
        after = prefix if prefix in wanted.prefixes else next(successors, prefix)
        seen = Unnamed(SUBNETS[version_of(after)]) if ip_network(after).is_global else after
        for difference in moves.differences(tables, moves.Subnet(device, prefix, seen, wanted.is_internal)):
            verb = "would miss" if difference.is_before else "would newly apply to"
            problem = f"firewall rule '{difference.rule}' {verb} network {wanted.name}"
            remedy = f"give the device {DEVICE} the same rules as {device}"
            if not difference.is_for_device:
                remedy = (
                    f"give {seen.prefix if isinstance(seen, Unnamed) else seen} the same rules as {prefix}"
                )
            yield Invalid(problem, remedy) if difference.opens else Message(problem, remedy)


def _of_ports(
    tables: Sequence[listing.Table], server: Server, wanted: NetworkDefinition
) -> Iterator[Invalid]:
    """Yield the input rules that close a port only because Docker's proxy serves it."""
    default, devices = options.read(wanted.options).listen, link.internet_devices()
    published = {binding for container in server.members(wanted.name) for binding in bindings(container)}
    for port, address, numbers in sorted(published):
        (target, _, protocol), number = port.partition("/"), numbers.partition("-")[0]
        for version in sorted(set(map(version_of, wanted.prefixes))):
            if not number.isdecimal() or (address or default) not in ("", EVERY_ADDRESS[version]):
                continue
            packet = Packet(protocol or "tcp", int(target), devices.get(version), STRANGER[version], version)
            if rule := moves.closes_only_proxy(tables, replace(packet, original_port=int(number))):
                yield Invalid(
                    f"firewall rule '{rule}' would miss IPv{version} clients of port {number}/{protocol}",
                    "close it in a forward chain, too, or publish it at one address",
                )
