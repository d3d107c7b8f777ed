"""NetworkPolicies in the store. `make kubernetes` has real connections, and an independent judge."""

import random
from ipaddress import IPv4Address, ip_network
from itertools import permutations

import pytest
from tests.lab.kubernetes import judge
from tests.lab.kubernetes.objects import namespace, pod, pods_with, policy
from tests.support.tiers import sized
from tests.unit.kubernetes.world import allowed
from tests.unit.manifest.stores import revision

from plait.model.codec import encode
from plait.model.entities import Health
from plait.model.security.policy import Action, Direction
from plait.store import keys
from plait.store.api import Put

WEB, HTTP = {"app": "web"}, [("TCP", 8080)]


def selects(selector, labels):
    for each in selector.get("matchExpressions", ()):
        is_found = labels.get(each["key"]) in each["values"] if "values" in each else each["key"] in labels
        if is_found != (each["operator"] in ("In", "Exists")):
            return False
    return selector.get("matchLabels", {}).items() <= labels.items()


def meaning(pods, policies):
    """Return the connections that the documentation of NetworkPolicies allows."""

    def is_peer(peer, home, other):
        place = other["metadata"]["namespace"]
        is_there = (
            selects(peer["namespaceSelector"], {"ns": place})
            if "namespaceSelector" in peer
            else place == home
        )
        return (
            "ipBlock" not in peer
            and is_there
            and selects(peer.get("podSelector", {}), other["metadata"]["labels"])
        )

    def is_port(port, receiver, protocol, number):
        first = port.get("port", number)
        if first == "main":
            first = receiver["spec"]["containers"][0]["ports"][0]["containerPort"]
        return port["protocol"] == protocol and first <= number <= port.get("endPort", first)

    def admits(subject, direction, other, receiver, traffic):
        home, side = subject["metadata"]["namespace"], "from" if direction == "ingress" else "to"
        specs = [each["spec"] for each in policies if each["metadata"]["namespace"] == home]
        specs = [
            each
            for each in specs
            if direction in each and selects(each["podSelector"], subject["metadata"]["labels"])
        ]
        return not specs or any(
            (side not in rule or any(is_peer(each, home, other) for each in rule[side]))
            and ("ports" not in rule or any(is_port(each, receiver, *traffic) for each in rule["ports"]))
            for spec in specs
            for rule in spec[direction]
        )

    return {
        (*("{namespace}/{name}".format(**each["metadata"]) for each in (one, other)), *traffic)
        for one, other in permutations(pods, 2)
        for traffic in judge.TRAFFIC
        if admits(one, "egress", other, other, traffic) and admits(other, "ingress", one, other, traffic)
    }


@pytest.mark.parametrize("first", range(0, sized(200, quick=12), 4))
@pytest.mark.ci
async def test_random_policies_mean_what_kubernetes_says_and_no_pod_has_half_a_policy(world, first):
    cluster = judge.World(["x", "y", "z"])
    world.apply(*(namespace(each, ns=each) for each in cluster.places))
    for each in cluster.pods:
        await world.start(each)
    await world.sync()
    before, contents = [], {}

    async def check_groups():
        for port in await world.intent.ports.list():
            for group in port.groups:
                rules = await world.intent.rules.list(group)
                assert contents.setdefault(group, rules) == rules, "a group with members never changes"

    for seed in range(first, first + 4):
        for each in before:
            world.delete("NetworkPolicy", "{namespace}/{name}".format(**each["metadata"]))
        world.apply(*(before := cluster.policies(seed)))
        world.store.before_commit = check_groups if seed == first + 1 else None
        assert await world.sync() == {}
        assert allowed(await world.read(), judge.TRAFFIC) == meaning(cluster.pods, before), seed
        settled = await revision(world.intent)
        await world.sync()
        assert await revision(world.intent) == settled, "a new leader writes nothing"
    for each in before:
        world.delete("NetworkPolicy", "{namespace}/{name}".format(**each["metadata"]))
    await world.sync()
    assert {each.name for each in await world.intent.groups.list()} == {"k8s.shop", "k8s.x", "k8s.y", "k8s.z"}
    assert await world.intent.address_groups.list() == []


async def test_no_step_of_a_change_allows_more_than_the_old_or_the_new_state(world):
    await world.start(pod("shop/client", "h1", labels={"role": "old"}))
    await world.start(pod("shop/web", "h2", labels=WEB))
    # The client may send but is not admitted; afterwards it is admitted but may not send.
    world.apply(policy("shop/web", WEB, ingress=[{"from": [pods_with(role="new")]}]))
    world.apply(policy("shop/new", {"role": "new"}, egress=[]))
    await world.sync()
    steps = []

    async def check():
        steps.append({each[0] for each in allowed(await world.read(), HTTP)})

    world.store.before_commit = check
    for role in ("new", "old"):
        world.apply(pod("shop/client", "h1", labels={"role": role}))
        await world.sync()
    await check()
    assert len(steps) > 4
    assert all(each == {"shop/web"} for each in steps)


async def test_a_replaced_group_stays_until_the_host_has_moved_its_pod(world):
    await world.start(pod("shop/web", "h1"))
    world.apply(policy("shop/web", {}, ingress=[]))
    await world.sync()
    old, place = [await world.intent.groups.get(each) for each in ("k8s.shop.web", "k8s.shop")]
    confirming = Health(host="h1", barriers=((place.id, 2**60),))
    await world.store.commit((), [Put(keys.health("h1"), encode(confirming))])
    awaited = set()

    async def note():
        if old.id in {each.id for each in await world.intent.groups.list()}:
            awaited.update((await world.intent.groups.get(place.id)).awaited)

    world.store.before_commit = note
    world.apply(policy("shop/web", {}, ingress=[{}]))
    await world.sync()
    port = await world.intent.ports.get("web.shop")
    assert awaited == {(port.id, port.groups)}
    assert old.id not in {each.id for each in await world.intent.groups.list()}


async def test_a_pod_stays_disabled_until_the_watch_has_the_newest_policies(world):
    port = await world.start(pod("shop/web", "h1", labels=WEB))
    world.unseen = [policy("shop/closed", {}, ingress=[])]
    await world.sync()
    assert not (await world.intent.ports.get(port.id)).enabled
    world.apply(world.unseen.pop())
    await world.sync()
    assert (await world.intent.ports.get("web.shop")).enabled
    assert await world.groups_of("web.shop") == {"k8s.shop", "k8s.shop.closed", "k8s.node_h1"}
    admitted = {each.cidr.partition("/")[0] for each in await world.intent.rules.list("k8s.node_h1")}
    assert admitted == set((await world.intent.ports.get("host-h1")).ips)


async def test_the_port_of_a_replaced_pod_is_closed_and_passes_its_name_on(world):
    old = await world.start(pod("shop/db-0", "h1", labels=WEB))
    await world.start(pod("shop/client", "h2"))
    world.apply(policy("shop/client", {}, egress=[{"to": [pods_with(**WEB)]}]))
    await world.sync()
    world.delete("Pod", "shop/db-0")
    new = await world.start(pod("shop/db-0", "h2", labels=WEB))
    await world.sync()
    assert "plait-closed" in await world.groups_of(old.id)
    (addresses,) = await world.intent.address_groups.list()
    assert [
        each.partition("/")[0] for each in await world.intent.address_groups.entries(addresses.id)
    ] == list(new.ips)
    await world.intent.ports.delete(old.id)
    await world.sync()
    assert (await world.intent.ports.get("db-0.shop")).id == new.id


async def test_a_static_pod_is_known_by_the_uid_of_its_file(world):
    static = pod("shop/static-h1", "h1")
    static["metadata"]["annotations"] = {"kubernetes.io/config.mirror": "0af3"}
    assert (await world.start(static)).pod == "shop/static-h1/0af3"


async def test_an_operator_s_settings_stay_but_not_a_rule_in_a_policy_s_group(world):
    await world.start(pod("shop/web", "h1", labels=WEB))
    world.apply(policy("shop/closed", {}, egress=[]))
    await world.sync()
    await world.intent.groups.create("watched", isolated=True, ingress=Action.ALLOW)
    await world.intent.members.add("watched", ["web.shop"])
    await world.intent.ports.set("web.shop", enabled=False)
    for group in ("k8s.shop", "k8s.shop.closed"):
        await world.intent.rules.add(group, Direction.EGRESS, name="mine", cidr="192.0.2.0/24")
    await world.sync()
    assert await world.groups_of("web.shop") == {"k8s.shop", "k8s.shop.closed", "watched"}
    assert not (await world.intent.ports.get("web.shop")).enabled
    assert [len(await world.intent.rules.list(each)) for each in ("k8s.shop", "k8s.shop.closed")] == [1, 0]
    assert (await world.intent.groups.get("k8s.shop.closed")).restrict_dns


async def test_a_refused_policy_closes_its_pods_alone(world):
    for name, labels in (("web", WEB), ("a", {}), ("b", {})):
        await world.start(pod(f"shop/{name}", "h1", labels=labels))
    await world.sync()
    world.apply(policy("shop/odd", WEB, ingress=[{}, {"from": [{"ipBlock": {"cidr": "010.0.0.0/8"}}]}]))
    late = await world.start(pod("shop/late", "h1", labels=WEB))
    assert "its pods are closed, because '010.0.0.0/8'" in (await world.sync())["NetworkPolicy shop/odd"]
    assert {each[:2] for each in allowed(await world.read(), HTTP)} == {
        ("shop/a", "shop/b"),
        ("shop/b", "shop/a"),
    }
    assert not (await world.intent.ports.get(late.id)).enabled
    world.delete("NetworkPolicy", "shop/odd")
    assert await world.sync() == {}
    assert len(allowed(await world.read(), HTTP)) == 4 * 3


async def test_a_pod_is_closed_when_its_port_can_t_take_its_groups(world):
    await world.start(pod("shop/web", "h1"))
    await world.sync()
    for number in range(15):
        await world.intent.groups.create(f"own-{number}")
        await world.intent.members.add(f"own-{number}", ["web.shop"])
    world.apply(policy("shop/closed", {}, ingress=[]))
    assert (
        "it is closed, because port 'web.shop' would have 18 groups" in (await world.sync())["Pod shop/web"]
    )
    assert "plait-closed" in await world.groups_of("web.shop")


async def test_only_the_label_plait_group_selects_a_security_group(world):
    await world.start(pod("shop/web", "h1"))
    billing = {"namespaceSelector": {"matchLabels": {"plait/group": "billing"}}}
    world.apply(
        policy("shop/web", {}, ingress=[{"from": [billing]}, {"from": [billing | pods_with(app="x")]}])
    )
    assert "there is no security group 'billing'" in (await world.sync())["NetworkPolicy shop/web"]
    group = await world.intent.groups.create("billing")
    assert await world.sync() == {}
    rules = await world.intent.rules.list("k8s.shop.web")
    assert [(each.name, each.remote_group) for each in rules] == [
        ("ingress-1", group.id),
        ("ingress-2", None),
    ]


async def test_a_namespace_can_t_pose_as_a_security_group(world):
    await world.intent.groups.create("billing")
    world.apply(namespace("other", **{"plait/group": "billing"}))
    for name in ("shop/web", "other/client"):
        await world.start(pod(name, "h1"))
    billing = {"namespaceSelector": {"matchLabels": {"plait/group": "billing"}}}
    world.apply(policy("shop/web", {}, ingress=[{"from": [billing, pods_with(app="x")]}]))
    await world.sync()
    assert {each[0] for each in allowed(await world.read(), HTTP)} == {"shop/web"}


async def test_an_exception_of_another_ip_version_is_refused_and_not_ignored(world):
    await world.start(pod("shop/web", "h1"))
    block = {"cidr": "192.0.2.0/24", "except": ["::ffff:192.0.2.4/128"]}
    world.apply(policy("shop/web", {}, ingress=[{"from": [{"ipBlock": block}]}]))
    assert "both IP versions" in (await world.sync())["NetworkPolicy shop/web"]


@pytest.mark.parametrize("seed", range(sized(50, quick=5)))
async def test_a_block_has_exactly_the_addresses_outside_of_its_exceptions(world, seed):
    dice = random.Random(seed)
    holes = [f"192.0.2.{dice.randrange(256)}/{dice.randint(25, 32)}" for _ in range(dice.randrange(6))]
    await world.start(pod("shop/web", "h1"))
    world.apply(
        policy("shop/web", {}, egress=[{"to": [{"ipBlock": {"cidr": "192.0.2.9/24", "except": holes}}]}])
    )
    await world.sync()
    (addresses,) = await world.intent.address_groups.list()
    found = [
        each
        for prefix in await world.intent.address_groups.entries(addresses.id)
        for each in ip_network(prefix)
    ]
    left_out = {each for hole in holes for each in ip_network(hole, strict=False)}
    assert found == [
        each for number in range(256) if (each := IPv4Address(f"192.0.2.{number}")) not in left_out
    ]


async def test_the_longest_names_fit_and_stay_apart(world):
    place = "n" * 63
    world.apply(namespace(place), namespace("svc"))
    ports = [await world.start(pod(f"{place}/{'p.' * 120}{each}", "h1", labels={"n": each})) for each in "ab"]
    world.apply(
        *(
            policy(f"{place}/{'q' * 252}{each}", {"n": each}, ingress=[{"from": [pods_with(n=each)]}])
            for each in "ab"
        )
    )
    assert await world.sync() == {}
    one, other = [await world.groups_of(each.id) for each in ports]
    assert len(one - other) == len(other - one) == 1
    assert len(await world.intent.address_groups.list()) == 2
