"""The switch remembers a client's backend, and the agent leaves that memory alone."""

import signal

import pytest
from tests.lab.services.conftest import address
from tests.support.traffic.datagrams import ask

from plait.flows.pipeline import Table
from plait.lab.answering import connect
from plait.lab.waiting import wait_until
from plait.model.services import Affinity, Orchestration

pytestmark = pytest.mark.slow


def chosen(place, made):
    clients = [
        (each, address(made, version)) for each in (place.near, place.other, place.far) for version in (4, 6)
    ]
    names = [connect(*each) for each in clients]
    assert [ask(*each) for each in clients] == names
    return names


def remembered(lab):
    tables = (
        each.switch.ofctl("dump-flows", "br-int", f"table={Table.AFFINITY.value}")
        for each in lab.hosts.values()
    )
    return "".join(tables).count("idle_timeout")


def test_clients_keep_their_backend_until_it_takes_no_connections(lab, place, service):
    first, *others = place.backends
    made = service(first, affinity=Affinity.CLIENT)
    assert set(chosen(place, made)) == {first.name}
    for each in others:
        place.add(made, each, weight=16)
    place.wait_dealt(made, *place.backends)
    lab.host("h1").kill_agent(signal.SIGTERM)
    lab.host("h1").start_agent()
    lab.wait_ready("h1")
    assert set(chosen(place, made)) == {first.name}
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")

    for each in place.backends[:2]:
        place.remove(made, each)
    place.wait_dealt(made, others[1])
    assert set(chosen(place, made)) == {others[1].name}
    place.add(made, first, weight=16)
    place.wait_dealt(made, first, others[1])
    assert set(chosen(place, made)) == {others[1].name}
    place.remove(made, others[1])
    place.wait_dealt(made, first)
    assert set(chosen(place, made)) == {first.name}


def test_the_switch_forgets_clients_with_their_setting_and_after_the_timeout(lab, place, service):
    made = service(affinity=Affinity.CLIENT)
    assert len(chosen(place, made)) == remembered(lab)
    lab.frontend.run(lambda intent: intent.services.set(made.id, orchestration=Orchestration(affinity_s=2)))
    wait_until(lambda: not remembered(lab), "the clients of the old setting are forgotten")
    wait_until(lambda: chosen(place, made) and remembered(lab), "clients are remembered again")
    wait_until(lambda: not remembered(lab), "the timeout has passed", timeout_s=30)
