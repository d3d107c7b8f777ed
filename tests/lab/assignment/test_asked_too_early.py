"""An endpoint that asks for an address too early gets the answer once a port has it, without asking again."""

import re
import threading

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.support.traffic.datagrams import ask
from tests.support.traffic.wire import Wire

from plait.flows.punt import METERS_OF_ASKERS
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import UDP_PORT, Answering
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.wire.errors import MalformedMessage
from plait.wire.resolution import Sender, decode_answer, encode_question

LATE = "10.0.0.77", "fd00:10::77"
SCANNED = 5000


def question(asker: Endpoint, address: str) -> bytes:
    return encode_question(Sender(asker.mac, asker.v6 if ":" in address else asker.v4), address)


def wait_answers(wire: Wire, *addresses: str) -> dict[str, str | None]:
    """The MACs that answers say, once all of these addresses have one."""
    answers: dict[str, str | None] = {}

    def is_last(frame: bytes) -> bool:
        try:
            answer = decode_answer(frame)
        except MalformedMessage:
            return False
        answers[answer.address] = answer.mac
        return answers.keys() >= set(addresses)

    wire.until(is_last)
    return answers


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_one_question_is_enough_where_the_endpoint_comes_later(
    network: MakeNetwork, endpoint: MakeEndpoint, host: str
) -> None:
    of = network()
    asker = endpoint(of, "h1")
    with Wire(asker.namespace) as wire:
        wire.send(*(question(asker, address) for address in LATE))
        late = endpoint(of, host, addresses=LATE)
        assert wait_answers(wire, *LATE) == dict.fromkeys(LATE, late.mac)


@pytest.mark.slow
@pytest.mark.parametrize("address", LATE)
def test_the_first_packet_reaches_a_service_that_comes_later(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, address: str
) -> None:
    of = network()
    client, backend = endpoint(of, "h1"), endpoint(of, "h2")
    # Its kernel does not ask again before the test is over, and nobody repeats a datagram.
    netns.configure(client.namespace, {f"ipv{v}/neigh/eth0/retrans_time_ms": 60_000 for v in (4, 6)})
    replies: list[str] = []
    asking = threading.Thread(target=lambda: replies.append(ask(client, address)))
    ports = (ServicePort(Protocol.UDP, 53, UDP_PORT),)
    spec = ServiceSpec(name="late", network=of.id, addresses=(address,), ports=ports)
    with Answering(backend):
        asking.start()
        wait_until(lambda: address in client.exec("ip", "neigh"), "the client asks who has the address")
        service = lab.frontend.run(lambda intent: intent.services.create(spec))
        lab.frontend.run(lambda intent: intent.backends.add(service.id, backend.record.port or ""))
        asking.join()
    assert replies == [backend.name]


@pytest.mark.slow
def test_scanner_does_not_keep_others_from_late_answers(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    scanner, asker = endpoint(of, "h1"), endpoint(of, "h1")
    scan = [question(scanner, f"10.1.{n >> 8}.{n & 255}") for n in range(SCANNED)]
    before = handed_over(lab.host("h1"))
    with Wire(scanner.namespace) as scanning, Wire(asker.namespace) as wire:
        for half, address in enumerate(LATE):
            scanning.send(*scan[half::2])
            wire.send(question(asker, address))
        late = endpoint(of, "h2", addresses=LATE)
        assert wait_answers(wire, *LATE) == dict.fromkeys(LATE, late.mac)
    assert 0 < handed_over(lab.host("h1")) - before < SCANNED / 10


def handed_over(host: LabHost) -> int:
    """Questions that came to the agent so far: what came to their meters without what these dropped."""
    stats = host.switch.ofctl("meter-stats", "br-int")
    of_meter = r"meter:(\d+) .*?packet_in_count:(\d+) .*?bands:\s*0: packet_count:(\d+)"
    counts = re.findall(of_meter, stats, re.DOTALL)
    ours = {meter.id for meter in METERS_OF_ASKERS}
    return sum(int(came) - int(dropped) for id, came, dropped in counts if int(id) in ours)
