"""Addresses of ports that their endpoints don't have, because they generated others.

Services, floating IPs and published ports forward to a port's own address. One that an endpoint generated may
be temporary, and the store does not learn when it expires.
"""

from collections.abc import Mapping

from plait.model.compose.applications import project_option
from plait.model.entities import Port


def missing_address(port: Port, address: str, instead: str, subnets: Mapping[str, str]) -> str:
    """Return the note that the endpoint of `port` uses `instead` in place of `address`, with the remedy.

    `subnets` are names by id.
    """
    subnet = next((fixed.subnet for fixed in port.addresses if fixed.address == address), "")
    options = f"--ipv6-mode stateful{project_option(port.project)}"
    remedy = f"'plait subnet set {subnets.get(subnet, subnet)} {options}' gives it that one"
    return (
        f"the endpoint of port {port.name!r} uses {instead} instead of {address}, "
        f"to which services, floating IPs and published ports forward: {remedy}"
    )
