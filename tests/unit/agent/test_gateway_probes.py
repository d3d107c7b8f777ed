"""A host without an address outside probes the gateway, and reports the result to other hosts."""

from msgspec.structs import replace
from tests.unit.agent.punts.test_outside import Switch, answer, opened

from plait.agent.health.gateways import ROUNDS, GatewayProbes
from plait.model.entities import FixedAddress, LiveHost, Network
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router
from plait.model.view.records import Change
from plait.wire.resolution import decode_question, decode_sender

HERE = LiveHost(name="h1", vtep="192.0.2.1")
ADDRESSES = FixedAddress("e4", "203.0.113.9"), FixedAddress("e6", "2001:db8::9")
GATEWAY = RouterGateway("ext", hosts=("h1",), addresses=ADDRESSES, mac="02:00:00:00:0e:09")


class Host(Switch):
    connection: object = True

    def __init__(self, *cached: str) -> None:
        super().__init__()
        self.engine = opened(
            Change(Router, "r", Router(id="r", name="r", vni=5001, gateway=GATEWAY)),
            Change(LiveHost, "h1", replace(HERE, answering_uplinks=cached)),
        )
        self.probes = GatewayProbes(self.engine, self, on_change=self.publish)
        self.publish()

    def publish(self) -> None:
        self.answering = self.probes.describe(HERE).answering_uplinks

    async def after(self, rounds: int, *answered: int) -> tuple[tuple[str, ...], list[str]]:
        """Return the published uplinks and the problems, after rounds with answers in these IP versions."""
        for _ in range(rounds):
            await self.probes.send_round()
            for version in answered:
                self.probes.receive(answer(version))
            self.probes.end_round()
        return self.answering, [problem.code for problem in self.engine.faults.health().problems]


async def test_an_uplink_answers_from_the_first_answer_until_all_gateways_are_silent() -> None:
    host = Host()
    assert await host.after(1) == ((), [])
    assert list(map(decode_question, host.frames())) == ["203.0.113.1", "2001:db8::1"]
    assert decode_sender(host.frames()[0]).address == "0.0.0.0"
    assert await host.after(1, 4, 6) == (("office",), [])
    assert await host.after(ROUNDS, 4) == (("office",), ["gateway-silent"])
    assert await host.after(ROUNDS) == ((), ["gateway-silent"] * 2)


async def test_a_restart_of_the_agent_or_the_switch_keeps_the_result() -> None:
    host = Host("office")
    assert await host.after(ROUNDS - 1) == (("office",), [])
    host.connection = None
    assert await host.after(ROUNDS) == (("office",), [])


async def test_a_silent_gateway_is_reported_with_the_title_of_its_network() -> None:
    host = Host()
    network = replace(host.engine.view.get(Network, "ext"), title="Public")
    host.engine.change([Change(Network, "ext", network)])
    await host.after(ROUNDS + 1, 6)
    (problem,) = host.engine.faults.health().problems
    assert f'of network {network.name!r} "Public" does not answer' in problem.text
    assert problem.subject == f"{network.name}/203.0.113.1"
