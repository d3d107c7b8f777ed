"""Plait's tables in a real kernel, beside programs that flush them."""

import os
import select

import pytest
from tests.net.conftest import run

from plait.net.devices.namespaces import inside
from plait.net.netfilter import nftables

NAME = "inet plait-test"
CHAIN = nftables.chain("come", ["udp dport { 1, 2 } drop"], hook="filter hook input priority 0")


@pytest.mark.parametrize(
    "other",
    [
        "",
        f"flush table {NAME}",
        f"delete table {NAME}",
        f"flush chain {NAME} come",
        f"insert rule {NAME} come accept",
    ],
)
def test_a_table_is_intact_unless_another_program_changed_it_right_after_the_write(
    other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def racing(*command: str, lines: str) -> None:
        write(*command, lines=lines)
        if other:
            write("nft", other)

    write, table, host = nftables.run, nftables.Table(NAME), f"nftables-{os.getpid()}"
    monkeypatch.setattr(nftables, "run", racing)
    chains = CHAIN, nftables.chain("second", ["tcp dport 3 drop"]), nftables.chain("empty", [])
    run("ip", "netns", "add", host)
    try:
        inside(host, lambda: table.ensure(*chains))
        assert inside(host, lambda: table.ensure(*chains)) == (not other)
    finally:
        run("ip", "netns", "del", host)


@pytest.mark.parametrize(
    "other",
    ["flush ruleset", f"flush table {NAME}", f"insert rule {NAME} come accept", f"delete table {NAME}"],
)
def test_only_another_program_s_change_is_noticed_and_costs_a_listing(other: str, monkeypatch) -> None:
    long = nftables.chain("many", (f"udp dport {number} drop" for number in range(1, 60)))
    table, foreign, host = nftables.Table(NAME), nftables.ForeignChanges(), f"nftables-{os.getpid()}"
    output, listings = nftables.output, []
    monkeypatch.setattr(nftables, "output", lambda *words, **how: listings.append(1) or output(*words, **how))

    def noticed(changes) -> set[str]:
        tables = set()
        while select.select([changes], [], [], 0)[0]:
            tables |= {table for table, _ in foreign.chains(changes.recv(1 << 16))}
        return tables

    def check() -> None:
        table.ensure(CHAIN)
        listings.clear()
        with nftables.subscribe() as changes:
            assert table.ensure(CHAIN, long, is_suspect=False)
            assert (noticed(changes), listings) == (set(), [])
            written = output("nft", "list ruleset")
            output("nft", other)
            assert noticed(changes) == {"plait-test"}
            assert not table.ensure(CHAIN, long)
            assert output("nft", "list ruleset") == written
            assert table.ensure(CHAIN, long)

    run("ip", "netns", "add", host)
    try:
        inside(host, check)
    finally:
        run("ip", "netns", "del", host)
