"""Every client of a service reaches one of its backends, wherever both are."""

from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address

import pytest
from tests.lab.policy.probes import PROTO_SCTP, address_of, new_tag, sctp_opening
from tests.lab.routing.conftest import VERSIONS
from tests.lab.services.conftest import PORTS, MakeService, Place, address
from tests.support.traffic import crafted
from tests.support.traffic.datagrams import ask
from tests.support.traffic.wire import Wire

from plait.lab.answering import connect
from plait.lab.endpoint import Endpoint
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, ServicePort

both = pytest.mark.parametrize("version", VERSIONS)
SCTP_PORT = 3868
TRIES = 40
"""By chance alone, not one of three backends would go without one in a million runs."""


@both
def test_clients_of_all_hosts_and_networks_are_answered_by_all_backends(
    place: Place, service: MakeService, version: int
) -> None:
    asked = address(service(), version)
    names = {end.name for end in place.backends}
    for client in (place.near, place.other, place.far):
        assert {connect(client, asked) for _ in range(TRIES)} == names
        assert {ask(client, asked) for _ in range(TRIES)} == names
        assert client.ping(asked, count=2, interval_s=0.02).lost == 0


@pytest.mark.slow
@both
def test_a_backend_that_asks_its_own_service_is_answered_by_itself_too(
    place: Place, service: MakeService, version: int
) -> None:
    asked = address(service(), version)
    for client in (place.backends[0], place.backends[2]):
        assert {connect(client, asked) for _ in range(TRIES)} == {end.name for end in place.backends}
        assert {ask(client, asked) for _ in range(TRIES)} == {end.name for end in place.backends}


@pytest.mark.slow
@both
def test_with_affinity_a_client_is_answered_by_one_of_them(
    place: Place, service: MakeService, version: int
) -> None:
    asked = address(service(affinity=Affinity.CLIENT), version)
    for client in (place.near, place.far):
        assert len({connect(client, asked) for _ in range(10)} | {ask(client, asked) for _ in range(10)}) == 1


@pytest.mark.slow
@both
def test_an_association_is_led_to_a_backend_and_answered_by_the_service(
    place: Place, service: MakeService, version: int
) -> None:
    """By what opens one: no kernel needs to know SCTP."""
    client, end = place.near, place.backends[1]
    made = service(end, ports=(*PORTS, ServicePort(Protocol.SCTP, SCTP_PORT, SCTP_PORT)))
    own, behind = (client.mac, address_of(client, version)), (end.mac, address_of(end, version))
    asked = made.mac, address(made, version)
    with Wire(client.namespace) as near, Wire(end.namespace) as far:
        tag = new_tag()
        init = sctp_opening(40000, SCTP_PORT, tag)
        ack = sctp_opening(SCTP_PORT, 40000, new_tag(), answered=tag)
        near.send(crafted.packet(own, asked, PROTO_SCTP, init))
        far.until(lambda seen: init in seen)
        far.send(crafted.packet(behind, own, PROTO_SCTP, ack))
        back = near.until(lambda seen: ack in seen)[-1]
    addresses = [ip_address(each).packed for each in (asked[1], own[1])]
    assert b"".join(addresses) in back


@pytest.mark.slow
@both
@pytest.mark.parametrize("who", ["near", "far"])
def test_datagrams_in_fragments_are_answered_in_fragments(
    place: Place, service: MakeService, version: int, who: str
) -> None:
    client: Endpoint = getattr(place, who)
    # With the second port the first fragment alone says to which port of the backends all go.
    for ports in (PORTS, (*PORTS, ServicePort(Protocol.UDP, 54, 9))):
        asked = address(service(*place.backends, ports=ports), version)
        for _ in range(3):
            # From the first one on, and with what follows on a connection that began otherwise.
            assert ask(client, asked, bytes(4000)) in {end.name for end in place.backends}
            assert ask(client, asked, b"?", bytes(4000)) in {end.name for end in place.backends}


@pytest.mark.slow
@both
def test_a_client_is_refused_at_once_where_nobody_serves(
    place: Place, service: MakeService, version: int
) -> None:
    made = service(place.backends[1])
    asked = address(made, version)
    for client in (place.near, place.far):
        with pytest.raises(ConnectionRefusedError):
            connect(client, asked, port=81)
        with pytest.raises(ConnectionRefusedError):
            ask(client, asked, port=54)
    place.drain(made, place.backends[1])
    place.wait_dealt(made)
    for client in (place.near, place.far):
        with pytest.raises(ConnectionRefusedError):
            connect(client, asked)
        with pytest.raises(ConnectionRefusedError):
            ask(client, asked)


@pytest.mark.slow
@both
def test_service_refuses_connections_that_its_backends_refuse(
    place: Place, service: MakeService, version: int
) -> None:
    closed = ServicePort(Protocol.TCP, 80, 9), ServicePort(Protocol.UDP, 53, 9)
    asked = address(service(*place.backends, ports=closed), version)
    clients = place.near, place.far, place.backends[0]
    # All at once, because each is refused at its second try, after a second.
    with ThreadPoolExecutor(15) as pool:
        tries = [pool.submit(connect, client, asked) for client in clients for _ in range(5)]
    assert {type(each.exception()) for each in tries} == {ConnectionRefusedError}
    for client in clients:
        # An endpoint's kernel tells of few datagrams in a second.
        wait_until(lambda client=client: refused(client, asked), f"{client.name} is refused")


def refused(client: Endpoint, asked: str) -> bool:
    try:
        ask(client, asked, patience_s=0.3)
    except ConnectionRefusedError:
        return True
    except TimeoutError:
        return False
    raise AssertionError("somebody answers")


@pytest.mark.slow
@both
def test_large_pings_are_answered_by_the_service(place: Place, service: MakeService, version: int) -> None:
    asked = address(service(), version)
    for client in (place.near, place.far, place.backends[0]):
        client.exec("ping", "-c", "2", "-i", "0.1", "-W", "2", "-s", "4000", asked)
