"""Waits between attempts grow, and begin anew after a success, or after a connection that lasted."""

import asyncio
import logging

import pytest

from plait.runtime.retry import EAGER_RETRY_S, Reconnect, Retry


def test_only_the_first_of_several_failures_is_a_warning() -> None:
    retry = Retry()
    levels = []
    for _ in range(3):
        levels.append(retry.level)
        retry.next_delay_s()
    retry.succeeded()
    assert [*levels, retry.level] == [logging.WARNING, logging.DEBUG, logging.DEBUG, logging.WARNING]


def test_attempts_slow_down_up_to_a_bound_and_start_again_after_success() -> None:
    retry = Retry(lambda low, high: high)
    delays = [retry.next_delay_s() for _ in range(20)]
    assert delays[:3] == [0.1, 0.2, 0.4]
    assert delays[-1] == 1.0
    retry.succeeded()
    assert retry.next_delay_s() == 0.1


def test_a_reason_is_new_once_and_again_after_a_success() -> None:
    retry = Retry()
    assert [retry.is_new(reason) for reason in "aab"] == [True, False, True]
    retry.succeeded()
    assert retry.is_new("b")


async def test_the_loop_pauses_before_each_attempt_but_the_first() -> None:
    events: list[str] = []

    def uniform(low: float, high: float) -> float:
        events.append("pause")
        return 0

    async for _ in Retry(uniform):
        events.append("attempt")
        if len(events) > 3:
            break
    assert events == ["attempt", "pause", "attempt", "pause", "attempt"]


async def test_a_pause_ends_when_its_event_is_set() -> None:
    wake = asyncio.Event()
    pausing = asyncio.create_task(Retry(first_s=3600, last_s=3600, wake=wake).pause())
    await asyncio.sleep(0)
    assert not pausing.done()
    wake.set()
    async with asyncio.timeout(30):
        await pausing


class Peer:
    """Connections at given times."""

    def __init__(self, **options: float) -> None:
        self._now = 0.0
        self._reconnect = Reconnect(**options, clock=lambda: self._now)

    def connected(self, now: float) -> None:
        self._now = now
        self._reconnect.connected()

    def failed(self, now: float) -> float:
        self._now = now
        return self._reconnect.next_delay_s()


def test_waits_double_up_to_the_longest() -> None:
    peer = Peer(first_s=1, last_s=8)
    assert [peer.failed(now) for now in range(0, 600, 100)] == [1, 2, 4, 8, 8, 8]


@pytest.mark.parametrize(("lost_at", "wait_s"), [(100, 1), (10.5, 8)])
def test_only_a_connection_that_lasted_shortens_the_wait(lost_at: float, wait_s: float) -> None:
    peer = Peer(first_s=1, last_s=8)
    for _ in range(3):
        peer.failed(0)
    peer.connected(10)
    assert peer.failed(lost_at) == wait_s


def test_a_switch_that_restarts_is_dialled_often_and_one_that_stays_away_seldom() -> None:
    switch = Peer(eager_s=60)
    assert max(switch.failed(now) for now in range(60)) == EAGER_RETRY_S
    assert switch.failed(60) == 2


def test_a_switch_that_hangs_up_at_once_is_dialled_seldom() -> None:
    switch = Peer(eager_s=60)
    for _ in range(10):
        switch.connected(0)
        wait_s = switch.failed(0)
    assert wait_s == 2


@pytest.mark.parametrize(("first_s", "last_s"), [(0, 1), (-1, 1), (2, 1)])
def test_waits_that_make_no_sense_are_refused(first_s: float, last_s: float) -> None:
    with pytest.raises(ValueError, match="waits from"):
        Retry(first_s=first_s, last_s=last_s)
