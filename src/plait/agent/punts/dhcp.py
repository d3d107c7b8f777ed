"""DHCP and DHCPv6: an endpoint gets the addresses and options that intent gives to its port."""

import ipaddress

import structlog

from plait.agent.engine import Engine, ViewCache
from plait.agent.punts.dispatch import Punted
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.lens import Lens
from plait.protocols import dhcp, dhcpv6
from plait.protocols.assignment import Assignment, assignment_of
from plait.protocols.lease import Leases, leases_of
from plait.protocols.subnets import as_offered
from plait.wire.datagram import decode_datagram
from plait.wire.dhcp import decode_message
from plait.wire.dhcpv6 import decode_message as decode_message_v6

log = structlog.get_logger("plait.punts")


class Dhcp:
    """Answers both versions. A port's answer is cached until the view changes it."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._leases = ViewCache(engine, _leases)
        self._assignments = ViewCache(engine, _assignment)
        self._declined: set[tuple[int, bytes]] = set()

    def answer_v4(self, punted: Punted) -> bytes | None:
        leases = self._leases.of(punted.ofport)
        if leases is None:
            return None
        answered = dhcp.answer(leases, decode_message(decode_datagram(punted.frame).payload))
        if answered.declined is not None:
            self._log_decline(punted.ofport, answered.declined)
        return answered.frame

    def answer_v6(self, punted: Punted) -> bytes | None:
        assignment = self._assignments.of(punted.ofport)
        if assignment is None:
            return None
        datagram = decode_datagram(punted.frame)
        message = decode_message_v6(datagram.payload)
        answered = dhcpv6.answer(assignment, message, mac=datagram.source_mac, source=datagram.source)
        for address in answered.declined:
            self._log_decline(punted.ofport, address)
        return answered.frame

    def _log_decline(self, ofport: int, address: bytes) -> None:
        """Log it once: an endpoint may decline as often as it likes."""
        if (ofport, address) not in self._declined:
            self._declined.add((ofport, address))
            log.warning(
                "endpoint declines its address, because it found somebody else with it",
                port=self._engine.view.port_at(ofport),
                address=str(ipaddress.ip_address(address)),
            )


def _leases(lens: Lens, ofport: int) -> Leases | None:
    id = lens.port_at(ofport)
    port = None if id is None else lens.port(id)
    network = None if port is None else lens.network(port.network)
    if port is None or network is None:
        return None
    on = network.id
    subnets = as_offered(lens, network, for_guest=port.tenant is not None)
    served = [address for feature in FEATURE_VIEW for address in feature.on_link(lens, port)]
    routers, mtu_bytes = lens.interfaces_on(on), lens.mtu_bytes(network)
    return leases_of(port, network, subnets, routers, mtu_bytes, served=served)


def _assignment(lens: Lens, ofport: int) -> Assignment | None:
    id = lens.port_at(ofport)
    port = None if id is None else lens.port(id)
    network = None if port is None else lens.network(port.network)
    if port is None or network is None:
        return None
    return assignment_of(port, network, as_offered(lens, network))
