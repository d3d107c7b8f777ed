"""The plugin's replies in Docker's form, and those that need neither a store nor a pool."""

from collections.abc import Mapping
from typing import Any

import msgspec

from plait.frontends.docker.protocol import MEDIA_TYPE, OF_ADDRESSES, OF_NETWORKS, SWARM_SPACE
from plait.net.http_server import HttpResponse

Reply = Mapping[str, Any]

SOCKET = "plait.sock"
"""The plugin's socket, whose name is the driver's in Docker."""
NOTHING: Reply = {}
FIXED: Mapping[str, Reply] = {
    "/Plugin.Activate": {"Implements": [OF_NETWORKS, OF_ADDRESSES]},
    # Networks of two hosts meet in Plait, not in Docker, which would want a store of its own for it.
    "/NetworkDriver.GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "/NetworkDriver.FreeNetwork": NOTHING,
    "/NetworkDriver.EndpointOperInfo": {"Value": {}},
    "/NetworkDriver.Leave": NOTHING,
    "/NetworkDriver.DiscoverNew": NOTHING,
    "/NetworkDriver.DiscoverDelete": NOTHING,
    # With the MAC we know whose an address will be, and both addresses of an endpoint find each other.
    "/IpamDriver.GetCapabilities": {"RequiresMACAddress": True},
    "/IpamDriver.GetDefaultAddressSpaces": {
        "LocalDefaultAddressSpace": "plait",
        "GlobalDefaultAddressSpace": SWARM_SPACE,
    },
}
"""Calls whose reply is always the same."""


def encoded(reply: Reply) -> HttpResponse:
    return HttpResponse(200, msgspec.json.encode(reply), MEDIA_TYPE)


def refusal(path: str, reason: str) -> Reply:
    """Return the refusal of a call: under the other key it would count as success."""
    return {"Error" if path.startswith(f"/{OF_ADDRESSES}.") else "Err": reason}
