"""Commits of new ports are full, and never too large."""

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest
from tests.support.tiers import sized
from tests.unit.intent.test_costs import Metered

from plait.features.metadata.model import Metadata
from plait.intent import Intent, PortSpec
from plait.model.entities import AddressPair, DhcpOption
from plait.store.api import MAX_COMMIT_OPS, Committed, Compare, Conflict, Write
from plait.store.memory import MemoryStore


class Sized(MemoryStore):
    """Records the numbers of compares and writes of each commit."""

    def __init__(self) -> None:
        super().__init__()
        self.sizes: list[tuple[int, int]] = []

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        self.sizes.append((len(compares), len(writes)))
        return await super().commit(compares, writes)


async def commits_of(specs: Sequence[PortSpec]) -> list[tuple[int, int]]:
    intent = Intent(store := Sized())
    for number in range(4):
        await intent.networks.create(f"n{number}", subnets=["10.0.0.0/16", "fd00::/64"])
        await intent.hosts.create(f"h{number}")
        await intent.groups.create(f"g{number}")
        await intent.ports.create(PortSpec(network="n0", name=f"parent{number}", host="h0"))
    store.sizes.clear()
    await intent.ports.create_many(specs)
    return store.sizes


async def test_a_commit_takes_23_ports_with_name_host_and_address() -> None:
    specs = [PortSpec(network="n0", name=f"p{n}", host="h0", addresses=(f"10.0.1.{n}",)) for n in range(46)]
    assert await commits_of(specs) == [(23 * 5 + 2, 23 * 5)] * 2


async def test_no_cursor_is_read_for_ports_that_name_their_addresses() -> None:
    intent = Intent(store := Metered())
    await intent.networks.create("n", subnets=["10.0.0.0/16"])
    await intent.ports.create(PortSpec(network="n"))
    before = store.keys_read
    await intent.ports.create(PortSpec(network="n", addresses=("10.0.1.1",)))
    assert store.keys_read == before


def features(n: int) -> list[dict[str, Any]]:
    """Return the settings that cost operations, for port number `n`; later ones override earlier ones."""
    return [
        {"network": f"n{n % 4}"},
        {"name": f"p{n}"},
        {"name": f"P{n}"},
        {"title": "A title"},
        {"host": f"h{n % 4}"},
        {"host": "h0", "device": f"d{n}"},
        {"host": None, "device": None, "parent": f"parent{n % 4}", "vlan": n + 1},
        {"addresses": ()},
        {"addresses": (f"10.0.1.{n}",)},
        {"subnets": ("10.0.0.0/16",) * 3},
        {"groups": (f"g{n % 3}", "g3")},
        {"hostname": "guest"},
        {"aliases": ("one", "two")},
        {"address_pairs": (AddressPair(f"10.0.2.{n}/32", f"02:00:00:00:02:{n:02x}"),)},
        {"metadata": Metadata()},
    ]


@pytest.mark.parametrize("seed", range(sized(60)))
async def test_no_commit_exceeds_the_limit_whatever_the_ports_have(seed: int) -> None:
    def spec(number: int) -> PortSpec:
        random = Random(seed)  # All ports are alike, so that an error of the count adds up.
        settings: dict[str, Any] = {"network": "n0"}
        for feature in features(number):
            settings |= feature if random.random() < 0.3 else {}
        return PortSpec(**settings)

    sizes = await commits_of([spec(number) for number in range(45)])
    assert max(map(max, sizes)) <= MAX_COMMIT_OPS


async def test_ports_with_large_dhcp_options_take_more_commits() -> None:
    options = tuple(DhcpOption(4, code, "ab" * 250) for code in range(128, 228))
    assert len(await commits_of([PortSpec(network="n0", host="h0", dhcp_options=options)] * 15)) == 3
