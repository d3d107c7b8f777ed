"""Pings that have one number, go to one address outside, and leave with one that many endpoints share.

The connection tracker translates addresses of pings, never their numbers, so the second one can't leave
(`apps/nat_exceptions.py`). It leaves with another number, which the agent gives it. Which one it had is kept
with the connection, as its mark, so nothing is to be remembered here.

Others are for a router or a service, and larger than one packet (`apps/router_rules.py`).
"""

from collections.abc import Iterable
from hashlib import blake2b
from ipaddress import ip_address
from itertools import count
from random import randrange

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.apps.nat_exceptions import RENUMBERED
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.model.entities import Network
from plait.model.external import Exit
from plait.model.routers import Router
from plait.model.view.records import Number
from plait.model.view.view import SHARED_ZONE
from plait.wire.fragment import in_fragments
from plait.wire.icmp_echo import identifier, reply, with_identifier
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.actions import ct, nat, resubmit, set_field

_ADDRESSES = {True: slice(22, 54), False: slice(26, 34)}
"""Sender and receiver in a frame, by whether it is of IPv6."""


class Echoes:
    """Renumbers pings whose identifier is taken, and restores it in their replies."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # Not from the same one on after a restart: fragments may still be waiting.
        self._datagrams = count(randrange(1 << 16))

    def renumber(self, punted: Punted) -> Onward | None:
        """Return a ping whose identifier is taken, with another one. Raises MalformedMessage."""
        is_v6 = int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6
        zone, addresses = self._way_out(punted)
        address = next((each for each in addresses if (":" in each) == is_v6), None)
        if zone is None or address is None:
            return None
        own = identifier(punted.frame)
        # The same for all of a ping's packets. If that one is taken as well, the packet comes here again.
        of = punted.frame[_ADDRESSES[is_v6]] + own.to_bytes(2, "big")
        other = int.from_bytes(blake2b(of, digest_size=2).digest(), "big")
        translated = ct(
            set_field("ct_mark", RENUMBERED | own),
            nat("src", first=ip_address(address).packed),
            commit=True,
            zone=zone.number,
            table=Table.LEAVE,
        )
        way = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
        return Onward(with_identifier(punted.frame, other), way + translated)

    def number_back(self, punted: Punted) -> Onward:
        """An answer, with the number that was asked with. Raises MalformedMessage."""
        frame = with_identifier(punted.frame, punted.ct_mark & 0xFFFF)
        way = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
        return Onward(frame, way + resubmit(Table.ENTER_BACKEND))

    def answer_large(self, punted: Punted) -> tuple[bytes, ...]:
        """Return the answer to a ping, in as many fragments as it takes. Raises MalformedMessage."""
        view = self._engine.view
        port = punted.sender(view)
        network = None if port is None else view.get(Network, port.network)
        mtu_bytes = None if network is None else view.mtu_bytes(network)
        if mtu_bytes is None:
            return ()
        return in_fragments(reply(punted.frame), mtu_bytes, next(self._datagrams) & 0xFFFF)

    def _way_out(self, punted: Punted) -> tuple[Number | None, Iterable[str]]:
        """The zone of those that share an address, and what they share, of both families."""
        view = self._engine.view
        router = next((each for each in view.all(Router) if each.vni == punted.router), None)
        if router is not None and router.gateway is not None and router.gateway.hosts:
            own = (each.address for each in router.gateway.addresses)
            return view.get(Number, f"{SHARED_ZONE}/router/{router.id}"), own
        network = next((each for each in view.all(Network) if each.vni == punted.vni), None)
        exit = None if network is None else view.get(Exit, f"{network.id}/{view.host}")
        if network is None or exit is None:
            return None, ()
        return view.get(Number, f"{SHARED_ZONE}/exit/{network.id}"), (each.address for each in exit.addresses)
