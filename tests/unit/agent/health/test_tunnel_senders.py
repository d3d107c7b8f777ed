"""The agent finds the addresses of other hosts' tunnels, and begins to check them without loss."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from tests.unit.agent.scene import running, until

from plait.agent.engine import Engine
from plait.agent.health import tunnel_senders
from plait.agent.health.tunnel_senders import TunnelSenderCheck
from plait.agent.punts.dispatch import Punted
from plait.agent.switch.underlay import Vtep
from plait.flows.punt import UNDERLAY, Punt
from plait.model.entities import SAFE_DEFAULTS, LiveHost, Network, Transport
from plait.model.view.records import Change, Tunnels, TunnelSenders
from plait.wire.tunnel_probe import MAC, MIN_BYTES, decode_probe, encode_probe

OWN, FAR, NAT, STRANGER = "192.0.2.1", "192.0.2.2", "198.51.100.2", "203.0.113.66"
H2 = LiveHost(name="h2", vtep=FAR, abilities=(SAFE_DEFAULTS,))


class Host:
    """h1, with a switch behind which h2 answers from `source`: by its switch, or else only by its agent."""

    def __init__(self) -> None:
        self.engine, self.connection = Engine("h1"), object()
        self.source: str | None = FAR
        self.returns_echoes = True
        self.sent = 0
        self.records: list[TunnelSenders] = []
        self.engine.change(
            [
                Change(LiveHost, "h1", LiveHost(name="h1", vtep=OWN, abilities=(SAFE_DEFAULTS,))),
                Change(LiveHost, "h2", H2),
                Change(Network, "n", Network(id="n", name="n", vni=5)),
                Change(Tunnels, "", Tunnels(((Transport.VXLAN, 101),))),
            ]
        )
        self.engine.on_dirty(lambda _: self.records.append(self.senders), "tunnel senders")

    @asynccontextmanager
    async def started(
        self, *, is_new: bool, vtep: object = Vtep(OWN), declared: tuple[str, ...] | None = ()
    ) -> AsyncIterator[None]:
        check = TunnelSenderCheck(self.engine, self, vtep, is_new=is_new, declared=declared)
        self.punts = check.punts()
        self.engine.open_gate()
        async with running(self.engine.run(), check.run()):
            yield

    async def put_out(self, frame: bytes, actions: bytes) -> None:
        self.sent += 1
        probe = decode_probe(MAC.to_bytes(6, "big") + frame[6:])
        guessed = replace(probe, number=probe.number + 1)
        answers = [(STRANGER, guessed)]
        if self.source is not None and (self.returns_echoes or not probe.is_answer):
            answers.append((self.source, probe))
        for source, answer in answers:
            frame = encode_probe(replace(answer, is_answer=True), MIN_BYTES)
            self.punts[Punt.TUNNEL_PROBE](Punted(101, UNDERLAY, frame, vtep=source))

    def drop(self, source: str) -> None:
        self.punts[Punt.UNKNOWN_VTEP](Punted(101, UNDERLAY, b"", vtep=source))

    @property
    def senders(self) -> TunnelSenders:
        return self.engine.view.get(TunnelSenders, "")

    @property
    def problems(self) -> list[str]:
        return [problem.text for problem in self.engine.faults.health().problems]


@pytest.fixture
async def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    for name in ("ANSWER_S", "AGAIN_S"):
        monkeypatch.setattr(tunnel_senders, name, 0.001)
    return Host()


@pytest.mark.parametrize("returns_echoes", [True, False])
async def test_an_upgraded_host_knows_a_translated_address_before_it_checks(host, returns_echoes) -> None:
    host.source, host.returns_echoes = NAT, returns_echoes
    async with host.started(is_new=False):
        await until(lambda: host.senders.is_checked)
        states = [(record.is_checked, record.translated_of(H2)) for record in host.records]
        assert states == [(False, []), (False, [NAT]), (True, [NAT])]
        assert f"tunnels of h2 arrive from {NAT} instead of {FAR}" in host.problems[0]
        host.source = FAR
        await until(lambda: host.senders == TunnelSenders(4))
        assert host.problems == []


async def test_a_silent_host_does_not_delay_the_check_for_ever_and_keeps_its_address(host) -> None:
    host.source = None
    async with host.started(is_new=False):
        await until(lambda: host.senders == TunnelSenders(4))
        host.source = NAT
        host.drop(NAT)
        await until(lambda: host.senders.translated_of(H2) == [NAT])
        host.source, sent = None, host.sent
        await until(lambda: host.sent > sent + 2 * tunnel_senders.ATTEMPTS)
        assert host.senders.translated_of(H2) == [NAT]


async def test_a_new_host_checks_at_once_and_a_stranger_s_packets_open_nothing(host) -> None:
    async with host.started(is_new=True):
        assert host.senders == TunnelSenders(4)
        for rounds in (1, 2):
            host.drop(STRANGER)
            await until(lambda rounds=rounds: host.sent == rounds)
    assert (host.records, host.problems) == ([TunnelSenders(4)], [])


@pytest.mark.parametrize("h2", [replace(H2, abilities=()), replace(H2, other_vtep="100.64.0.2")])
async def test_a_translated_address_is_no_problem_during_an_upgrade_or_a_move_into_the_mesh(host, h2) -> None:
    host.source = NAT
    host.engine.change([Change(LiveHost, "h2", h2)])
    async with host.started(is_new=False):
        await until(lambda: host.senders.is_checked)
        assert (host.senders.translated_of(h2), host.problems) == ([NAT], [])
        host.engine.change([Change(LiveHost, "h2", H2)])
        assert len(host.problems) == 1


async def test_a_host_that_encrypts_all_tunnels_has_no_check(host) -> None:
    host.engine.change([Change(TunnelSenders, "", TunnelSenders(4))])
    async with host.started(
        is_new=False, vtep=SimpleNamespace(accepts_plain=False, next_hops={"100.64.0.1": ""})
    ):
        assert host.senders is None


async def test_an_upgraded_host_of_the_plane_evpn_accepts_all_senders_until_its_operator_chooses(
    host,
) -> None:
    rack = LiveHost(name=f"vtep-{NAT}", vtep=NAT)
    host.engine.change([Change(LiveHost, rack.name, rack), Change(LiveHost, "h2", replace(H2, abilities=()))])
    async with host.started(is_new=False, declared=None):
        assert host.problems == []
        host.engine.change([Change(LiveHost, "h2", H2)])
        await asyncio.sleep(0.02)
        assert not host.senders.is_checked
        (problem,) = host.problems
        assert "accepts tunnels from any address" in problem
    chosen = Host()
    chosen.engine.change([Change(TunnelSenders, "", host.senders)])
    async with chosen.started(is_new=False, declared=(STRANGER,)):
        await until(lambda: chosen.senders == TunnelSenders(4, declared=(STRANGER,)))
        assert chosen.problems == []


async def test_a_new_host_of_the_plane_evpn_needs_no_choice_and_forgets_a_former_one(host) -> None:
    async with host.started(is_new=True, declared=None):
        assert (host.senders, host.problems) == (TunnelSenders(4), [])
    restarted = Host()
    restarted.engine.change([Change(TunnelSenders, "", TunnelSenders(4, declared=(STRANGER,)))])
    async with restarted.started(is_new=False, declared=None):
        assert (restarted.senders, restarted.problems) == (TunnelSenders(4), [])
