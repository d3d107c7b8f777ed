"""Neutron's security groups as its API reference defines them, for packets that OVN can't judge in a lab."""

from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import Any

from tests.judge.layout import Layout, version_of

_ECHO_REQUESTS = {4: 8, 6: 128}


def permits(layout: Layout, machine: str, direction: str, remote: str, protocol: str, port: int) -> bool:
    """Whether a machine may open (egress) or accept (ingress) a connection with a remote address."""
    own = layout.body(machine)
    if not own.get("port_security_enabled"):
        return True
    number = _ECHO_REQUESTS[version_of(remote)] if protocol == "icmp" else port
    return any(
        rule["security_group_id"] in own["security_groups"]
        and (rule["direction"], rule["ethertype"]) == (direction, f"IPv{version_of(remote)}")
        and rule.get("protocol", protocol).removeprefix("ipv6-") == protocol
        and rule.get("port_range_min", number) <= number <= rule.get("port_range_max", number)
        and any(ip_address(remote) in ip_network(each) for each in _remotes(layout, rule))
        for rule in _rules_of(layout)
    )


def _rules_of(layout: Layout) -> list[Mapping[str, Any]]:
    return [layout.body(name) for name, each in layout.things.items() if each.make.path.endswith("-rules")]


def _remotes(layout: Layout, rule: Mapping[str, Any]) -> list[str]:
    if "remote_group_id" in rule:
        ports = map(layout.body, layout.guests)
        members = [each for each in ports if rule["remote_group_id"] in each["security_groups"]]
        return [
            one["ip_address"] for each in members for one in each["fixed_ips"] + each["allowed_address_pairs"]
        ]
    if "remote_address_group_id" in rule:
        return list(layout.body(rule["remote_address_group_id"][1:])["addresses"])
    return [rule["remote_ip_prefix"]] if "remote_ip_prefix" in rule else ["0.0.0.0/0", "::/0"]
