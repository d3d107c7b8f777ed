"""The essentials for every user, as one short story; it also runs on the kernel's datapath."""

import signal
from collections.abc import Iterator
from functools import partial
from itertools import product

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.restarting import outlived
from tests.lab.outside.ways import Inside, external, wait_leads_out
from tests.lab.policy.probes import tcp
from tests.support.flowwatch import FlowWatch

from plait import __version__
from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, Answering, connect
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol
from plait.model.services import Service, ServicePort
from plait.net.processes import build
from plait.operations.cluster.hosts import host_row

SERVER_PORT, CLOSED_PORT = 81, 82


@pytest.fixture(scope="module")
def small() -> Iterator[Lab]:
    """Two hosts with uplinks."""
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents()
        yield lab


def test_hosts_join_filter_serve_and_lead_out_and_an_agent_that_is_killed_is_not_missed(small: Lab) -> None:
    inside = Inside(small, external(small))
    client, server = inside.endpoint("h1"), inside.endpoint("h2")
    for address in (server.v4, server.v6):
        wait_until(lambda address=address: client.reaches(address), f"{address} on the other host answers")
    wait_leads_out(client)

    async def protect(intent: Intent) -> None:
        group = await intent.groups.create("guarded", ingress=Action.DENY)
        for port in (SERVER_PORT, TCP_PORT):
            await intent.rules.add(group.id, Direction.INGRESS, protocol=Protocol.TCP, ports=(port, port))
        await intent.rules.add(group.id, Direction.INGRESS, protocol=Protocol.ICMP)
        await intent.ports.set(server.record.port or "", groups=(group.id,))

    small.frontend.run(protect)
    for family in (4, 6):
        wait_until(lambda family=family: not tcp(client, server, family, CLOSED_PORT), "the group is there")
        assert tcp(client, server, family, SERVER_PORT)

    async def serve(intent: Intent) -> Service:
        ports = (ServicePort(Protocol.TCP, 80, TCP_PORT),)
        made = await intent.services.create(ServiceSpec(name="shop", network=inside.network.id, ports=ports))
        await intent.backends.add(made.id, server.record.port or "")
        return made

    service = small.frontend.run(serve)
    with Answering(server):
        # Each host has the service in its own time, and a client needs it on its own host only.
        for end, address in product((client, server), service.ips):
            wait_until(partial(is_answered, end, address, server), f"{address} answers {end.name}")

    host = small.host("h2")
    watch = FlowWatch.start(host)
    pings = Pinger(client.namespace, [server.v4, server.v6], interval_s=0.001).start()
    stream = TcpStream(server.namespace, client.namespace, client.v6).start()
    outlived(small, host, signal.SIGKILL, pings, [stream])
    assert watch.stop() == []


def test_the_list_of_hosts_has_the_commit_of_each_agent(small: Lab) -> None:
    for name in small.hosts:
        row = host_row(small.frontend.run(lambda intent, name=name: intent.hosts.get(name)))
        assert (row["version"], row["commit"]) == (__version__, build.commit() or None)


def is_answered(client: Endpoint, address: str, by: Endpoint) -> bool:
    try:
        return connect(client, address, patience_s=1) == by.name
    except OSError:
        return False
