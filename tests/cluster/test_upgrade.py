"""Real agents while their cluster gets the roles: an earlier one, out of git's history, beside this one."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import misled

from plait.cluster import options
from plait.cluster.files import Files
from plait.cluster.pki import renewal
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError, require
from plait.lab.host import AS_INSTALLED
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.relay import relay
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.lab

BEFORE_ROLES = "6ca11d40"


@pytest.fixture
def earlier(tmp_path: Path) -> Path:
    """The source of the last version whose agents need the right to all hosts' records."""
    return unpack(BEFORE_ROLES, tmp_path)


@pytest.fixture
async def hosts(cluster) -> AsyncIterator[Lab]:
    """Two hosts that reach the cluster's etcd at their own loopback."""
    try:
        require()
    except LabError as error:
        pytest.skip(str(error))
    at = "127.0.0.1", int(cluster.server.endpoint.rpartition(":")[2])
    with Lab.up(lab_name(), hosts=2) as lab:
        doors = [
            netns.inside(each.namespace, lambda: socket.create_server(at)) for each in lab.hosts.values()
        ]
        relays = [asyncio.create_task(relay(door, *at)) for door in doors]
        yield lab
    for each in relays:
        each.cancel()
    await asyncio.wait(relays)


def start_agent(lab: Lab, files: Files) -> None:
    chosen = options.read(files)
    # The earlier agent would refuse the lab's values of these options.
    lab.host(chosen["host"]).start_agent(store=chosen["store"], self_checks=None, **AS_INSTALLED)
    lab.wait_ready(chosen["host"], timeout_s=90)


@contextmanager
def no_loss(one: Endpoint, two: Endpoint) -> Iterator[None]:
    """Not for times when links change: the userspace datapath drops some packets then."""
    pings = Pinger(one.namespace, [two.v4], interval_s=0.01).start()
    yield
    assert pings.wait_answered(20)
    assert pings.stop(wait_s=5).lost == 0


def endpoints_come_move_and_go(lab: Lab) -> None:
    def settle() -> None:
        wait_until(lambda: not misled(lab), "both switches lead to all endpoints, and to no others")

    ends = [lab.endpoint(f"from-{host}", network="blue", host=host) for host in lab.hosts]
    settle()
    for end, host in zip(ends, reversed(lab.hosts), strict=True):
        end.move(host)
    settle()
    for end in ends:
        end.delete()
    settle()


async def test_no_packet_is_lost_while_hosts_are_limited_one_by_one(
    cluster, earlier, hosts, restarted, monkeypatch
):
    old, new = await cluster.member("h1"), await cluster.member("h2")
    await cluster.make_earlier()
    monkeypatch.setattr(hosts.storage, "open", lambda: cluster.store_of(new))
    with monkeypatch.context() as patched:
        patched.setenv("PYTHONPATH", str(earlier))
        await asyncio.to_thread(start_agent, hosts, old)
    await asyncio.to_thread(start_agent, hosts, new)
    await asyncio.to_thread(hosts.network, "blue", "10.0.0.0/24")
    one, two = [
        await asyncio.to_thread(hosts.endpoint, f"on-{h}", network="blue", host=h) for h in hosts.hosts
    ]
    await asyncio.to_thread(wait_until, lambda: one.reaches(two.v4), "the endpoints reach each other")

    with no_loss(one, two):
        await cluster.start()
        await renewal.renew(new, time.time())
        await cluster.until_roles("h2", "member", "host:h2")
    await asyncio.to_thread(endpoints_come_move_and_go, hosts)

    hosts.host("h1").kill_agent()
    await asyncio.to_thread(start_agent, hosts, old)
    with no_loss(one, two):
        await renewal.renew(old, time.time())
        await cluster.until_roles("h1", "member", "host:h1")
    await asyncio.to_thread(endpoints_come_move_and_go, hosts)

    # Its record is still the one that the earlier agent wrote.
    one.remove()
    await asyncio.to_thread(wait_until, lambda: not misled(hosts), "the endpoint is withdrawn")
    assert not any("denies" in host.agent_log.read_text() for host in hosts.hosts.values())
