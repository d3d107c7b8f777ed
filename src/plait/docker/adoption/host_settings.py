"""The host's settings that depend on a bridge, beyond the decisions that `firewall.py` compares. Pure.

Rule 1: whatever names the bridge is an obstacle, unless it is shown to hold, or can only lose access.
Rule 2: Plait's NAT has a table of its own. So a rule's place ahead of Docker's NAT, or behind it, is lost.
"""

import re
from collections.abc import Collection, Iterator

from plait.docker.adoption.checks import bindings
from plait.docker.adoption.facts import Server
from plait.docker.adoption.plan import Finding, Risk
from plait.model.engines.docker import BRIDGE
from plait.model.messages import Message
from plait.model.routing.host_uplink import version_of
from plait.model.routing.topology import span
from plait.net.devices.inventory import Inventory
from plait.net.firewall import docker_rules
from plait.net.firewall.forward_rules import is_dockers
from plait.net.firewall.listing import Table, filters
from plait.net.firewall.matches import DROP, Packet, without_comments
from plait.net.firewall.mentions import TO_GROUP, Names, TableSearch, names_device
from plait.net.firewall.moves import Subnet, has_dockers_rules, is_translated
from plait.net.firewall.rules import decisions

_WITHOUT_NAME = "make it independent of the bridge"


def findings(host: Inventory, server: Server, name: str, subnet: Subnet) -> Iterator[Finding]:
    """Yield the settings that one subnet of the network `name` would lose."""
    bridges = {network.device for network in server.networks.values() if network.definition.driver == BRIDGE}
    for table in host.tables:
        for rule, may_open, remedy in TableSearch(table, subnet, host.device_sets, bridges).mentions():
            problem = f"{_quoted(table, rule)} would not hold for network {name}"
            remedy = remedy or _WITHOUT_NAME
            yield Risk(problem, remedy, about=rule) if may_open else Message(problem, remedy)
    yield from _of_routing_rules(host, name, subnet)
    if subnet.bridge in bridges:
        yield from _of_nat(host, server, name, subnet, bridges)
        yield from _of_isolation(host, server, name, subnet)
        for kind, line in _of_device(host, subnet.bridge, server.networks[name].definition.prefixes):
            problem = f"the host's {kind} '{line}' would be lost with the bridge of network {name}"
            yield Risk(problem, "remove it", about=line)


def _quoted(table: Table, rule: str) -> str:
    return f"firewall rule '{rule}' ({table.tool}, table {table.name})"


def _of_routing_rules(host: Inventory, name: str, subnet: Subnet) -> Iterator[Risk]:
    names, listed = Names(subnet), host.routing_rules.get(version_of(subnet.prefix), ())
    rules = [line.partition(": ")[2].replace(" [detached]", "") for line in listed]
    for number, rule in enumerate(rules):
        if names.are_in(rule) and not names.has_twin(rules, number):
            problem = f"routing rule '{listed[number]}' would not hold for network {name}"
            yield Risk(problem, names.remedy(rule) or _WITHOUT_NAME, about=rule)


def _of_isolation(host: Inventory, server: Server, name: str, subnet: Subnet) -> Iterator[Risk]:
    """Yield the defaults that keep a bridge's containers apart, although they don't name it."""
    if host.has_legacy_ebtables:
        problem = "ebtables-legacy is in use, and its rules would not hold for an adopted network"
        yield Risk(problem, "check 'ebtables-legacy -L' for rules about containers")
    version, bridge, prefix = version_of(subnet.prefix), subnet.bridge, subnet.prefix
    if version not in host.bridged_versions or len(server.members(name)) < 2:
        return
    within = Packet(device=bridge, source=prefix, departure=bridge, destination=prefix, version=version)
    for table in filters(host.tables):
        if version not in table.versions or table.is_of_docker or table.is_firewalld:
            continue
        for base in table.at("forward"):
            default = decisions(table, base, within)[-1]
            if default.verdict == DROP and not is_dockers(default.chain.name):
                problem = f"{_quoted(table, default.rule)} would not hold within network {name}"
                yield Risk(problem, TO_GROUP, about=default.rule)


def _of_device(host: Inventory, bridge: str, prefixes: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the kind and the line of each setting that the kernel removes with a bridge or its ports."""
    devices = [bridge]
    for line in host.links:
        device, _, parent = line.split()[1].rstrip(":").partition("@")
        if names_device(line, bridge) and re.fullmatch("veth[0-9a-f]{7}", device):
            devices.append(device)
        elif names_device(line, bridge) or parent == bridge:
            yield "attached device", device
        if device in devices and re.search(r" xdp\w* ", line):
            yield "XDP program on", device
    for table in host.tables:
        for line in table.declarations:
            if " hook " in line and set(devices[1:]).intersection(re.findall(r"\w+", line)):
                yield "firewall chain", line
    unused = list(map(span, prefixes))
    for _, device, _, address, *_ in map(str.split, host.addresses):
        if device == bridge and not address.startswith("fe80:"):
            # Docker gives the bridge one address in each subnet.
            own = [prefix for prefix in unused if prefix.covers(span(address.partition("/")[0]))]
            if own:
                unused.remove(own[0])
            else:
                yield "address", f"{address} dev {bridge}"
    # Docker itself adds the route to a subnet of IPv6.
    of_docker = tuple(f"{prefix} dev {bridge} metric " for prefix in prefixes)
    routes = [line for line in host.routes if " proto kernel" not in line and not line.startswith(of_docker)]
    for kind, lines in (
        ("route", routes),
        ("neighbour", host.neighbours),
        ("traffic control", host.traffic_control),
    ):
        for line in lines:
            if any(names_device(line, device) for device in devices):
                yield kind, line


def _of_nat(
    host: Inventory, server: Server, name: str, subnet: Subnet, bridges: Collection[str]
) -> Iterator[Risk]:
    version = version_of(subnet.prefix)
    packets = [("postrouting", Packet(source=subnet.prefix, version=version))]
    for container in server.members(name):
        for port, _, number in bindings(container):
            known = int(number) or None if number.isdecimal() else None
            packet = Packet(port.partition("/")[2] or "tcp", known, version=version, original_port=known)
            packets += ("prerouting", packet), ("output", packet)
    for table in host.tables:
        if version not in table.versions or table.name != "nat" or subnet.is_internal:
            continue
        if version == 4 and _lacks_egress(host, table, subnet):
            problem = f"network {name} would gain egress, because Docker's NAT for {subnet.prefix} is missing"
            yield Risk(problem, "close its egress in DOCKER-USER, and restart Docker")
        for base, packet in ((base, packet) for hook, packet in packets for base in table.at(hook, "nat")):
            if docker_rules.lacks_jump(table, base):
                problem = f"the ports of network {name} would pass by the input rules that close them today"
                yield Risk(
                    f"{problem}, because PREROUTING ({table.tool}, table nat) has no jump to DOCKER",
                    "close them in DOCKER-USER, and restart Docker",
                )
            for rule in docker_rules.exceptions(table, base, packet, bridges):
                problem = f"{_quoted(table, rule)} limits Docker's NAT for network {name}, but not Plait's"
                yield Risk(problem, _instead_of_exception(table, rule), about=rule)
            for rule in docker_rules.overridden(table, base, packet, bridges):
                problem = (
                    f"{_quoted(table, rule)} is behind Docker's NAT, and would newly apply to network {name}"
                )
                yield Risk(problem, "limit it to other traffic", about=rule)


def _lacks_egress(host: Inventory, nat: Table, subnet: Subnet) -> bool:
    """Whether Docker has rules for a bridge, but somebody has deleted its translation."""
    if "DOCKER" not in nat.chains or not has_dockers_rules(filters(host.tables), 4, subnet.bridge):
        return False
    is_named = any(rule.startswith(f"-A POSTROUTING -s {subnet.prefix} ! -o ") for rule in host.rules)
    return not is_named and not is_translated(host.tables, subnet.bridge, subnet.prefix, None)


def _instead_of_exception(table: Table, rule: str) -> str:
    found = re.fullmatch(r"-A ((?:PREROUTING|OUTPUT) .*)-j (?:RETURN|ACCEPT)", without_comments(rule))
    if found is None:
        return "remove it"
    conditions = " ".join(found[1].replace("-m comment", "").split())
    to_host = "-m addrtype --dst-type LOCAL -m conntrack --ctstate NEW"
    command = f"{table.tool} -t mangle -I {conditions} {to_host} -j DROP"
    return f"if the host is to refuse these packets, replace it by '{command}'"
