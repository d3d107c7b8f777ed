"""The decisions of the playbooks, from the inventory and the state of its hosts. Pure.

A plan that can't be carried out has only a `refusal`, so that a playbook stops before its first change.
"""

import ipaddress
import os
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import wraps
from typing import Any

from ..plugin_utils.moves import MoveError, moves_of

Host = Mapping[str, Any]
"""An entry of `surveyed`. Its `state` is the result of the module `state`, or None."""
Plan = dict[str, Any]

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_TOO_OLD = re.compile(r"0\.[0-5]\.")
"""These versions lack `plait docker deploy` and `plait docker mounts`."""


class Refusal(Exception):
    """A problem and its remedy, in one line."""


def _refusable(plan: Callable[..., Plan]) -> Callable[..., Plan]:
    @wraps(plan)
    def or_refusal(*arguments: Any) -> Plan:
        try:
            return plan(*arguments)
        except (Refusal, MoveError) as refusal:
            return {"refusal": str(refusal)}

    return or_refusal


def surveyed(
    inventory: Sequence[str],
    variables: Mapping[str, Mapping[str, Any]],
    targets: Collection[str],
    outside: Iterable[Mapping[str, Any]],
) -> list[Host]:
    """Return the inventory's hosts. `outside`: the results for those that are no `targets` of the play."""
    states = {result["item"]: result for result in outside}
    states |= {host: variables[host].get("plait_state", {}) for host in targets}
    return [
        {
            "id": host,
            "is_target": host in targets,
            "state": states[host] if "is_member" in states.get(host, ()) else None,
            "name": str(variables[host].get("plait_name", "")),
            "wants_manager": _is_true(variables[host].get("plait_manager")),
            "is_last": _is_true(variables[host].get("plait_upgrade_last")),
        }
        for host in inventory
    ]


def _is_true(value: object) -> bool:
    """An inventory in INI and --extra-vars give texts."""
    return str(value).lower() in ("true", "yes", "on", "1")


def _ids(hosts: Iterable[Host]) -> list[str]:
    return [host["id"] for host in hosts]


def _listed(hosts: Iterable[Host]) -> str:
    return ", ".join(_ids(hosts))


def _members(hosts: Iterable[Host]) -> list[Host]:
    """Return the members that have answered. Raises Refusal if they belong to several clusters."""
    members = [host for host in hosts if host["state"] and host["state"]["is_member"]]
    for host in members[1:]:
        if not _share_a_ca(host, members[0]):
            raise Refusal(
                f"{members[0]['id']} and {host['id']} belong to different clusters: give each cluster an "
                "inventory of its own, or run 'plait cluster leave' on one of them"
            )
    return members


def _share_a_ca(host: Host, other: Host) -> bool:
    return not set(host["state"]["authorities"]).isdisjoint(other["state"]["authorities"])


def _name(host: Host) -> str:
    """Return a host's name in the cluster. A member keeps the one that it has."""
    if host["state"]["is_member"] or host["name"]:
        return host["state"]["name"] or host["name"]
    try:
        ipaddress.ip_address(host["id"])
    except ValueError:
        return host["id"].partition(".")[0]
    return host["state"]["hostname"]


def _names(hosts: Sequence[Host]) -> dict[str, str]:
    names = {host["id"]: _name(host) for host in hosts if host["state"]}
    counts = Counter(names.values())
    for host, name in names.items():
        if not _NAME.fullmatch(name):
            raise Refusal(f"{name!r} is not a name for the host {host}: set its plait_name, like web-1")
        if counts[name] > 1:
            twins = " and ".join(twin for twin in names if names[twin] == name)
            raise Refusal(f"{twins} would share the name {name!r}: give each its own plait_name")
    return names


def _founder(hosts: Sequence[Host], members: Sequence[Host]) -> Host:
    """Return the host that creates the cluster. Raises Refusal if a cluster may exist already."""
    for host in members:
        if host["state"]["unfinished"] == "init":
            return host
    silent = [host for host in hosts if not host["state"]]
    if members:
        remedy = "add one to the group plait"
        if silent:
            remedy = f"run this again when {_listed(silent)} can be reached"
        elif managers := [host for host in members if host["state"]["is_manager"]]:
            remedy = f"start the store on {_listed(managers)}"
        raise Refusal(
            f"no manager of the cluster of {_listed(members)} answers, so no host was changed: {remedy}, or "
            "see 'plait status' there"
        )
    if silent:
        raise Refusal(
            f"{_listed(silent)} did not answer, and may have a cluster already: a new cluster needs all "
            "hosts of the inventory"
        )
    begun = [host for host in hosts if host["state"]["unfinished"] == "init"]
    return [*begun, *(host for host in hosts if host["wants_manager"]), *hosts][0]


@_refusable
def cluster_plan(hosts: Sequence[Host]) -> Plan:
    """Return the `manager` that admits hosts or creates the cluster, and the hosts for each step."""
    if not any(host["is_target"] for host in hosts):
        raise Refusal("the play has no host of the group plait: put all hosts of the cluster into that group")
    members, names = _members(hosts), _names(hosts)
    targets = [host for host in hosts if host["is_target"] and host["state"]]
    for host in targets:
        _check_can_join(host)
    working = [host for host in members if host["state"]["managers"] and not host["state"]["unfinished"]]
    manager = working[0] if working else _founder(hosts, members)
    if not working and not manager["is_target"]:
        raise Refusal(f"{manager['id']} has to create the cluster first: add it to --limit")
    joins = [
        host
        for host in targets
        if host is not manager and (not host["state"]["is_member"] or host["state"]["unfinished"] == "join")
    ]
    managers = manager["state"]["managers"] if working else [names[manager["id"]]]
    promotes = [host for host in hosts if host is not manager and _lacks_promotion(host, managers)]
    # A promotion that has begun is counted once.
    managers = [name for name in managers if name not in (names.get(host["id"]) for host in promotes)]
    if promotes and all(host["state"] for host in promotes) and (len(managers) + len(promotes)) % 2 == 0:
        raise Refusal(
            f"with {_listed(promotes)}, the cluster would have {len(managers) + len(promotes)} managers: "
            "set plait_manager on one, three or five hosts"
        )
    return {
        "manager": manager["id"],
        "is_new": not working,
        "names": names,
        "managers": managers,
        "joins": _ids(joins),
        "half_joined": _ids(host for host in joins if _is_half_joined(host, names[host["id"]], manager)),
        "promotes": _ids(host for host in promotes if host["is_target"]),
        "problems": manager["state"]["problems"],
    }


def _check_can_join(host: Host) -> None:
    state = host["state"]
    if state["has_own_store"] and not state["is_member"]:
        raise Refusal(
            f"{host['id']} has the option store in /etc/plait/plait.toml: remove it, or let "
            "'plait cluster init' take that store over"
        )
    if state["unfinished"] not in ("", "init", "join", "promote"):
        raise Refusal(f"'plait cluster {state['unfinished']}' has not finished on {host['id']}: run it again")


def _lacks_promotion(host: Host, managers: Collection[str]) -> bool:
    if not host["wants_manager"]:
        return False
    if not host["state"]:
        return True
    return host["state"]["unfinished"] == "promote" or host["state"]["name"] not in managers


def _is_half_joined(host: Host, name: str, manager: Host) -> bool:
    """Whether this cluster has admitted a host that is no member yet. A new token would be refused."""
    state = host["state"]
    is_admitted = state["certified_name"] == name and name in manager["state"]["members"]
    return not state["is_member"] and is_admitted and _share_a_ca(host, manager)


def promotions(plan: Plan, active: Collection[str]) -> Plan:
    """Return the `hosts` that become managers now, and those `waiting` because the number would be even."""
    hosts = [host for host in plan["promotes"] if host in active]
    count = len(plan["managers"]) + len(hosts)
    if count % 2:
        return {"hosts": hosts, "waiting": []}
    refusal = (
        f"the cluster would have {count} managers, so {', '.join(hosts)} stays as it is: run this again "
        "when all hosts with plait_manager take part"
    )
    return {"hosts": [], "waiting": hosts, "refusal": refusal}


def _check_are_members(hosts: Sequence[Host]) -> None:
    if silent := [host for host in hosts if not host["state"]]:
        raise Refusal(
            f"{_listed(silent)} did not answer, so no host was changed: run this again later, or add "
            f"--limit '!{silent[0]['id']}'"
        )
    if new := [host for host in hosts if not host["state"]["is_member"]]:
        raise Refusal(f"{_listed(new)} has not joined the cluster: run plait.cluster.install first")


@_refusable
def upgrade_plan(hosts: Sequence[Host]) -> Plan:
    """Return the `order`: members, managers, then the hosts that the upgrade steps want last."""
    targets = [host for host in hosts if host["is_target"]]
    _check_are_members(targets)
    if controllers := [host for host in targets if host["state"]["runs_controller"]]:
        raise Refusal(
            f"{_listed(controllers)} runs a controller, which has to follow its hosts without an agent: "
            f"upgrade it by hand, and add --limit '!{controllers[0]['id']}'"
        )

    def rank(host: Host) -> tuple[bool, ...]:
        return host["state"]["leads_swarm"], host["is_last"], host["state"]["is_manager"]

    return {"order": _ids(sorted(targets, key=rank))}


def best_informed(hosts: Sequence[Host]) -> str:
    """Return a manager, or else a member, which may be confined; "" if none has answered."""
    members = [host for host in hosts if host["state"] and host["state"]["is_member"]]
    return next(iter(_ids(sorted(members, key=lambda host: not host["state"]["managers"]))), "")


def project_name(folder: str) -> str:
    """Return the name that Compose gives the project in a folder, unless its files have another."""
    name = os.path.basename(os.path.abspath(os.path.expanduser(folder))) if folder else ""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


@_refusable
def deployment_plan(
    hosts: Sequence[Host],
    name: str,
    placement: object,
    applications: Sequence[Mapping[str, Any]],
    to_move: object = "",
) -> Plan:
    """Return the hosts in their `order`, and the `commands` that store `placement` in the cluster.

    `services`: those of each host afterwards. `leaving`: the stored services that would leave their data.
    `moves`: those of the services `to_move`, which take it along. `hosts`: also those outside `--limit`.
    """
    if not name:
        raise Refusal("plait_project is not set: set it to the project's folder on this machine")
    wanted = _read_placement(placement, hosts)
    application = next((row for row in applications if row["name"] == name and row["is_placed"]), None)
    if not wanted and not application:
        raise Refusal(
            f"the cluster has no application {name!r}: set plait_placement, or plait_application if "
            "Compose has another name for it"
        )
    stored = {row["service"]: row for row in application["services"]} if application else {}
    named = list(dict.fromkeys(host for on in wanted.values() for host in on))
    by_id = {host["id"]: host for host in hosts}
    _check_are_members([by_id[host] for host in named if by_id[host]["is_target"] or by_id[host]["state"]])
    names = {host["id"]: host["state"]["name"] for host in _members(hosts)}
    before = {service: sorted(row["belongs_to"]) for service, row in stored.items()}
    changes = {
        service: sorted({names[host] for host in on})
        for service, on in wanted.items()
        if names.keys() >= set(on) and {names[host] for host in on} != set(before.get(service, ()))
    }
    left = {name: {*stored[name]["data_on"]} - {*changes[name]} for name in sorted(changes.keys() & stored)}
    moves = moves_of(to_move, wanted, stored, names, _ids(host for host in hosts if host["is_target"]))
    left = {name: left[name] for name in left if all(name not in move["services"] for move in moves)}
    after = before | changes
    involved = {host for on in (*before.values(), *after.values()) for host in on}
    if missing := involved - set(names.values()):
        _check_are_members([host for host in hosts if host["is_target"] and not host["state"]])
        if all(host["is_target"] for host in hosts):
            raise Refusal(f"{name} also belongs to {', '.join(sorted(missing))}: add it to the group plait")
    order = [
        host
        for host in dict.fromkeys((*named, *names))
        if by_id[host]["is_target"] and (names[host] in involved or host in named)
    ]
    if not order:
        raise Refusal(f"no host of this run has a service of {name}: check plait_placement and --limit")
    if old := [by_id[host] for host in order if _TOO_OLD.match(by_id[host]["state"]["version"])]:
        raise Refusal(
            f"{_listed(old)} has Plait {old[0]['state']['version']}, but this collection deploys only with "
            "0.6.0 or newer, so no host was changed: run plait.cluster.upgrade first"
        )
    commands = [["plait", "application", "place", name, service, *on] for service, on in changes.items()]
    return {
        "name": name,
        "order": order,
        "hosts": [host for host in names if names[host] in involved],
        "commands": commands if application else [["plait", "application", "create", name], *commands],
        "named": list(wanted),
        "placed": sorted({*wanted, *(service for service, on in after.items() if on)}),
        "services": {host: sorted(key for key, on in after.items() if names[host] in on) for host in order},
        "is_new": not application,
        "moves": moves,
        "leaving": [stored[service] | {"data_on": sorted(on)} for service, on in left.items() if on],
    }


@_refusable
def checked_plan(plan: Plan, checks: Sequence[Mapping[str, Any]]) -> Plan:
    """Complete a plan by the `checks` of the new files on its hosts.

    `is_first`: no host has an older version that serves, so all may start before any is judged.
    `order`: a host comes last if its proxy gets a new upstream, which another host may have to create.
    """
    for row in plan["leaving"]:
        name = row["service"]
        mounts = [mount for check in checks for mount in check["mounts"] if mount["service"] == name]
        declared = {mount["path"] for mount in mounts if mount["kind"] == "no-data"}
        declared -= {mount["path"] for mount in mounts if mount["kind"] != "no-data"}
        # A manager of 0.5.0 lists no paths.
        if paths := sorted({*(row.get("data_paths") or ["its volumes"])} - declared):
            raise Refusal(
                f"plait_placement takes {name} from {', '.join(row['data_on'])}, which has its data in "
                f"{', '.join(paths)}: add {name} to plait_move to take the data along; only for logs or a "
                "cache, list the path in the service's label plait.no-data instead"
            )
    by_host = zip(plan["order"], checks, strict=False)
    late = {host for host, check in by_host if check["is_serving"] and check["has_new_upstream"]}
    order = sorted(plan["order"], key=lambda host: host in late)
    return plan | {"order": order, "is_first": not any(check["is_serving"] for check in checks)}


def _read_placement(placement: object, hosts: Sequence[Host]) -> dict[str, list[str]]:
    if not isinstance(placement, Mapping):
        raise Refusal(f"plait_placement is {placement!r}: write it like {{db: h1, api: [h1, h2]}}")
    known = _ids(hosts)
    wanted = {service: on if isinstance(on, list) else [on] for service, on in placement.items()}
    for service, on in wanted.items():
        for host in on or [None]:
            if host not in known:
                raise Refusal(f"plait_placement has {service} on {host!r}: choose from {', '.join(known)}")
    return wanted


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        plans = (cluster_plan, promotions, upgrade_plan, deployment_plan, checked_plan)
        return {function.__name__: function for function in (*plans, surveyed, best_informed, project_name)}
