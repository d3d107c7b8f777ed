"""Questions that come before their answers: when the agent asks them again, and when not."""

import pytest

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.agent.punts.repeated_requests import RepeatedRequests
from plait.flows.pipeline import Table
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port, Transport
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.records import Attachment, Change, Tunnels
from plait.wire.openflow.actions import resubmit
from plait.wire.resolution import Sender, encode_question

NETWORK = Network(id="n1", name="web", vni=5000)
ASKER = Sender("02:00:00:00:00:01", "10.0.0.1"), Sender("02:00:00:00:00:01", "fd00::1")
LATE = "10.0.0.9", "fd00::9"
both = pytest.mark.parametrize("version", [4, 6])


@pytest.fixture
async def engine() -> Engine:
    """One port of this host, whose flows the switch has."""
    addresses = tuple(FixedAddress("s", each.address) for each in ASKER)
    port = Port(id="p1", name="p1", network="n1", mac=ASKER[0].mac, addresses=addresses, host="h1")
    engine = Engine("h1")
    engine.change(
        [
            Change(LiveHost, "h1", LiveHost(name="h1", vtep="172.16.0.1")),
            Change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2")),
            Change(Tunnels, "", Tunnels(((Transport.VXLAN, 60001),))),
            Change(Network, "n1", NETWORK),
            Change(Port, "p1", port),
            Change(Attachment, "p1", Attachment("p1", 1)),
        ]
    )
    engine.open_gate()
    confirm(engine)
    return engine


def confirm(engine: Engine) -> None:
    while engine.switch.take(1000):
        engine.switch.committed()


def question(version: int) -> Punted:
    at = version == 6
    return Punted(1, NETWORK.vni, encode_question(ASKER[at], LATE[at]))


def again(asked: Punted) -> Onward:
    return Onward(asked.frame, resubmit(Table.CLASSIFY), asked.ofport)


def late() -> Change:
    endpoint = Endpoint(network="n1", port="p9", mac="02:00:00:00:00:09", host="h2", ips=LATE)
    return Change(Endpoint, "p9", endpoint)


@both
async def test_a_question_is_asked_again_once_the_switch_has_the_answer(engine: Engine, version: int) -> None:
    requests, asked = RepeatedRequests(engine), question(version)
    assert requests.answer(asked) is None
    assert requests.answerable() == []
    engine.change([late()])
    engine.switch.take(1000)
    assert requests.answerable() == [], "the answer is on its way"
    engine.switch.committed()
    assert requests.answerable() == [again(asked)]
    assert requests.answerable() == []


@both
async def test_a_question_that_crossed_its_answer_is_asked_at_once(engine: Engine, version: int) -> None:
    engine.change([late()])
    confirm(engine)
    assert RepeatedRequests(engine).answer(question(version)) == again(question(version))


async def test_question_for_a_service_waits_for_its_first_backend(engine: Engine) -> None:
    requests, asked = RepeatedRequests(engine), question(4)
    requests.answer(asked)
    ports = (ServicePort(Protocol.TCP, 80, 8080),)
    addresses = (FixedAddress("s", LATE[0]),)
    shop = Service(
        id="shop", name="shop", network="n1", mac="02:00:00:00:00:99", addresses=addresses, ports=ports
    )
    engine.change([Change(Service, "shop", shop)])
    confirm(engine)
    assert requests.answerable() == []
    backend = Backend(service="shop", port="p1", network="n1", ips=(ASKER[0].address,), slots=(0,))
    engine.change([Change(Backend, backend.id, backend)])
    confirm(engine)
    assert requests.answerable() == [again(asked)]
