"""The contract of every reach plane. A plane takes part by a `Cluster` of its own in `PLANES`."""

from contextlib import aclosing
from hashlib import sha256

import pytest
from msgspec.structs import replace

from plait.reach.api import Announced, InSync, Interest, Left, Withdrawn
from plait.reach.records import apart

from .reach_clusters import JoinedCluster, endpoint, several_turns


async def test_listener_receives_an_announcement_and_its_withdrawal(cluster, listen) -> None:
    await cluster.begin("a")
    listener = listen(cluster.plane("b"), "n")
    await listener.until_in_sync("n")
    owner = cluster.plane("a")
    await owner.announce(endpoint("p", "a"))
    await listener.until_known(endpoint("p", "a"))
    await owner.withdraw(endpoint("p", "a"))
    await listener.until_known()
    # A fast plane may deliver both events before a slow one delivers the first.
    planes = len(cluster.parts) if isinstance(cluster, JoinedCluster) else 1
    life = [Announced(endpoint("p", "a")), Withdrawn("n", "p")]
    assert listener.received in [[InSync("n"), *life * times] for times in range(1, planes + 1)]


async def test_announcing_what_stands_tells_nothing(cluster, listen) -> None:
    await cluster.begin("a")
    owner = cluster.plane("a")
    listener = listen(cluster.plane("b"), "n")
    for _ in range(3):
        await owner.announce(endpoint("p", "a"))
    await owner.announce(endpoint("q", "a"))
    await listener.until_known(endpoint("p", "a"), endpoint("q", "a"))
    assert listener.received.count(Announced(endpoint("p", "a"))) == 1


async def test_other_hosts_receive_a_change_of_addresses(cluster, listen) -> None:
    await cluster.begin("a")
    owner = cluster.plane("a")
    listener = listen(cluster.plane("b"), "n")
    await owner.announce(endpoint("p", "a"))
    await owner.announce(endpoint("p", "a", ip="10.0.0.9"))
    await listener.until_known(endpoint("p", "a", ip="10.0.0.9"))


async def test_other_hosts_receive_two_hundred_names(cluster, listen) -> None:
    await cluster.begin("a")
    listener = listen(cluster.plane("b"), "n")
    sites = (f"www.{sha256(bytes([number])).hexdigest()[:12]}.example.com" for number in range(200))
    proxy = replace(endpoint("p", "a"), names=("proxy", *sorted(sites)))
    await cluster.plane("a").announce(proxy)
    await listener.until_known(proxy)


async def test_a_late_joiner_hears_everything_before_it_is_in_sync(cluster, listen) -> None:
    await cluster.begin("a")
    owner = cluster.plane("a")
    for port in ("p", "q"):
        await owner.announce(endpoint(port, "a"))
    listener = listen(cluster.plane("b"), "n")
    await listener.until_in_sync("n")
    assert set(listener.known) == {("n", "p"), ("n", "q")}
    assert listener.received[-1] == InSync("n")


async def test_a_move_is_one_event_and_the_old_owners_withdrawal_is_none(cluster, listen) -> None:
    for host in ("a", "b"):
        await cluster.begin(host)
    old, new = cluster.plane("b"), cluster.plane("a")
    listener = listen(cluster.plane("c"), "n")
    await old.announce(endpoint("p", "b", sequence=1))
    await listener.until_known(endpoint("p", "b", sequence=1))
    await new.announce(endpoint("p", "a", sequence=2))
    await listener.until_known(endpoint("p", "a", sequence=2))
    await old.withdraw(endpoint("p", "b", sequence=1))
    await new.announce(endpoint("end", "a"))
    await listener.until_known(endpoint("p", "a", sequence=2), endpoint("end", "a"))
    assert not any(isinstance(event, Withdrawn) for event in listener.received)


async def test_a_confined_hosts_record_displaces_no_other(cluster, listen) -> None:
    for host in ("a", "b"):
        await cluster.begin(host)
    owner, confined = cluster.plane("a"), cluster.plane("b")
    listener = listen(cluster.plane("c"), "n")
    listener.interest.confined = frozenset("b")
    rightful, forged = endpoint("p", "a"), replace(endpoint("q", "b", sequence=9), port="p")
    await owner.announce(rightful)
    await confined.announce(forged)
    await listener.until_known(rightful, replace(forged, port=apart("n", "p", "b")))
    await confined.withdraw(forged)
    await listener.until_known(rightful)


async def test_all_hosts_agree_on_the_owner_when_two_announce_a_port(cluster, listen) -> None:
    for host in ("a", "b"):
        await cluster.begin(host)
    owners = {host: cluster.plane(host) for host in ("a", "b")}
    early = listen(cluster.plane("c"), "n")
    for host in ("b", "a"):
        await owners[host].announce(endpoint("p", host, sequence=3))
    late = listen(cluster.plane("d"), "n")
    for listener in (early, late):
        await listener.until_known(endpoint("p", "b", sequence=3))


async def test_a_withdrawal_never_touches_another_hosts_record(cluster, listen) -> None:
    for host in ("a", "b"):
        await cluster.begin(host)
    await cluster.plane("a").announce(endpoint("p", "a"))
    with pytest.raises(ValueError, match="not on 'b'"):
        await cluster.plane("b").withdraw(endpoint("p", "a"))
    with pytest.raises(ValueError, match="not on 'b'"):
        await cluster.plane("b").announce(endpoint("p", "a"))
    await cluster.plane("b").withdraw(endpoint("p", "b"))
    listener = listen(cluster.plane("c"), "n")
    await listener.until_known(endpoint("p", "a"))


async def test_a_dead_hosts_endpoints_are_withdrawn_and_return_with_it(cluster, listen) -> None:
    for host in ("a", "b"):
        await cluster.begin(host)
    await cluster.plane("a").announce(endpoint("p", "a"))
    await cluster.plane("b").announce(endpoint("q", "b"))
    listener = listen(cluster.plane("c"), "n")
    await listener.until_known(endpoint("p", "a"), endpoint("q", "b"))
    await cluster.die("a")
    await listener.until_known(endpoint("q", "b"))
    await cluster.begin("a")
    await listener.until_known(endpoint("p", "a"), endpoint("q", "b"))


async def test_endpoints_of_a_host_that_was_never_alive_are_not_announced(cluster, listen) -> None:
    await cluster.die("ghost")
    await cluster.plane("ghost").announce(endpoint("p", "ghost"))
    listener = listen(cluster.plane("c"), "n")
    await listener.until_in_sync("n")
    assert listener.known == {}
    await cluster.begin("ghost")
    await listener.until_known(endpoint("p", "ghost"))


async def test_a_restarted_owner_goes_on_where_it_was(cluster, listen) -> None:
    await cluster.begin("a")
    listener = listen(cluster.plane("b"), "n")
    await cluster.plane("a").announce(endpoint("p", "a", sequence=1))
    await listener.until_known(endpoint("p", "a", sequence=1))
    restarted = cluster.plane("a")
    await restarted.announce(endpoint("p", "a", sequence=1))
    await restarted.announce(endpoint("end", "a"))
    await listener.until_known(endpoint("p", "a", sequence=1), endpoint("end", "a"))
    assert [type(event) for event in listener.received if not isinstance(event, InSync)] == [Announced] * 2
    await restarted.withdraw(endpoint("p", "a", sequence=1))
    await listener.until_known(endpoint("end", "a"))


async def test_a_followed_network_is_announced_and_one_no_longer_followed_only_reported_as_left(
    cluster, listen
) -> None:
    await cluster.begin("a")
    owner = cluster.plane("a")
    await owner.announce(endpoint("p", "a", network="n"))
    await owner.announce(endpoint("p", "a", network="m"))
    listener = listen(cluster.plane("b"), "n")
    await listener.until_in_sync("n")
    listener.interest.set(frozenset({"m"}))
    await listener.until_in_sync("m")
    assert listener.received.count(Left("n")) == 1
    received = len(listener.received)
    await owner.withdraw(endpoint("p", "a", network="n"))
    await owner.withdraw(endpoint("p", "a", network="m"))
    await listener.until(lambda seen: len(seen.received) > received)
    assert listener.received[received:] == [Withdrawn("m", "p")]


async def test_a_network_that_is_followed_again_is_announced_from_the_start(cluster, listen) -> None:
    await cluster.begin("a")
    await cluster.plane("a").announce(endpoint("p", "a"))
    listener = listen(cluster.plane("b"), "n")
    await listener.until_in_sync("n")
    listener.interest.set(frozenset({"other"}))
    await listener.until_in_sync("other")
    listener.received.clear()
    listener.interest.set(frozenset({"n"}))
    await listener.until_in_sync("n")
    assert listener.received == [Left("other"), Announced(endpoint("p", "a")), InSync("n")]


async def test_listener_gets_no_event_of_a_network_that_it_has_just_left(cluster) -> None:
    await cluster.begin("a")
    owner, interest = cluster.plane("a"), Interest()
    interest.set(frozenset({"n"}))
    async with aclosing(cluster.plane("b").events(interest)) as events:
        assert await anext(events) == InSync("n")
        await several_turns()
        interest.set(frozenset({"m"}))
        await several_turns()
        await owner.announce(endpoint("p", "a"))
        await several_turns()
        assert [await anext(events), await anext(events)] == [Left("n"), InSync("m")]


async def test_a_host_hears_and_pays_nothing_for_networks_that_it_has_no_part_in(cluster, listen) -> None:
    await cluster.begin("a")
    listener = listen(cluster.plane("b"), "mine")
    await listener.until_in_sync("mine")
    paid = cluster.cost("b")
    owner = cluster.plane("a")
    for number in range(100):
        await owner.announce(endpoint(f"p{number}", "a", network="foreign"))
        await owner.withdraw(endpoint(f"p{number}", "a", network="foreign"))
    assert cluster.cost("b") == paid
    await owner.announce(endpoint("p", "a", network="mine"))
    await listener.until_known(endpoint("p", "a", network="mine"))
    assert cluster.cost("b") == paid + 1


@pytest.mark.slow
async def test_early_and_late_joiners_receive_thousands_of_endpoints(cluster, listen) -> None:
    await cluster.begin("a")
    early = listen(cluster.plane("b"), "n")
    await early.until_in_sync("n")
    endpoints = [endpoint(f"p{number}", "a") for number in range(cluster.many)]
    await cluster.plane("a").announce(*endpoints)
    late = listen(cluster.plane("c"), "n")
    for listener in (early, late):
        await listener.until_known(*endpoints)
    await cluster.die("a")
    for listener in (early, late):
        await listener.until_known()
