"""Rules in other programs' firewalls that let the host uplink's packets be forwarded.

Every chain at a hook sees every packet, and one drop is final. So each chain that drops by default needs
rules that accept the link's device:

    nftables, iptables-nft (Docker, ufw)   two rules, behind Docker's chains, so that DOCKER-USER applies
    iptables-legacy                        the same
    firewalld                              the zone `trusted`: its table takes no rules from others

The rules match a device and nothing else, because iptables-nft refuses a table with rules that it can't read.
"""

import json
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from plait.net.host_uplink.link import DEVICE
from plait.net.host_uplink.ruleset import TABLE
from plait.net.namespaces import output, run

_DIRECTIONS = {"iifname": "-i", "oifname": "-o"}
_LEGACY = {"iptables-legacy": "ip_tables_names", "ip6tables-legacy": "ip6_tables_names"}
_FIREWALLD = "firewalld"
_ZONE = "--zone=trusted"

Json = dict[str, Any]


def open_all() -> None:
    """Add the missing rules. Raises NamespaceUnusable."""
    chains = _forward_chains()
    added = [each for chain in chains if chain["table"] != _FIREWALLD for each in _missing(chain)]
    if added:
        _change(added)
    open_legacy()
    if any(each["table"] == _FIREWALLD for each in chains) and not _is_in_a_zone():
        run("firewall-cmd", _ZONE, f"--change-interface={DEVICE}")


def open_legacy() -> None:
    """Add the missing rules of iptables-legacy, which sends no notifications. Raises NamespaceUnusable."""
    for command in _legacy_commands():
        policy, *rules = map(shlex.split, output(*command, "-S", "FORWARD").splitlines())
        last = rules[-1][2:4] if rules else []
        if policy[-1] == "ACCEPT" and last not in (["-j", "DROP"], ["-j", "REJECT"]):
            continue
        behind = [number for number, rule in enumerate(rules, 1) if _is_dockers(" ".join(rule[2:]), "-j ")]
        for flag in _DIRECTIONS.values():
            if ["-A", "FORWARD", *_legacy_rule(flag)] not in rules:
                run(*command, "-I", "FORWARD", str(max(behind, default=0) + 1), *_legacy_rule(flag))


def close_all() -> None:
    """Remove all rules that `open_all` has added. Raises NamespaceUnusable."""
    chains = _forward_chains()
    others = (each for each in chains if each["table"] != _FIREWALLD)
    if ours := [rule for chain in others for rule in _rules(chain) if _direction(rule)]:
        _change([{"delete": {"rule": _place(each) | {"handle": each["handle"]}}} for each in ours])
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


def _missing(chain: Json) -> Iterator[Json]:
    """Yield the commands that add the missing rules, if the chain drops by default."""
    rules = _rules(chain)
    if chain.get("policy") != "drop" and not (rules and _refuses_all(rules[-1])):
        return
    behind = [each["handle"] for each in rules if _is_dockers(_jump(each))]
    place = {"family": chain["family"], "table": chain["table"], "chain": chain["name"]}
    for key in _DIRECTIONS.keys() - set(map(_direction, rules)):
        rule = place | {"expr": [_of_device(key), {"accept": None}]}
        yield {"add": {"rule": rule | {"handle": behind[-1]}}} if behind else {"insert": {"rule": rule}}


def _rules(chain: Json) -> list[Json]:
    return _listed("rule", "chain", chain["family"], chain["table"], chain["name"])


def _direction(rule: Json) -> str | None:
    """Return the direction that a rule of ours accepts; None for another rule."""
    steps = rule["expr"]
    return next((key for key in _DIRECTIONS if _of_device(key) in steps and {"accept": None} in steps), None)


def _refuses_all(rule: Json) -> bool:
    """Return whether a rule drops or rejects every packet. `xt` is a target of iptables, such as REJECT."""
    steps = {key for step in rule["expr"] for key in step} - {"counter", "log"}
    return bool(steps) and steps <= {"drop", "reject", "xt"}


def _jump(rule: Json) -> str:
    return next((str(step["jump"]["target"]) for step in rule["expr"] if "jump" in step), "")


def _is_dockers(target: str, prefix: str = "") -> bool:
    return target.startswith(f"{prefix}DOCKER")


def _of_device(key: str) -> Json:
    return {"match": {"op": "==", "left": {"meta": {"key": key}}, "right": DEVICE}}


def _place(rule: Json) -> Json:
    return {key: rule[key] for key in ("family", "table", "chain")}


def _listed(kind: str, *what: str) -> list[Json]:
    found = json.loads(output("nft", "--json", "list", *what))["nftables"]
    return [each[kind] for each in found if kind in each]


def _change(commands: list[Json]) -> None:
    run("nft", "--json", "--file", "-", lines=json.dumps({"nftables": commands}))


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
