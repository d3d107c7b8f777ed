"""Every kind of client connects to every kind of external target. The world is `cloud_scene`'s."""

from collections.abc import Iterator
from itertools import count, product

import pytest
from tests.trace.scenes.cloud_scene import (
    BALANCED,
    BALANCED_BY_HOST,
    FORWARDED,
    MACHINES,
    NODES,
    OPEN,
    OUTSIDE,
    PORT,
    PUBLISHED,
    SHARED,
    Cloud,
    Conversation,
    Lost,
    Machine,
    address,
    floating_ips,
    host_address,
    of_kind,
    router,
)

from plait.diagnose.why import Question, why
from plait.model.routing.external import V6Egress
from plait.model.security.policy import Protocol
from plait.store.api import Put
from plait.store.open import open_store

VARIANTS = {
    "SNAT": (),
    "members with floating IPs": tuple(each for member in of_kind("member") for each in floating_ips(member)),
    "routed": tuple(router(name, snat=False, v6=V6Egress.ROUTED) for name in ("web", "other")),
}


def targets(version: int) -> Iterator[tuple[str, int, Machine]]:
    """Yield each external address and port, with the machine behind it."""
    for machine in (OUTSIDE, *of_kind("provider")):
        yield machine.address(version), PORT, machine
    for machine in of_kind("floating", "foreign"):
        yield machine.floating(version), PORT, machine
    for member in of_kind("member"):
        number = int(member.host[1])
        for base in (FORWARDED, BALANCED):
            yield address("wan", SHARED, version), base + number, member
        for host, base in product(NODES, (PUBLISHED, BALANCED_BY_HOST)):
            yield host_address(host, version), base + number, member


def pairs(version: int) -> Iterator[tuple[Machine, str, int, Machine]]:
    for client, (target, port, server) in product((OUTSIDE, *MACHINES.values()), targets(version)):
        if target != client.address(version):
            yield client, target, port, server


def has_no_way_back(variant: str, client: Machine, target: str) -> bool:
    """Whether a client is routed to a host's address that leads behind its own router, whose server answers
    directly. Gateway hosts translate such a client only for floating IPs, because they know no others."""
    version = 6 if ":" in target else 4
    is_routed = variant == "routed" and client in of_kind("plain", "member")
    is_by_gateway_host = version == 4 or client.host not in NODES
    return is_routed and is_by_gateway_host and target in (host_address(host, version) for host in NODES)


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("groups", [pytest.param((), marks=pytest.mark.slow), (OPEN.id,)], ids=len)
@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.ci
def test_every_client_reaches_every_target(variant: str, groups: tuple[str, ...], version: int) -> None:
    cloud, ports, wrong = Cloud(*VARIANTS[variant], groups=groups), count(33000), []
    for client, target, port, server in pairs(version):
        try:
            result = Conversation(cloud, client, target, port, source_port=next(ports)).server.name
        except Lost as error:
            result = str(error)
        if (result == server.name) == has_no_way_back(variant, client, target):
            wrong.append(f"{client.name} > {server.name} at {target} port {port}: {result}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.slow
async def test_why_knows_each_pair_and_the_source_that_the_server_sees(variant: str, version: int) -> None:
    cloud, ports, wrong = Cloud(*VARIANTS[variant]), count(33000), []
    store = open_store("memory:")
    for key, value in cloud.stored().items():
        await store.commit([], [Put(key, value)])
    for client, target, port, _ in pairs(version):
        if client is OUTSIDE:
            continue
        try:
            seen_as = Conversation(cloud, client, target, port, source_port=next(ports)).seen_as
        except Lost:
            seen_as = None
        verdict = await why(
            store, "default", client.name, target, Question(protocol=Protocol.TCP, number=port)
        )
        leaving = verdict.there and verdict.there.leaving
        source = leaving.source if leaving else client.address(version)
        if (source if verdict.passes else None) != seen_as:
            wrong.append(f"{client.name} > {target} port {port}: {seen_as}; why: {verdict.reason or source}")
    assert not wrong, "\n".join(wrong)
