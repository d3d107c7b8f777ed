"""Plait's firewall rules load on a host without /etc/protocols, such as a minimal Debian."""

import shutil
from types import SimpleNamespace

import pytest
from tests.net.conftest import run
from tests.support.privileges import skip_unless_privileged
from tests.unit.net import test_firewall as listings

from plait.features.encryption.confined import ConfinedFilter
from plait.net.firewall.matches import Packet
from plait.net.firewall.openings import Opening, blocks, commands
from plait.net.host_uplink.ruleset import Ruleset


def run_without_names(script: str) -> str:
    skip_unless_privileged()
    if not (shutil.which("nft") and shutil.which("iptables")):
        pytest.skip("nft or iptables is missing")
    hide = "[ ! -e /etc/protocols ] || mount --bind /dev/null /etc/protocols"
    return run("unshare", "--net", "--mount", "sh", "-ec", f"{hide}\n{script}")


def confined_chains() -> list[str]:
    engine = SimpleNamespace(view=SimpleNamespace(host="h1", get=lambda *_: None))
    confined = ConfinedFilter(engine, SimpleNamespace(gossip_port=7946, tunnel_ports={}))
    confined.follow({"h2": "100.64.0.2"})
    rules = confined.rules(SimpleNamespace(entry="wg0", detour="wg1", address="100.64.0.1"))
    return ["chain incoming {", *rules, "}"]


@pytest.mark.parametrize(
    "chains",
    [
        lambda: Ruleset(exits={}).chains(),
        confined_chains,
    ],
    ids=["host uplink", "confined hosts"],
)
def test_the_rules_for_gre_load(chains) -> None:
    table = "\n".join(("table inet own {", *chains(), "}"))
    assert " 47 " in run_without_names(f"nft -f - <<'END'\n{table}\nEND\nnft --numeric list ruleset")


@pytest.mark.parametrize("tool", ["iptables", "nft"])
def test_the_command_that_opens_a_firewall_for_gre_runs(tool: str) -> None:
    tables = (
        listings.iptables(policy="DROP") if tool == "iptables" else listings.nft(head=listings.BY_DEFAULT)
    )
    (block,) = blocks(tables, {Opening("gre"): [Packet("gre")]})
    (command,) = commands([block])
    table = block.drop.table.name
    chain = f"nft 'add table {table}; add chain {table} {block.drop.chain.name}'" if tool == "nft" else ""
    run_without_names(f"{chain}\n{command}")
