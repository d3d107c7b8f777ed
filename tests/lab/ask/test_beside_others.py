"""Other functions of Plait in networks whose endpoints are asked for."""

from contextlib import ExitStack
from itertools import permutations

import pytest
from tests.lab.ask.conftest import knows, lost
from tests.lab.chains.conftest import Place
from tests.lab.pool.conftest import DRIVEN, at_rest, mixed, undisturbed
from tests.support.traffic.datagrams import ask

from plait.lab.answering import UDP_PORT
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import ReachMode

pytestmark = pytest.mark.slow


def test_a_first_datagram_passes_a_chain_on_a_host_that_knows_neither_end(lab: Lab) -> None:
    with ExitStack() as stack:
        place = Place(lab, stack)
        client, bridge = place.clients[0], place.appliance("h2").bridge()
        place.chain(place.function(bridge.ports))
        place.wait_served()
        for network in (place.web, place.db, *place.sides):
            place.run(lambda intent, id=network.id: intent.networks.set(id, reach=ReachMode.ASK))
        pairs = (
            (bridge.ingress, place.server),
            (bridge.ingress, client),
            (client, place.server),
            (place.server, client),
        )
        wait_until(lambda: not any(knows(*pair) for pair in pairs), "all hosts ask")
        bridge.seen()
        for source, address in zip(client.addresses, place.server.addresses, strict=True):
            assert ask(client, address, port=UDP_PORT) == place.server.name
            assert bridge.seen() >= {(source, address), (address, source)}


def test_hosts_without_an_agent_ask_and_the_next_controller_changes_no_flow() -> None:
    with mixed(lease_ttl_s=3) as lab:
        lab.frontend.run(lambda intent: intent.networks.set("blue", reach=ReachMode.ASK))
        one, two, three = (lab.find_endpoint(f"on-{host}") for host in lab.hosts)
        pairs = list(permutations((one, two, three), 2))
        wait_until(lambda: not any(knows(*pair) for pair in pairs), "all hosts ask")
        assert one.exec("dig", "@10.0.0.1", "+short", "+tries=1", two.name).split() == [two.v4]
        assert lost(one, two.v4) == lost(one, three.v6) == 0
        at_rest(lab)
        with undisturbed(lab):
            lab.pool.kill(lab.pool.records().claims["h1"])
            lab.pool.wait_settled(*DRIVEN)
            at_rest(lab)
        assert not knows(two, three)
