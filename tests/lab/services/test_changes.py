"""Backends come, drain and go under load: no connection fails, and none that goes on is disturbed."""

import random
import signal
import socket

import pytest
from tests.lab.failures.restarting import outlived
from tests.lab.routing.conftest import VERSIONS
from tests.lab.services.conftest import STREAM_PORT, MakeService, Place, address
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask
from tests.support.traffic.storm import Storm

from plait.lab.answering import client_socket, connect
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.services import Service

both = pytest.mark.parametrize("version", VERSIONS)
MANY = 60
SEED, CHANGES = 19_700_101, 30


def stream(place: Place, service: Service, version: int, *, sink: int = 0, client: str = "near") -> TcpStream:
    """From a client by the service to its only backend."""
    source, end = getattr(place, client), place.backends[sink]
    behind = (end.v6 if version == 6 else end.v4), STREAM_PORT
    return TcpStream(
        source.namespace, end.namespace, address(service, version), port=STREAM_PORT, behind=behind
    ).start()


@both
def test_a_backend_is_added_drained_and_removed_without_a_failed_connection(
    place: Place, service: MakeService, version: int
) -> None:
    first, second, third = place.backends
    made = service(first)
    asked = address(made, version)
    streams = [stream(place, made, version), stream(place, made, version, client="far")]
    storms = [Storm(place.near, asked).start(), Storm(place.far, asked).start()]
    for storm in storms:
        assert set(storm.wait_answered(MANY)) == {first.name}

    place.add(made, second)
    place.add(made, third, weight=2)
    place.wait_dealt(made, first, second, third)
    for storm in storms:
        assert set(storm.wait_answered(MANY)[1:]) == {first.name, second.name, third.name}
    place.drain(made, first)
    place.wait_dealt(made, second, third)
    for storm in storms:
        assert set(storm.wait_answered(MANY)[1:]) == {second.name, third.name}
    # Connections of the drained backend go on; it may be removed only when they are over.
    assert all(each.wait_received(1 << 18) for each in streams)
    assert all(each.stop().whole for each in streams)
    place.remove(made, first)
    for storm in storms:
        assert set(storm.wait_answered(MANY)) == {second.name, third.name}
        storm.stop()
        assert storm.failed == []


@pytest.mark.slow
def test_no_connection_fails_whatever_is_done_to_backends(place: Place, service: MakeService) -> None:
    """A backend is drained before it is removed, and has no connection left then."""
    made, chance = service(), random.Random(SEED)
    clients = (place.near, place.far, place.backends[0])
    storms = [Storm(client, address(made, version)).start() for client in clients for version in VERSIONS]
    taking, idle = set(place.backends), set[Endpoint]()
    for _ in range(CHANGES):
        end = chance.choice(place.backends)
        if end in idle:
            place.remove(made, end)
            place.add(made, end, weight=chance.randint(1, 4))
            idle.remove(end)
            taking.add(end)
        elif end in taking and len(taking) > 1 and chance.random() < 0.5:
            place.drain(made, end)
            taking.remove(end)
            place.wait_dealt(made, *taking)
            for storm in storms:
                # The one under way may have been its last.
                assert end.name not in storm.wait_answered(2)[1:]
            idle.add(end)
        else:
            place.weigh(made, end, chance.randint(1, 4))
    for storm in storms:
        storm.stop()
    assert [error for storm in storms for error in storm.failed] == []


@pytest.mark.slow
@both
def test_a_backend_whose_endpoint_goes_gets_no_connection_once_hosts_know(
    place: Place, service: MakeService, version: int
) -> None:
    stays = place.backends[0]
    goes = place.backend(place.web, "h2")
    made = service(stays, goes)
    asked = address(made, version)
    going_on = [client for client in range(20) if connect(place.near, asked) == stays.name]
    assert going_on
    goes.delete()
    place.wait_dealt(made, stays)
    assert {connect(place.near, asked) for _ in range(MANY)} == {stays.name}
    assert {ask(place.far, asked) for _ in range(MANY)} == {stays.name}


@pytest.mark.slow
@both
def test_a_client_that_asks_on_from_one_port_is_led_away_from_a_backend_that_is_gone(
    place: Place, service: MakeService, version: int
) -> None:
    stays = place.backends[0]
    goes = place.backend(place.web, "h2")
    asked = address(service(stays, goes), version)
    clients = [client_socket(place.near, asked, socket.SOCK_DGRAM, 0.3) for _ in range(20)]
    for each in clients:
        each.connect((asked, 53))

    def answer(client: socket.socket) -> str:
        try:
            client.send(b"?")
            return client.recv(100).decode().split()[0]
        except OSError:
            return ""

    led = [each for each in clients if answer(each) == goes.name]
    assert led
    goes.delete()
    for each in led:
        wait_until(lambda each=each: answer(each) == stays.name, "the other backend answers", timeout_s=10)
    for each in clients:
        each.close()


@pytest.mark.slow
@both
def test_connections_to_a_removed_backend_end_at_once_and_others_stay(
    place: Place, service: MakeService, version: int
) -> None:
    stays, goes = place.backends[:2]
    made = service(goes)
    cut = stream(place, made, version, sink=1)
    assert cut.wait_received(1 << 15)
    place.add(made, stays)
    place.drain(made, goes)
    place.wait_dealt(made, stays)
    kept = stream(place, made, version)
    assert kept.wait_received(1 << 15)

    place.remove(made, goes)
    connected = "ss", "-Htn", "state", "established", f"dport = {STREAM_PORT}"
    wait_until(lambda: len(place.near.exec(*connected).splitlines()) == 1, "one of two clients was reset")
    assert kept.wait_received(1 << 17)
    assert kept.stop().whole
    assert not cut.stop().whole
    to = f"dst={address(made, version)},", f"reply=(src={goes.v6 if version == 6 else goes.v4},"

    def known(host: LabHost) -> bool:
        tracked = host.switch.appctl("dpctl/dump-conntrack").splitlines()
        return any(each.startswith("tcp") and all(part in each for part in to) for each in tracked)

    for host in place.lab.hosts.values():
        wait_until(lambda host=host: not known(host), f"{host.name} knows nothing of it")


@both
def test_an_agent_is_killed_and_comes_back_under_balanced_streams(
    place: Place, service: MakeService, version: int
) -> None:
    made = service(place.backends[1])
    lab, host = place.lab, place.lab.host("h1")
    streams = [stream(place, made, version, sink=1), stream(place, made, version, sink=1)]
    assert all(each.wait_received(1 << 18) for each in streams)
    for end in (place.backends[0], place.backends[2]):
        place.add(made, end)
    place.wait_dealt(made, *place.backends)
    before = host.switch.flows()
    watches = [FlowWatch.start(each) for each in lab.hosts.values()]
    pings = Pinger(place.near.namespace, list(made.ips), interval_s=0.001).start()
    storm = Storm(place.near, address(made, version)).start()
    assert pings.wait_answered(500)
    outlived(lab, host, signal.SIGKILL, pings, streams)
    storm.stop()
    assert storm.failed == []
    assert [watch.stop() for watch in watches] == [[], [], []]
    assert host.switch.flows() == before
