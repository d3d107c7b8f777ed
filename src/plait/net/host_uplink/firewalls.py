"""Rules in other programs' firewalls that let the host uplink's packets be forwarded.

Every chain at a hook sees every packet, and one drop is final. So each chain that drops by default needs
rules that accept the link's device:

    nftables, iptables-nft (Docker, ufw)   two rules, behind Docker's chains, so that DOCKER-USER applies
    iptables-legacy                        the same
    firewalld                              the zone `trusted`: its table takes no rules from others

A rule counts only if it comes before the first one that refuses all packets; any other is moved.

The rules match a device and nothing else, because iptables-nft refuses a table with rules that it can't read.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any

from plait.net.host_uplink.link import DEVICE
from plait.net.host_uplink.ruleset import TABLE
from plait.net.namespaces import NamespaceUnusable, output, run

_DIRECTIONS = {"iifname": "-i", "oifname": "-o"}
_LEGACY = {"iptables-legacy": "ip_tables_names", "ip6tables-legacy": "ip6_tables_names"}
_FIREWALLD = "firewalld"
_ZONE = "--zone=trusted"
_NO_EFFECT = {"counter", "log", "comment"}
_LEGACY_REFUSAL = re.compile(r'-A FORWARD (-m comment --comment ("[^"]*"|\S+) )?-j (DROP|REJECT)\b')

Json = dict[str, Any]


def open_all() -> None:
    """Add the missing rules. Raises NamespaceUnusable."""
    chains = _forward_chains()
    for chain in (each for each in chains if each["table"] != _FIREWALLD):
        if commands := list(_corrections(chain)):
            _change(commands)
            if any(_corrections(chain)):
                raise NamespaceUnusable(
                    f"chain '{_name(chain)}' drops the packets of {DEVICE}: accept them in that firewall"
                )
    _open_legacy()
    if any(each["table"] == _FIREWALLD for each in chains) and not _is_in_a_zone():
        run("firewall-cmd", _ZONE, f"--change-interface={DEVICE}")


def _open_legacy() -> None:
    """Add the missing rules of iptables-legacy. Raises NamespaceUnusable."""
    for command in _legacy_commands():
        policy, *rules = output(*command, "-S", "FORWARD").splitlines()
        reached = list(takewhile(lambda rule: not _LEGACY_REFUSAL.match(rule), rules))
        if policy.endswith("ACCEPT") and reached == rules:
            continue
        behind = [number for number, rule in enumerate(reached, 1) if rule.startswith("-A FORWARD -j DOCKER")]
        for wanted in map(_legacy_rule, _DIRECTIONS.values()):
            if (line := " ".join(["-A FORWARD", *wanted])) not in reached:
                for _ in range(rules.count(line)):
                    run(*command, "-D", "FORWARD", *wanted)
                run(*command, "-I", "FORWARD", str(max(behind, default=0) + 1), *wanted)


def close_all() -> None:
    """Remove all rules that `open_all` has added. Raises NamespaceUnusable."""
    chains = _forward_chains()
    others = (each for each in chains if each["table"] != _FIREWALLD)
    if ours := [each for chain in others for each in _deletions(chain, _rules(chain)[chain["name"]])]:
        _change(ours)
    for command in _legacy_commands():
        for flag in _DIRECTIONS.values():
            run(*command, "-D", "FORWARD", *_legacy_rule(flag), may_fail=True)
    if any(each["table"] == _FIREWALLD for each in chains):
        run("firewall-cmd", _ZONE, f"--remove-interface={DEVICE}", may_fail=True)


# -- nftables


def _forward_chains() -> list[Json]:
    """Return the other tables' chains that filter routed packets."""
    return [
        each
        for each in _listed("chain", "chains")
        if (each.get("type"), each.get("hook")) == ("filter", "forward")
        and each["family"] in ("ip", "ip6", "inet")
        and f"{each['family']} {each['table']}" != TABLE
    ]


def _corrections(chain: Json) -> Iterator[str]:
    """Yield the commands that put the rules in force, if the chain drops by default.

    They are text, because in JSON nft (1.0.6, 1.1.3) ignores a rule's position, and appends it.
    """
    table = _rules(chain)
    rules = table[chain["name"]]
    reached = list(takewhile(lambda rule: not _refuses_all(rule, table), rules))
    if chain.get("policy") != "drop" and len(reached) == len(rules):
        return
    yield from _deletions(chain, rules[len(reached) :])
    behind = [each["handle"] for each in reached if _jump(each).startswith("DOCKER")]
    place = f"add rule {_name(chain)} position {behind[-1]}" if behind else f"insert rule {_name(chain)}"
    for key in sorted(_DIRECTIONS.keys() - set(map(_direction, reached))):
        yield f'{place} {key} "{DEVICE}" accept'


def _deletions(chain: Json, rules: Sequence[Json]) -> list[str]:
    return [f"delete rule {_name(chain)} handle {each['handle']}" for each in rules if _direction(each)]


def _name(chain: Json) -> str:
    return f"{chain['family']} {chain['table']} {chain['name']}"


def _rules(chain: Json) -> Mapping[str, list[Json]]:
    """Return the rules of all chains in this one's table."""
    found = defaultdict(list)
    for rule in _listed("rule", "table", chain["family"], chain["table"]):
        found[rule["chain"]].append(rule)
    return found


def _direction(rule: Json) -> str | None:
    """Return the direction that a rule of ours accepts; None for another rule."""
    steps = rule["expr"]
    return next((key for key in _DIRECTIONS if _of_device(key) in steps and {"accept": None} in steps), None)


def _refuses_all(rule: Json, table: Mapping[str, list[Json]]) -> bool:
    """Return whether no packet gets past a rule. Docker's chains are the operator's means to refuse."""
    # `xt` is a match or a target of iptables, which nft before 1.0.6 does not name.
    steps = {
        (value or {}).get("name", "reject").lower() if key == "xt" else key
        for step in rule["expr"]
        for key, value in step.items()
    } - _NO_EFFECT
    if steps == {"jump"} and not _jump(rule).startswith("DOCKER"):
        inner = takewhile(lambda each: {"return": None} not in each["expr"], table[_jump(rule)])
        return any(_refuses_all(each, table) for each in inner)
    return steps in ({"drop"}, {"reject"})


def _jump(rule: Json) -> str:
    return next((str(step["jump"]["target"]) for step in rule["expr"] if "jump" in step), "")


def _of_device(key: str) -> Json:
    return {"match": {"op": "==", "left": {"meta": {"key": key}}, "right": DEVICE}}


def _listed(kind: str, *what: str) -> list[Json]:
    found = json.loads(output("nft", "--json", "--terse", "list", *what))["nftables"]
    return [each[kind] for each in found if kind in each]


def _change(commands: list[str]) -> None:
    run("nft", "--file", "-", lines="\n".join(commands) + "\n")


def _is_in_a_zone() -> bool:
    """Return whether firewalld has the device in a zone: the operator may have chosen another one."""
    return f'"{DEVICE}"' in output("nft", "list", "table", "inet", _FIREWALLD)


# -- iptables-legacy


def _legacy_commands() -> Iterator[tuple[str, str]]:
    """Yield the commands of the filter tables that are in use. To ask for another one would create it."""
    for command, names in _LEGACY.items():
        with suppress(FileNotFoundError):
            if "filter" in Path("/proc/thread-self/net", names).read_text().split():
                yield command, "--wait"


def _legacy_rule(flag: str) -> list[str]:
    return [flag, DEVICE, "-j", "ACCEPT"]
