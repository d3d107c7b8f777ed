"""The filters of `docker ps`, for the records of containers. Pure.

Filters with different names must all hold. Of several values for one name any may match, except for labels.
Source: moby, daemon/list.go (`includeContainerInList`).
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase

from plait.model.engines.container_records import DOCKER, HEALTHS, STATES, ContainerRecord, PortRange
from plait.operations.lists import OwnFilter
from plait.operations.operation import UsageError

Test = Callable[[ContainerRecord], bool]
Records = Sequence[ContainerRecord]

_COMPOSE = "com.docker.compose."
_LABELS: Mapping[str, Callable[[ContainerRecord], str]] = {
    _COMPOSE + "project": lambda record: record.application,
    _COMPOSE + "service": lambda record: record.application and record.service,
    _COMPOSE + "oneoff": lambda record: record.application and str(record.is_one_off),
    "com.docker.swarm.service.name": lambda record: "" if record.application else record.service,
}
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")


def selected(records: Records, filters: Iterable[OwnFilter]) -> list[ContainerRecord]:
    """Return the records that pass the filters. Raises UsageError."""
    wanted, excluded = defaultdict[object, list[Test]](list), list[Test]()
    for name, is_excluded, value in filters:
        test = _TESTS[name](value, records)
        # Docker's `publish` and `expose` together mean either.
        either = (name, value) if name == "label" else "publish" if name == "expose" else name
        (excluded if is_excluded else wanted[either]).append(test)
    return [
        record
        for record in records
        if all(any(test(record) for test in tests) for tests in wanted.values())
        and not any(test(record) for test in excluded)
    ]


def _chosen(name: str, value: str, choices: Collection[str]) -> str:
    if value not in choices:
        raise UsageError(f"filter {name!r} can't be {value!r}", f"choose one of {', '.join(choices)}")
    return value


def _name(value: str, _: Records) -> Test:
    """Docker takes a regular expression. This part of them can't keep a server busy for long."""
    patterns = []
    for choice in value.split("|"):
        if (parts := re.fullmatch(r"(\^?)/?((?:[^][\\^$(){}+?]|\\\.)*)(\$?)", choice)) is None:
            remedy = "use a part of the name, with any of ^ $ . .* and |"
            raise UsageError(f"filter 'name' can't be {value!r}", remedy)
        inner = re.sub(r"\\\.|\.\*|\.", lambda found: {".*": "*", ".": "?"}.get(found[0], "."), parts[2])
        patterns.append(("" if parts[1] else "*") + inner + ("" if parts[3] else "*"))
    return lambda record: any(fnmatchcase(record.name, pattern) for pattern in patterns)


def _status(value: str, _: Records) -> Test:
    state = _chosen("status", value, STATES)
    return lambda record: record.state == state


def _health(value: str, _: Records) -> Test:
    health = _chosen("health", value, (*HEALTHS, "none"))
    return lambda record: (record.health or "none") == health


def _exited(value: str, _: Records) -> Test:
    if not re.fullmatch("-?[0-9]{1,10}", value):
        raise UsageError(f"filter 'exited' can't be {value!r}", "give an exit code, like 137")
    return lambda record: (
        record.exit_code == int(value) and record.state in ("exited", "dead") and bool(record.started_at)
    )


def _is_task(value: str, _: Records) -> Test:
    is_task = _chosen("is-task", value, ("true", "false", "1", "0")) in ("true", "1")
    return lambda record: (
        is_task == bool(record.engine == DOCKER and record.service and not record.application)
    )


def _label(value: str, _: Records) -> Test:
    key, has_value, wanted = value.partition("=")
    if key not in _LABELS:
        problem = f"label {key!r} stays on its host, because labels can have secrets"
        raise UsageError(problem, f"filter by one of {', '.join(_LABELS)}")
    return lambda record: bool(text := _LABELS[key](record)) and (text == wanted or not has_value)


def _ancestor(value: str, _: Records) -> Test:
    id = value.removeprefix("sha256:")[:12] if re.fullmatch("(sha256:)?[0-9a-f]{4,64}", value) else None
    image = _full_name(value)
    return lambda record: _full_name(record.image) == image or bool(id and record.image_id.startswith(id))


def _full_name(image: str) -> str:
    """Return an image's name with its tag, and without the default registry."""
    image = image.removeprefix("docker.io/").removeprefix("library/")
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def _created_at(name: str, value: str, records: Records) -> int:
    named = [record for record in records if value in (record.name, f"{record.name}@{record.host}")]
    named = named or [record for record in records if value and record.id.startswith(value)]
    if len(named) != 1:
        problem = f"filter {name!r} names {'several containers' if named else 'no container'} by {value!r}"
        raise UsageError(problem, "give NAME@HOST or an id, as 'plait ps -o wide' shows them")
    return named[0].created_at


def _before(value: str, records: Records) -> Test:
    created_at = _created_at("before", value, records)
    return lambda record: record.created_at < created_at


def _since(value: str, records: Records) -> Test:
    created_at = _created_at("since", value, records)
    return lambda record: record.created_at > created_at


def _overlap(name: str, value: str) -> Callable[[PortRange, int], bool]:
    """Return a test of the ports of a range that begin at a number."""
    parts = _PORTS.fullmatch(value)
    if parts is None or not int(parts[1]) <= int(parts[2] or parts[1]) <= 65535:
        raise UsageError(f"filter {name!r} can't be {value!r}", "give ports like 80, 53/udp or 8000-8080")
    first, last, protocol = int(parts[1]), int(parts[2] or parts[1]), parts[3] or "tcp"
    return lambda ports, start: (
        ports.protocol == protocol and first < start + ports.count and 0 < start <= last
    )


def _publish(value: str, _: Records) -> Test:
    has = _overlap("publish", value)
    return lambda record: record.has_process and any(has(one, one.host_port) for one in record.published)


def _expose(value: str, _: Records) -> Test:
    has = _overlap("expose", value)
    return lambda record: (
        record.has_process and any(has(one, one.first) for one in (*record.exposed, *record.published))
    )


_TESTS: Mapping[str, Callable[[str, Records], Test]] = {
    "id": lambda value, _: lambda record: record.id.startswith(value),
    "name": _name,
    "label": _label,
    "status": _status,
    "health": _health,
    "exited": _exited,
    "ancestor": _ancestor,
    "before": _before,
    "since": _since,
    "volume": lambda value, _: lambda record: value in record.volumes,
    "network": lambda value, _: lambda record: value in record.networks,
    "publish": _publish,
    "expose": _expose,
    "is-task": _is_task,
}
NAMES = tuple(_TESTS)
