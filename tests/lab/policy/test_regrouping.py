"""`plait apply` moves both ends of a connection into a new group, and deletes the old one, under traffic."""

from functools import partial

import pytest
from msgspec.structs import replace
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeAddressGroup, MakeGroup
from tests.unit.manifest.stores import apply, export

from plait.intent import Intent
from plait.intent.policy.barriers import wait_for_entries, wait_for_members
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.model.security.policy import Direction

pytestmark = pytest.mark.slow


def test_ports_that_move_into_a_new_group_together_lose_no_ping(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    client, server = endpoint(of, "h1"), endpoint(of, "h2")
    file = lab.frontend.run(export)

    def move(*groups: str) -> None:
        ports = {each.name: {"network": of.name, "groups": groups} for each in (client, server)}
        moved = file | {
            "groups": file.get("groups", {}) | {name: {} for name in groups},
            "ports": file.get("ports", {}) | ports,
        }
        assert lab.frontend.run(lambda intent: apply(intent, moved, prune=True))["unconfirmed"] == []

    try:
        move("first")
        move("second")  # Unfiltered ports have no old group to bridge the time; now the hosts are in step.
        pinger = Pinger(client.namespace, [server.v4], interval_s=0.005).start()
        try:
            for name in ("third", "fourth", "fifth"):
                move(name)
                assert pinger.wait_answered(40)
        finally:
            report = pinger.stop(wait_s=5)
        assert report.lost == 0
    finally:
        move()


def test_hosts_confirm_a_barrier_only_with_the_memberships_that_it_awaits(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint
) -> None:
    of, old, new = network(), group(), group()
    mover, _ = (endpoint(of, host, groups=(old.id,)) for host in ("h1", "h2"))

    async def work(intent: Intent) -> None:
        port = replace(await intent.ports.get(mover.name), groups=(old.id, new.id))
        late = partial(wait_for_members, intent.store, intent.project, groups=[old.id], ports=[port])
        assert await late(timeout_s=1) == {"h1", "h2"}
        await intent.ports.set(port.id, groups=port.groups)
        assert await late(timeout_s=20) == set()

    lab.frontend.run(work)


def test_only_hosts_that_use_an_address_group_confirm_its_entries(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, addresses: MakeAddressGroup
) -> None:
    of, entries, guarded = network(), addresses(), group()
    client, server = endpoint(of, "h1"), endpoint(of, "h2", groups=(guarded.id,))
    lab.frontend.run(lambda intent: intent.rules.add(guarded.id, Direction.INGRESS, address_group=entries.id))

    async def late(intent: Intent, host: str, timeout_s: float) -> set[str]:
        return await wait_for_entries(intent.store, intent.project, {entries.id: [host]}, timeout_s=timeout_s)

    for change in ("add", "remove") * 5:
        lab.frontend.run(
            lambda intent, change=change: getattr(intent.address_groups, change)(entries.id, [client.v4])
        )
        assert lab.frontend.run(partial(late, host="h2", timeout_s=20)) == set()
        assert (f"nw_src={client.v4} actions=conjunction" in "".join(server.host.switch.flows())) == (
            change == "add"
        )
    assert lab.frontend.run(partial(late, host="h1", timeout_s=0.5)) == {"h1"}
