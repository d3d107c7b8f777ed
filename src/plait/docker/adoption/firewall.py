"""The rules of the host's firewall that would decide differently after a plan's steps. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Literal

from plait.docker.adoption import host_settings
from plait.docker.adoption.checks import bindings
from plait.docker.adoption.facts import Kernel, Server
from plait.docker.adoption.plan import Finding, Plan, Risk
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.engines.docker import BRIDGE, DRIVER, GATEWAY_BRIDGE, NetworkDefinition
from plait.model.messages import Message
from plait.model.routing.host_uplink import DEVICE, EVERY_ADDRESS, SUBNETS, version_of
from plait.model.routing.topology import span
from plait.net.docker.networks import PresentNetwork
from plait.net.firewall import listing, moves
from plait.net.firewall.matches import STRANGER, Packet, Unnamed

Egress = Literal["refuse", "warn", "allow"]
_DOCKERS_POOL = "172.16.0.0/12"
_NO_EGRESS = f"-i {DEVICE} ! -o {DEVICE} -m conntrack --ctstate NEW -j DROP"


def check(plan: Plan, server: Server, kernel: Kernel, *, egress: Egress = "refuse") -> None:
    """Add an obstacle for each rule that would close less, and a warning for each that would close more.

    `egress` is for a network that gains egress. A move only warns, because scripts rely on its success.
    """
    replaced = {step.name: step.adoption.wanted for step in plan.steps if step.name in server.networks}
    staying = [n.definition for name, n in server.networks.items() if name not in replaced]
    for name, wanted in replaced.items():
        plan.note(_of_subnets(kernel, server, wanted, staying))
        if server.networks[name].definition.driver != wanted.driver and not wanted.is_internal:
            plan.note(_of_ports(kernel, server, wanted))
    if egress != "allow":
        for step in plan.steps:
            present = server.networks.get(step.name)
            plan.note(_of_egress(kernel, present, step.adoption.wanted, refuses=egress == "refuse"))


def _of_egress(
    kernel: Kernel,
    present: PresentNetwork | None,
    wanted: NetworkDefinition,
    *,
    refuses: bool,
) -> Iterator[Finding]:
    """Docker may have no rules for an IP version, by its options `iptables` and `ip6tables`."""
    is_new = wanted.driver == DRIVER and (present is None or present.definition.driver != DRIVER)
    if not is_new or wanted.is_internal or _has_docker_gateway(wanted):
        return
    tables = listing.filters(kernel.host.tables)
    bridge, former = (present.device, present.definition.prefixes) if present else ("", [])
    for prefix in wanted.prefixes:
        version = version_of(prefix)
        is_unknown = any(table.error and version in table.versions for table in tables)
        if is_unknown or moves.has_dockers_rules(tables, version, bridge):
            continue
        before = prefix if prefix in former else next((p for p in former if version_of(p) == version), "")
        departure = kernel.internet_devices.get(version)
        seen = SUBNETS[version] if ip_network(prefix).is_global else prefix
        if moves.closes_egress(tables, seen, departure) or moves.is_translated(
            kernel.host.tables, bridge, before or prefix, departure
        ):
            continue
        problem = f"network {wanted.name!r} would gain egress by IPv{version}, for which Docker has no NAT"
        rule = f"-I FORWARD -s {seen} {_NO_EGRESS}"
        remedy = f"keep it closed by '{'ip6tables' if version == 6 else 'iptables'} {rule}'"
        if before and refuses:
            yield Invalid(
                problem, f"{remedy}, or accept it by 'plait docker adopt --allow-egress {wanted.name}'"
            )
        else:
            yield Message(problem, remedy)


def _has_docker_gateway(network: NetworkDefinition) -> bool:
    return network.driver == DRIVER and options.read(network.options).has_docker_gateway


def _seen_afterwards(
    server: Server, wanted: NetworkDefinition, prefix: str, staying: Sequence[NetworkDefinition]
) -> tuple[str, str | Unnamed]:
    """Return the device and the addresses by which the host will know the containers of a present subnet."""
    version = version_of(prefix)
    if _has_docker_gateway(wanted) and version == 4:
        gateway = server.networks.get(GATEWAY_BRIDGE)
        pool = Unnamed(next(iter(server.ranges), _DOCKERS_POOL))
        return GATEWAY_BRIDGE, pool if gateway is None else gateway.definition.prefixes[0]
    successors = (other for other in wanted.prefixes if version_of(other) == version)
    after = prefix if prefix in wanted.prefixes else next(successors, prefix)
    bridged = (span(other) for network in staying if network.driver == BRIDGE for other in network.prefixes)
    is_routed = not (ip_network(after).is_global or any(map(span(after).overlaps, bridged)))
    return DEVICE, after if is_routed else Unnamed(SUBNETS[version])


def _of_subnets(
    kernel: Kernel,
    server: Server,
    wanted: NetworkDefinition,
    staying: Sequence[NetworkDefinition],
) -> Iterator[Finding]:
    present = server.networks[wanted.name]
    device = DEVICE if present.definition.driver == DRIVER else present.device
    for prefix in () if _has_docker_gateway(present.definition) else present.definition.prefixes:
        successor, seen = _seen_afterwards(server, wanted, prefix, staying)
        subnet = moves.Subnet(device, prefix, seen, wanted.is_internal, successor)
        yield from host_settings.findings(kernel.host, server, wanted.name, subnet)
        for difference in moves.differences(listing.filters(kernel.host.tables), subnet):
            if difference.rule.endswith(_NO_EGRESS) and not difference.opens:
                continue
            verb = "would miss" if difference.is_before else "would newly apply to"
            problem = f"firewall rule '{difference.rule}' {verb} network {wanted.name}"
            remedy = f"give the device {successor} the same rules as {device}"
            if not difference.is_for_device:
                remedy = (
                    f"give {seen.prefix if isinstance(seen, Unnamed) else seen} the same rules as {prefix}"
                )
            yield (
                Risk(problem, remedy, about=difference.rule) if difference.opens else Message(problem, remedy)
            )


def _of_ports(kernel: Kernel, server: Server, wanted: NetworkDefinition) -> Iterator[Invalid]:
    """Yield the ports that are closed only because Docker's proxy serves them, or nothing does."""
    default, devices = options.read(wanted.options).listen, kernel.internet_devices
    tables = listing.filters(kernel.host.tables)
    published = {binding for container in server.members(wanted.name) for binding in bindings(container)}
    present = server.networks[wanted.name]
    bridged = set(map(version_of, present.definition.prefixes)) if present.definition.driver == BRIDGE else ()
    for port, address, numbers in sorted(published):
        (target, _, protocol), number = port.partition("/"), numbers.partition("-")[0]
        for version in sorted(set(map(version_of, wanted.prefixes))):
            if not number.isdecimal() or (address or default) not in ("", EVERY_ADDRESS[version]):
                continue
            is_unknown = any(table.error for table in tables)
            bridge = present.device if version in bridged else ""
            if not (server.has_proxy or is_unknown or moves.has_dockers_rules(tables, version, bridge)):
                problem = (
                    f"port {number}/{protocol} would open for IPv{version}, where Docker does not serve it"
                )
                yield Risk(problem, "publish it at one address")
            packet = Packet(protocol or "tcp", int(target), devices.get(version), STRANGER[version], version)
            if rule := moves.closes_only_proxy(tables, replace(packet, original_port=int(number)), bridge):
                yield Risk(
                    f"firewall rule '{rule}' would miss IPv{version} clients of port {number}/{protocol}",
                    "close it in a forward chain, too, or publish it at one address",
                )
