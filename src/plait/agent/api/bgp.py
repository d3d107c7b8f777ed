"""The calls behind `plait bgp`, which asks the agent of its host."""

from collections.abc import Mapping
from typing import Any

from msgspec import to_builtins

from plait.agent.api.calls import Handler, NotNow
from plait.agent.engine import Engine
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost, Network
from plait.model.routers import Router
from plait.model.topology import span
from plait.model.view.records import RemotePrefix
from plait.reach.api import ReachUnavailable
from plait.reach.evpn.table import is_foreign
from plait.reach.opening import Inspect

_NO_PLANE = "this host does not run BGP: add evpn to its agent's option reach"


def bgp_calls(engine: Engine, inspect: Mapping[str, Inspect]) -> Mapping[str, Handler]:
    """Return the calls' handlers. `inspect`: the queries that this host's reach planes answer."""

    async def ask(what: str) -> Any:
        if what not in inspect:
            raise NotNow(_NO_PLANE)
        try:
            return await inspect[what]()
        except ReachUnavailable as error:
            raise NotNow(str(error)) from None

    async def neighbours(request: dict[str, Any]) -> object:
        return await ask("bgp neighbours")

    async def routes(request: dict[str, Any]) -> object:
        rows = await ask("bgp routes")
        for row in rows:
            id = row["network"] or ""
            importer = engine.view.get(Network, id) or engine.view.get(Router, id)
            row["network"] = row["network"] if importer is None else importer.name
        return rows

    async def foreign(request: dict[str, Any]) -> object:
        """Return endpoints with `address` that only BGP knows, with their hosts, and learned prefixes."""
        wanted = span(str(request.get("address")))
        endpoints = [
            {"endpoint": encode(endpoint).decode(), "host": encode(host).decode()}
            for endpoint in engine.view.all(Endpoint)
            if is_foreign(endpoint) and request.get("address") in endpoint.ips
            if (host := engine.view.get(LiveHost, endpoint.host)) is not None
        ]
        learned = [each for each in engine.view.all(RemotePrefix) if span(each.prefix).covers(wanted)]
        return {"endpoints": endpoints, "prefixes": to_builtins(learned)}

    return {"bgp_neighbours": neighbours, "bgp_routes": routes, "bgp_strangers": foreign}
