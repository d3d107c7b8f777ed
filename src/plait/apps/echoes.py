"""Pings that leave with an address that many share, although another endpoint's have the same number.

LEAVE           not translated: the number is taken        --> the agent gives it another --> conntrack, LEAVE
ENTER_BACKEND   the answer to such a one                   --> the agent gives it back --> ENTER_BACKEND

Small containers number their pings by process, and begin at 1 all of them.
"""

from collections.abc import Iterator, Mapping

from plait.flows.actions import to_agent
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import ALIASES_V4, ALIASES_V6
from plait.flows.flow import Flow, flow
from plait.flows.matches import ECHO_REQUESTS, ICMPV4, ICMPV6
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, ROUTER
from plait.model.entities import Network
from plait.model.routers import Router
from plait.wire.internet import ECHO_REPLY, ECHO_REPLY_V6
from plait.wire.openflow.oxm import Value, match

RENUMBERED = 1 << 17
"""In the mark of a ping's connection, whose lower half is the number that it had."""
_ANSWERS = {4: ICMPV4 | {"icmpv4_type": ECHO_REPLY}, 6: ICMPV6 | {"icmpv6_type": ECHO_REPLY_V6}}


def of_exit(external: Network, version: int) -> Iterator[Flow]:
    """For the host's address of a family on an external network."""
    aliases = prefix_match(str(ALIASES_V6 if version == 6 else ALIASES_V4), "src")
    yield from _renumbered(NETWORK.is_(external.vni), aliases, version, priority=50)


def of_router(external: Network, router: Router, version: int) -> Iterator[Flow]:
    """For a router's address of a family, at a gateway host."""
    here = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni)}
    yield from _renumbered(here, {}, version, priority=40)


def _renumbered(
    here: Mapping[str, Value], untranslated: Mapping[str, Value], version: int, *, priority: int
) -> Iterator[Flow]:
    taken = match(**{**here, **untranslated, **ECHO_REQUESTS[version]})
    yield flow(Table.LEAVE, priority, taken, to_agent(Punt.ECHO_TAKEN))
    answer = match(**{**here, **_ANSWERS[version]}, ct_mark=(RENUMBERED, RENUMBERED))
    yield flow(Table.ENTER_BACKEND, 150 + priority, answer, to_agent(Punt.ECHO_ANSWERED))
