"""First packets wait for their endpoints in real switches, and none is lost."""

import re
from functools import partial

import pytest
from tests.lab.ask.conftest import Asked, knows, lost
from tests.lab.routing.conftest import VERSIONS, address, wait_reaches
from tests.lab.services.conftest import PORTS
from tests.lab.services.conftest import address as address_of_service
from tests.lab.test_trace import plait
from tests.support.traffic import crafted
from tests.support.traffic.datagrams import ask
from tests.support.traffic.wire import Wire

from plait.flows.pipeline import Table
from plait.flows.punt import METERS_OF_FIRST_PACKETS
from plait.intent import Intent, PortSpec
from plait.intent.policy.barriers import wait_for_members
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import Answering
from plait.lab.endpoint import Endpoint
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import ReachMode
from plait.model.security.policy import Action, Direction
from plait.wire.announcement import origin_of


@pytest.mark.parametrize("version", VERSIONS)
def test_a_host_learns_the_endpoints_that_it_talks_to_and_no_others(asked: Asked, version: int) -> None:
    sender = asked.endpoint(asked.web, "h1")
    by_question, by_mac, stranger = (asked.endpoint(asked.web, "h2") for _ in range(3))
    routed = asked.endpoint(asked.db, "h3")
    sender.exec("ip", "neigh", "add", address(by_mac, version), "lladdr", by_mac.mac, "dev", "eth0")
    for end in (by_question, by_mac, routed):
        assert not knows(sender, end)
        assert lost(sender, address(end, version), count=20) == 0
        assert knows(sender, end)
    assert not knows(sender, stranger)


@pytest.mark.parametrize("version", VERSIONS)
def test_rules_judge_the_first_packet_by_the_groups_of_an_unknown_endpoint(
    asked: Asked, version: int
) -> None:
    server = asked.endpoint(asked.web, "h1")
    friend, foe, silenced = (asked.endpoint(each, "h2") for each in (asked.web, asked.db, asked.db))
    friends, foes, servers = (f"{name}-{server.name}" for name in ("friends", "foes", "servers"))

    async def work(intent: Intent) -> None:
        for group, ends in ((friends, [friend, foe]), (foes, [foe, silenced]), (servers, [server])):
            await asked.group(intent, group)
            await intent.members.add(group, [end.name for end in ends])
        await intent.groups.set(servers, ingress=Action.DENY)
        await intent.rules.add(servers, Direction.INGRESS, remote_group=friends)
        for direction in Direction:
            await intent.rules.add(servers, direction, remote_group=foes, action=Action.DENY, priority=1)
        ports = [await intent.ports.get(end.name) for end in (server, friend, foe, silenced)]
        groups = [servers, friends, foes]
        assert not await wait_for_members(
            intent.store, intent.project, groups=groups, ports=ports, timeout_s=20
        )

    asked.run(work)
    with Wire(server.namespace) as at_server, Wire(silenced.namespace) as at_silenced:
        foe.ping(address(server, version), count=1, wait_s=0)
        server.ping(address(silenced, version), count=1, wait_s=0)
        wait_until(lambda: knows(server, foe) and knows(server, silenced), "h1 has asked for both")
        assert not knows(server, friend)
        in_fragments = Pinger(friend.namespace, [address(server, version)], size_bytes=3000)
        assert in_fragments.run(count=1, wait_s=5).lost == 0
        assert lost(friend, address(silenced, version)) == 0
        for wire, denied in ((at_server, foe), (at_silenced, server)):
            seen = wire.until(partial(_is_from, friend, version))
            assert not any(_is_from(denied, version, frame) for frame in seen)


def test_a_hint_makes_the_receiver_s_host_read_the_sender_without_a_packet(asked: Asked) -> None:
    sender, receiver = asked.endpoint(asked.web, "h1"), asked.endpoint(asked.db, "h2")
    asked.filter(sender, egress=Action.DENY)
    asked.filter(receiver)

    async def wait_filtered(intent: Intent) -> None:
        ports = [await intent.ports.get(end.name) for end in (sender, receiver)]
        groups = [f"of-{port.name}" for port in ports]
        assert not await wait_for_members(
            intent.store, intent.project, groups=groups, ports=ports, timeout_s=20
        )

    asked.run(wait_filtered)
    sender.ping(receiver.v4, count=1, wait_s=0)
    wait_until(lambda: knows(receiver, sender), "h2 has read the sender")


def _is_from(sender: Endpoint, version: int, frame: bytes) -> bool:
    return origin_of(frame).address == address(sender, version)


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_the_first_datagram_to_a_service_reaches_its_only_living_backend(asked: Asked, version: int) -> None:
    client, backend = asked.endpoint(asked.web, "h1"), asked.endpoint(asked.db, "h2")
    spec = ServiceSpec(name=f"for-{client.name}", network=asked.web.id, ports=PORTS)
    service = asked.run(lambda intent: intent.services.create(spec))

    async def work(intent: Intent) -> None:
        for _ in range(9):
            await intent.backends.add(
                service.id, (await intent.ports.create(PortSpec(network=asked.db.id))).id
            )
        await intent.backends.add(service.id, backend.name)

    asked.run(work)
    wait_until(lambda: backend.v4 in client.host.switch.ofctl("dump-flows", "br-int"), "h1 has all backends")
    assert not knows(client, backend)
    with Answering(backend):
        assert ask(client, address_of_service(service, version)) == backend.name
    asked.run(lambda intent: intent.services.delete(service.id, cascade=True))


@pytest.mark.slow
def test_names_and_addresses_of_unknown_endpoints_are_resolved(asked: Asked) -> None:
    client = asked.endpoint(asked.web, "h1")
    one, two, three = (asked.endpoint(each, "h2") for each in (asked.web, asked.web, asked.db))
    for end in (one, two):
        asked.run(lambda intent, end=end: intent.ports.set(end.name, aliases=("pool",)))

    def dig(*words: str) -> list[str]:
        return sorted(client.exec("dig", "@10.1.0.1", "+short", "+tries=1", *words).split())

    assert dig(f"{one.name}.plait.internal", "AAAA") == [one.v6]
    assert not knows(client, two)
    wait_until(lambda: dig("pool") == sorted([one.v4, two.v4]), "both have announced their alias")
    assert dig("-x", three.v4) == [f"{three.name}.{asked.db.name}.plait.internal."]
    assert "NXDOMAIN" in client.exec("dig", "@10.1.0.1", "nobody.plait.internal")


@pytest.mark.slow
def test_an_endpoint_that_was_asked_for_is_followed_when_it_moves_and_trace_agrees(asked: Asked) -> None:
    sender, moving = asked.endpoint(asked.web, "h1"), asked.endpoint(asked.web, "h2")
    asked.filter(sender)
    code, answer = plait(asked.lab, "h1", "trace", sender.name, moving.name)
    assert (code, answer["switch_agrees"]) == (0, None)
    assert lost(sender, moving.v4) == 0
    code, answer = plait(asked.lab, "h1", "trace", sender.name, moving.name)
    assert (code, answer["switch_agrees"]) == (0, True)
    moving.move("h3")
    wait_reaches(sender, moving.v4, moving.v6)


@pytest.mark.slow
def test_a_flood_for_nobody_passes_a_meter_and_then_stays_in_the_switch(asked: Asked) -> None:
    sender, other = asked.endpoint(asked.web, "h1"), asked.endpoint(asked.web, "h2")
    host, nobody = sender.host, "02:00:00:00:00:99"
    frame = crafted.udp((sender.mac, sender.v4), (nobody, "10.1.0.99"), b"anybody?")

    def waited() -> int:
        counts = host.ask("asked")
        return int(counts["resumed"] + counts["dropped"])

    def is_spared() -> bool:
        wire.send(frame)
        return nobody in host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2.value}")

    with Wire(sender.namespace) as wire:
        wait_until(is_spared, "the switch knows that nobody has the MAC")
        wait_until(lambda: not host.ask("status")["pending"], "its cache has followed")
        before = waited()
        wire.send(*[frame] * 100)
        assert lost(sender, other.v4) == 0
    assert waited() - before < 10
    stats = host.switch.ofctl("meter-stats", "br-int")
    assert any(
        re.search(rf"meter:{each.id} .*packet_in_count:[1-9]", stats) for each in METERS_OF_FIRST_PACKETS
    )


@pytest.mark.slow
@pytest.mark.usefixtures("underlay")
def test_a_machine_behind_a_bridge_and_subscribers_are_found_without_claims(asked: Asked) -> None:
    sender, bridge = asked.endpoint(asked.web, "h1"), asked.endpoint(asked.web, "h2", security=False)
    mac = "06:00:00:00:00:77"
    asked.lab.journal.plugged(vni=asked.web.vni, mac=mac, at=bridge.host.address)
    bridge.exec("ip", "link", "add", "behind", "link", "eth0", "address", mac, "up", "type", "macvlan")
    bridge.exec("ip", "address", "add", "10.1.0.77/32", "dev", "behind")
    bridge.exec("ip", "route", "add", f"{sender.v4}/32", "dev", "behind")
    wait_reaches(bridge, sender.v4)
    third = asked.endpoint(asked.web, "h3")
    assert lost(third, "10.1.0.77") == 0
    subscriber = asked.endpoint(asked.web, "h2")
    asked.run(lambda intent: intent.ports.set(subscriber.name, multicast=("239.1.2.3",)))
    wait_until(lambda: knows(sender, subscriber), "h1 knows the subscriber")


@pytest.mark.slow
def test_a_network_changes_its_reach_both_ways_under_traffic(asked: Asked) -> None:
    asked.set_reach(asked.web, ReachMode.ALL)
    sender, peer, stranger = (asked.endpoint(asked.web, host) for host in ("h1", "h2", "h2"))
    wait_reaches(sender, peer.v4, peer.v6)
    pings = Pinger(sender.namespace, [peer.v4, peer.v6], interval_s=0.005).start()
    for mode in (ReachMode.ASK, ReachMode.ALL, ReachMode.ASK):
        asked.set_reach(asked.web, mode)
        wait_until(lambda mode=mode: knows(sender, stranger) == (mode is ReachMode.ALL), f"h1 follows {mode}")
        assert pings.wait_answered(20)
    assert pings.stop(wait_s=10).lost == 0
