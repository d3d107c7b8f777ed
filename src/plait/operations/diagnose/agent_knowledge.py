"""Facts that only the agent of this host knows: endpoints in racks, and which gateway hosts are alive."""

from contextlib import suppress
from ipaddress import ip_address

from msgspec import convert

from plait.agent.api.calls import CallFailed
from plait.diagnose.foreign import ForeignEndpoint
from plait.diagnose.question import NOTHING, AgentKnowledge
from plait.model.codec import decode
from plait.model.entities import Endpoint, LiveHost
from plait.model.view.records import PeerStates, RemotePrefix
from plait.operations.operation import Context

TIMEOUT_S = 5.0


async def knowledge_of_agent(context: Context, target: str) -> AgentKnowledge:
    """Return the agent's facts for a question about `target`; none if no agent answers here."""
    with suppress(CallFailed):
        seen = await context.call("peers", timeout_s=TIMEOUT_S)
        states = PeerStates(tuple(seen["up"]), bool(seen["leads_out"]))
        foreign_endpoints, learned = await _elsewhere_at(context, target)
        return AgentKnowledge(foreign_endpoints, {str(seen["host"]): states}, learned)
    return NOTHING


async def _elsewhere_at(
    context: Context, target: str
) -> tuple[tuple[ForeignEndpoint, ...], tuple[RemotePrefix, ...]]:
    """Return the owner of the address `target`, and the learned prefixes that contain it; else nothing."""
    with suppress(ValueError, CallFailed):
        found = await context.call("bgp_strangers", address=str(ip_address(target)))
        foreign_endpoints = (
            ForeignEndpoint(
                decode(Endpoint, each["endpoint"].encode()), decode(LiveHost, each["host"].encode())
            )
            for each in found["endpoints"]
        )
        return tuple(foreign_endpoints), convert(found["prefixes"], tuple[RemotePrefix, ...])
    return (), ()
