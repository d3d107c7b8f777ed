"""Backends by address, backends with ports of their own, and replacing all backends of a service."""

import pytest
from msgspec.structs import replace

from plait.intent import Intent, PortSpec, audit
from plait.intent.errors import Full, IntentError, NotFound, Taken
from plait.intent.services.backend_spec import MAX_USES, BackendSpec
from plait.intent.services.service_spec import ServiceSpec, parse_health, parse_port
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.services import MAX_SLOTS, Backend, BackendCheck, Check
from plait.store import keys
from plait.store.memory import MemoryStore


class Counting(MemoryStore):
    """Counts commits that write, and runs `before` once ahead of the next."""

    commits = 0
    before = None

    async def commit(self, compares, writes):
        if writes and (before := self.before) is not None:
            self.before = None
            await before()
        self.commits += bool(writes)
        return await super().commit(compares, writes)


@pytest.fixture
async def world():
    """Service web in n (both families) with the ports a, b and c, and port d in a network that is apart."""
    intent = Intent(Counting())
    await intent.networks.create("n", subnets=["10.0.0.0/24", "fd00::/64"])
    await intent.networks.create("m", subnets=["10.1.0.0/24"])
    for name, network in zip("abcd", "nnnm", strict=True):
        await intent.ports.create(PortSpec(network=network, name=name))
    ports = parse_port("80:8080"), parse_port("53/udp")
    await intent.services.create(ServiceSpec(name="web", network="n", ports=ports))
    yield intent
    assert await audit(intent.store) == []


async def backends(intent: Intent) -> dict[str, Backend]:
    return {each.name: each.backend for each in (await intent.services.state("web")).backends}


def machines(first: int, count: int) -> list[BackendSpec]:
    return [BackendSpec(addresses=(f"172.16.{n // 256}.{n % 256}",)) for n in range(first, first + count)]


async def test_an_address_is_added_changed_and_removed_like_a_port(world) -> None:
    added = await world.backends.add("web", "2001:DB8:0::7,192.0.2.7", weight=2)
    assert (added.port, added.ips, added.slots) == (None, ("192.0.2.7", "2001:db8::7"), (0, 1))
    with pytest.raises(Taken, match=r"192\.0\.2\.7,2001:db8::7 is a backend of service 'web' already"):
        await world.backends.add("web", added.key)
    await world.backends.set("web", added.key, weight=1)
    await world.backends.drain("web", added.key)
    (state,) = (await world.services.state("web")).backends
    assert state.is_alive
    assert BackendSpec.of(state.backend) == BackendSpec(addresses=added.ips, is_draining=True)
    assert await audit(world.store) == []
    await world.backends.remove("web", added.key)
    with pytest.raises(NotFound, match="is not a backend of service 'web'"):
        await world.backends.remove("web", added.key)
    await world.backends.add("web", "192.0.2.7")
    service = await world.services.delete("web")
    assert not (await world.store.snapshot(keys.service.folder(service.id))).items


async def test_only_records_that_an_older_agent_would_misread_have_schema_5(world) -> None:
    plain = await world.backends.add("web", "a"), await world.services.get("web")
    assert all(encode(each).startswith(b'{"schema":1,') for each in plain)
    new = (
        await world.backends.add("web", "192.0.2.7"),
        await world.backends.set("web", "a", ports=()),
        await world.services.set("web", is_local=True),
    )
    assert all(encode(each).startswith(b'{"schema":5,') for each in new)


async def test_a_port_that_is_named_like_an_address_comes_first(world) -> None:
    port = await world.ports.create(PortSpec(network="n", name="192.0.2.7"))
    assert (await world.backends.add("web", "192.0.2.7")).port == port.id
    assert (await world.backends.remove("web", "192.0.2.7")).port == port.id


@pytest.mark.parametrize(
    ("address", "text"),
    [
        *(
            (each, "no packet is routed to backend")
            for each in ("127.0.0.1", "169.254.0.9", "fe80::1", "224.0.0.1", "::", "::ffff:192.0.2.7")
        ),
        ("192.0.2.7,192.0.2.8", "one of each IP version"),
        ("10.0.0.5", "is service 'web' itself"),
    ],
)
async def test_an_address_that_no_machine_can_have_is_refused(world, address, text) -> None:
    with pytest.raises(Invalid, match=text):
        await world.backends.add("web", address)


async def test_named_backends_share_an_address_and_have_their_own_checks(world) -> None:
    check = BackendCheck(Check.HTTP, port=9000, statuses=(200,))
    one, other = (BackendSpec(addresses=("192.0.2.7",), name=each) for each in ("one", "other"))
    assert await world.backends.replace("web", [one, other]) == []
    assert await world.backends.replace("web", [replace(one, health=check), other]) == []
    state = await world.services.state("web")
    assert {each.name: each.backend.checked_port(state.service) for each in state.backends} == {
        "192.0.2.7@one": 9000,
        "192.0.2.7@other": None,
    }
    assert (await world.backends.remove("web", "192.0.2.7@one")).health == check
    ((_, error),) = await world.backends.replace("web", [BackendSpec(port="a", health=check)])
    assert "use its address" in str(error)


async def test_a_backend_has_its_own_ports_and_is_checked_at_its_own_target(world) -> None:
    service = await world.services.set("web", health=parse_health("tcp"))
    own = await world.backends.add("web", "a", weight=2, ports=(parse_port("80:9000"),))
    assert own.served(service) == (parse_port("80:9000"),)
    assert service.checked_among(own.served(service)) == 9000
    assert (await world.backends.set("web", "a", weight=1)).ports == own.ports
    assert (await world.backends.set("web", "a", ports=None)).served(service) == service.ports
    with pytest.raises(Invalid, match="has no port 81/tcp: choose among 80/tcp, 53/udp"):
        await world.backends.set("web", "a", ports=(parse_port("81"),))


async def test_replacing_keeps_slots_and_writes_nothing_if_nothing_differs(world) -> None:
    first = [BackendSpec(port="a"), BackendSpec(port="b", weight=2), BackendSpec(addresses=("192.0.2.7",))]
    assert await world.backends.replace("web", first) == []
    own = (parse_port("80:9000"),)
    second = [BackendSpec(port="c"), replace(first[1], weight=1, is_draining=True, ports=own), first[2]]
    assert await world.backends.replace("web", iter(second)) == []
    found = await backends(world)
    assert {name: each.slots for name, each in found.items()} == {"b": (1,), "192.0.2.7": (3,), "c": (4,)}
    assert (found["b"].is_draining, found["b"].ports) == (True, own)
    commits = world.store.commits
    for same in (second * 2, map(BackendSpec.of, found.values())):
        assert await world.backends.replace("web", same) == []
    assert world.store.commits == commits


async def test_a_refused_backend_holds_up_neither_the_others_nor_the_removals(world) -> None:
    await world.backends.replace("web", [BackendSpec(port="a"), BackendSpec(port="b")])
    await world.ports.create(PortSpec(network="n", name="busy"))
    for number in range(MAX_USES):
        await world.services.create(ServiceSpec(name=f"s{number}", network="n", ports=(parse_port("80"),)))
        await world.backends.add(f"s{number}", "busy")
    refused = {
        BackendSpec(port="gone"): NotFound,
        BackendSpec(port="d"): IntentError,
        BackendSpec(port="busy"): Full,
        BackendSpec(port="b", weight=99, is_draining=True): Invalid,
        BackendSpec(port="c", weight=2): Invalid,
        BackendSpec(port="a", addresses=("192.0.2.7",)): Invalid,
        BackendSpec(addresses=("127.0.0.1",)): Invalid,
        BackendSpec(addresses=("nonsense",)): Invalid,
        BackendSpec(): Invalid,
    }
    refusals = await world.backends.replace("web", [BackendSpec(port="c"), *refused])
    assert ({spec: type(error) for spec, error in refusals}, len(refusals)) == (refused, len(refused))
    assert {name: each.is_draining for name, each in (await backends(world)).items()} == {
        "b": True,
        "c": False,
    }


async def test_a_port_that_is_deleted_meanwhile_is_refused(world) -> None:
    world.store.before = lambda: world.ports.delete("a")
    ((spec, error),) = await world.backends.replace("web", [BackendSpec(port="a"), BackendSpec(port="b")])
    assert (spec.port, type(error), list(await backends(world))) == ("a", NotFound, ["b"])


async def test_replacing_adds_all_before_it_removes_one(world) -> None:
    await world.backends.replace("web", machines(0, 10))
    sizes = []

    async def note() -> None:
        sizes.append(len(await backends(world)))
        world.store.before = note

    world.store.before = note
    await world.backends.replace("web", machines(10, 130))
    world.store.before = None
    assert (sizes, len(await backends(world))) == ([10, 130], 130)


@pytest.mark.slow
async def test_a_thousand_backends_take_few_commits_and_the_slots_of_removed_ones(world) -> None:
    commits = world.store.commits
    assert await world.backends.replace("web", machines(0, 1000)) == []
    assert world.store.commits - commits == 9
    wanted = machines(1000, MAX_SLOTS + 1)
    ((spec, error),) = await world.backends.replace("web", wanted)
    assert (spec, type(error)) == (wanted[-1], Full)
    assert set(map(BackendSpec.of, (await backends(world)).values())) == set(wanted[:-1])
