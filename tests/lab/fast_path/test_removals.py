"""A removed rule cuts a running stream before `plait rule remove --wait` returns; see `make removals`."""

import os

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.fast_path.numbered import PORT, numbered
from tests.lab.policy.conftest import MakeGroup, MakeRule

from plait.cli.main import run
from plait.lab.lab import Lab
from plait.model.security.policy import Direction, Protocol

REMOVALS = int(os.environ.get("PLAIT_REMOVALS", "3"))
"""In each of the eight cases."""


@pytest.mark.parametrize("stateful", [True, False], ids=["stateful", "stateless"])
@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_no_packet_passes_that_is_sent_after_its_rule_was_removed(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    rule: MakeRule,
    family: int,
    client_host: str,
    stateful: bool,
) -> None:
    of, guarded = network(), group(stateful=stateful)
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, client_host)
    rule(guarded, Direction.INGRESS, protocol=Protocol.ICMP)

    def plait(command: str) -> None:
        # In this process, because the end of another one would give the hosts more time.
        assert run(["--store", lab.settings.store_url, *command.split()]) == 0

    forbidden = []
    with numbered(client, server, family) as stream:
        for _ in range(REMOVALS):
            plait(f"rule add {guarded.id} --name stream --protocol udp --port {PORT}")
            stream.wait_fast()
            plait(f"rule remove {guarded.id} stream --wait")
            forbidden.append(stream.following())
            # The switch reads in order. With this answer, no datagram is left for the next rule to let in.
            assert client.reaches(server.v4)
    assert [passed for numbers in forbidden if (passed := stream.passed(numbers))] == []
