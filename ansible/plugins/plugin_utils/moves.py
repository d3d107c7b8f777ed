"""The move of services with their data to another host. Only a `Host` does I/O.

Rule 1: Plait says what is data, and its guard decides every start, also the one that goes back.
Rule 2: all checks, pulls and builds come before the stop.
Rule 3: each step may be repeated, and no run leaves a note. So the next run continues an interrupted one.
Rule 4: a failed move goes back, unless a service may have started on the target.
"""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Any, Protocol

Mount = Mapping[str, Any]
"""A row of `plait docker mounts --measure`, with the facts that the module `move` adds."""

_BY_HAND = "move it by hand (docs/how-to/replace-server.md)"


class MoveError(Exception):
    """A problem and its remedy."""


class Host(Protocol):
    """Methods raise MoveError, also if the host is unreachable."""

    name: str

    def take(self, step: str, services: Sequence[str], mounts: Sequence[Mount] = ()) -> Mapping[str, Any]:
        """Return the result of a step of the module `move`."""

    def send(self, mount: Mount, target: "Host") -> None:
        """Stream a mount of `copies` to the target."""


def moves_of(
    named: object,
    wanted: Mapping[str, Sequence[str]],
    stored: Mapping[str, Mapping[str, Any]],
    names: Mapping[str, str],
    in_play: Collection[str],
) -> list[dict[str, Any]]:
    """Return a `source`, a `target` and their `services` for each pair of hosts. Raises MoveError.

    `wanted`: the inventory's hosts by service. `names`: by those that have answered, their names in Plait.
    """
    named = named.replace(",", " ").split() if isinstance(named, str) else named
    if not isinstance(named, list) or not all(isinstance(service, str) for service in named):
        raise MoveError(f"plait_move is {named!r}: write a list of services, like [db]")
    ids = {names[host]: host for host in names if host in in_play}
    by_pair: dict[tuple[str, str], list[str]] = {}
    for service in dict.fromkeys(named):
        if service not in wanted:
            choice = f", or choose from {', '.join(wanted)}" if wanted else ""
            raise MoveError(f"plait_move names {service!r}: add its new host to plait_placement{choice}")
        holders = stored.get(service, {}).get("data_on", [])
        targets = sorted({names.get(host, "") for host in wanted[service]})
        if not holders or "" in targets or targets == sorted(holders):
            continue
        way = f"{service} from {', '.join(holders)} to {', '.join(targets)}"
        if len(holders) > 1 or len(targets) > 1:
            raise MoveError(f"plait_move can't move {way}, but only from one host to one: {_BY_HAND}")
        if absent := [host for host in (*holders, *targets) if host not in ids]:
            raise MoveError(
                f"plait_move can't move {way} without {absent[0]}: it has to answer, and be in the inventory "
                "and in any --limit; if it is dead, restore a backup (docs/how-to/replace-server.md)"
            )
        by_pair.setdefault((ids[holders[0]], ids[targets[0]]), []).append(service)
    # A service that only reads another one's volume has no data, but has to leave with it.
    for service in (name for name in stored if name in named and not stored[name]["data_on"]):
        for (source, target), services in by_pair.items():
            is_between = {*stored[service]["belongs_to"]} <= {names[source], names[target]}
            services += [service] * (is_between and {*wanted[service]} == {target})
    return [{"source": pair[0], "target": pair[1], "services": by_pair[pair]} for pair in by_pair]


def _is_within(folder: str, other: str) -> bool:
    return folder != other and PurePosixPath(folder).is_relative_to(other)


def _needs_copy(old: Mount, new: Mount | None, target: str) -> bool:
    """Compare a mount on the source with its counterpart on the target. Raises MoveError."""
    what = f"{old['path']!r} of {old['service']}"
    label = "if it is no data, give it the label plait.no-data"
    if old["kind"] != "data" or (
        new and (new["kind"] == "no-data" or (old["is_remote"] and new["is_remote"]))
    ):
        return False
    if not (new and new["source"]):
        if old["files"] or old["is_remote"]:
            raise MoveError(f"the files name no volume for {what}: name one, which gets its data; {label}")
        return False
    is_placeless = old["type"] and not new["host_path"]
    if is_placeless or old["is_remote"] or new["is_remote"] or "device" in (old["type"], new["type"]):
        raise MoveError(f"{what} is on a device, in memory or on remote storage: {_BY_HAND}")
    is_taken = new["is_in_use"] or target in new["data_on"]
    is_equal = old["digest"] == new["digest"] != "" and (is_taken or old["owners"] == new["owners"])
    if is_taken and not is_equal:
        raise MoveError(f"{target} uses {new['source']} itself: give {what} a place of its own; {label}")
    if not old["type"] or is_equal:
        return False
    if writers := ", ".join(old["foreign_writers"]):  # The guard sees only the project's services.
        raise MoveError(f"the container {writers} would go on writing to the former {what}: stop it; {label}")
    return True


def copies(on_source: Sequence[Mount], on_target: Sequence[Mount], target: str) -> list[Mount]:
    """Return the target's mounts that need a copy, each with its `origin` on the source. Raises MoveError."""
    by_place: dict[str, Mount] = {}
    for old in on_source:
        own = [new for new in on_target if new["service"] == old["service"]]
        same = [new for new in own if new["source"] and new["source"] == old["source"]]
        new = next(iter(same or [new for new in own if new["path"] == old["path"]]), None)
        if _needs_copy(old, new, target) and new:
            by_place[new["host_path"] or new["source"]] = {**new, "origin": old}
    due = [new for place, new in by_place.items() if not any(_is_within(place, other) for other in by_place)]
    needed = Counter[str]()
    for new in due:
        needed[new["disk"]] += new["origin"]["used_bytes"]
    for new in due:
        if needed[new["disk"]] > new["free_bytes"]:
            raise MoveError(
                f"the data needs {_size(needed[new['disk']])}, but {new['disk']} on {target} has only "
                f"{_size(new['free_bytes'])} free: make room there"
            )
    return due


def _size(size_bytes: int) -> str:
    return f"{size_bytes / 1e6:,.1f} MB"


def _listed(mounts: Iterable[Mount]) -> str:
    sizes = (f"{one['source'] or one['path']} ({_size(one['used_bytes'])})" for one in mounts)
    return ", ".join(sizes) or "no files"


def rehearse(services: Sequence[str], source: Host, target: Host) -> str:
    """Return what a move would do. The target lacks the new files, so it is not asked."""
    source.take("check", services)
    data = (one for one in source.take("look", services)["mounts"] if one["type"])
    return f"would move {', '.join(services)} from {source.name} to {target.name}, with {_listed(data)}"


def carry_out(services: Sequence[str], source: Host, target: Host, warn: Callable[[str], None]) -> str:
    """Return the report of a move; "" if an earlier run has finished it meanwhile. Raises MoveError."""
    names, before = ", ".join(services), target.take("prepare", services)
    seen = source.take("look", services)
    if {host for mount in seen["mounts"] for host in mount["data_on"]} == {target.name}:
        return ""
    stopped_at = None if seen["down_s"] is None else time.monotonic() - seen["down_s"]
    may_have_started = False
    try:
        source.take("check", services)
        copies(seen["mounts"], before["mounts"], target.name)
        stopped_at = stopped_at or time.monotonic()
        due = copies(source.take("stop", services)["mounts"], before["mounts"], target.name)
        for line in target.take("clear", services, due)["set_aside"]:
            warn(f"{target.name} {line}")
        for mount in due:
            source.send(mount, target)
        target.take("install", services, due)
        may_have_started = True
        target.take("start", services)
    except MoveError as error:
        if stopped_at is None:
            raise MoveError(f"{error}\nNothing has stopped on {source.name}.") from None
        state = _go_back(services, source, target, before, may_have_started=may_have_started)
        raise MoveError("\n".join((str(error), *state))) from None
    kept = _listed(mount["origin"] for mount in due)
    return (
        f"moved {names} from {source.name} to {target.name}, with a downtime of "
        f"{time.monotonic() - stopped_at:.0f} s; {source.name} keeps its former copy of {kept}"
    )


def _go_back(
    services: Sequence[str], source: Host, target: Host, before: Mapping[str, Any], *, may_have_started: bool
) -> Iterator[str]:
    """Apply rule 4, and yield the state afterwards. `before`: the target's look before the stop."""
    names = ", ".join(services)
    try:
        if may_have_started:
            if {*target.take("look", services)["starts"]} - {*before["starts"]}:
                yield f"{names} has started on {target.name}, and stays there: fix it, and run this again."
                return
            with suppress(MoveError):  # The guard refuses the source if this was needed.
                target.take("stop", services)
        source.take("start", services)
        yield f"{names} runs on {source.name} again, with all its data."
        with suppress(MoveError):
            target.take("discard", services, before["mounts"])
    except MoveError as error:
        yield from (str(error), f"{names} may be down: run this again, which continues the move.")
