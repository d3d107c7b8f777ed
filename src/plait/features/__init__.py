"""The features around the core, one folder each, and the hooks by which they attach to it.

A feature is a unit of the source, and no option: every host has all of them. `FEATURES` lists those that
use hooks. Encryption, DNS, the fast path and per-port limits build on each other, so `wiring.py` constructs
their parts.

Rule 1: the core imports this module, and nothing from a feature's folder; this module imports no layer.
Rule 2: a feature exists because `FEATURES` names it; importing a module registers nothing.
Rule 3: no feature can be switched off, because a host without one would ignore a part of the intent.
Rule 4: a feature's module is imported when its hook is first used, so a command loads only what it needs.
Rule 5: tables, registers and app numbers are declared centrally (`flows/`, `apps/catalogue.py`), and a
feature's priorities in its folder.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from importlib import import_module
from typing import Any, Generic, NamedTuple, NewType, TypeVar

T = TypeVar("T")

FeatureKey = NewType("FeatureKey", str)
"""A kind of key that a feature adds to views (`model/view/records.py`)."""


def load(path: str) -> Any:
    """Return the object at "feature.module:attribute"."""
    module, _, attribute = path.partition(":")
    return getattr(import_module(f"{__name__}.{module}"), attribute)


class HookPath:
    """Each feature that lists it has a value at "module:attribute" in its folder."""

    def __init__(self, path: str) -> None:
        self.path = path


class Hook(Generic[T]):
    """The features' values at a path. The layer that calls them declares the hook, with their type."""

    def __init__(self, at: HookPath) -> None:
        self._at = at

    @cached_property
    def _values(self) -> list[T]:
        return [load(f"{feature.name}.{self._at.path}") for feature in FEATURES if self._at in feature.hooks]

    def __iter__(self) -> Iterator[T]:
        """Yield the features' values, in the order of `FEATURES`."""
        return iter(self._values)


class Placed(NamedTuple, Generic[T]):
    """An entry for an ordered table of the core: `before` the first entry of that name, or else last."""

    entry: T
    before: str = ""


def merged(table: Iterable[T], additions: Iterable[Placed[T]], name_of: Callable[[T], str]) -> tuple[T, ...]:
    """Return a table with the features' entries. Raises ValueError if one of their places is unknown."""
    entries = list(table)
    for entry, before in additions:
        entries.insert([*map(name_of, entries)].index(before) if before else len(entries), entry)
    return tuple(entries)


RECORDS = HookPath("records:KINDS")
"""Kinds of records in the store."""
VIEW = HookPath("view:EXTENSION")
"""Kinds of records in a host's view, and all that a host has to follow because of them."""
SOURCES = HookPath("view:SOURCE")
"""A further prefix of the store that hosts follow."""
PORT_TAPS = HookPath("flows:TAP")
"""Actions within the core's flows of a port. A feature's own apps are in `apps/catalogue.py`."""
PRIORITIES = HookPath("priorities:PRIORITIES")
"""The priorities of its flows, as one class for each table (`flows/priority.py`)."""
PARTS = HookPath("agent:parts")
"""Parts for the driver of an agent or of a controller."""
OPTIONS = HookPath("options:OPTIONS")
"""Options of the agent."""
API = HookPath("operations:API")
"""REST resources, and the changes that only admins may make."""
WEBSOCKETS = HookPath("api:HANDLER")
"""A path of the API that takes WebSockets."""
STREAMS = HookPath("api:STREAM")
"""A path of the API with events that are made only as fast as the client takes them."""
MANIFEST = HookPath("manifest:KINDS")
"""Kinds of objects in the files of `plait apply`."""
PORT_FIELDS = HookPath("manifest:PORT_FIELD")
"""An annex of a port, as a field of the port in such files."""
PORT_FLAGS = HookPath("operations:port_flags")
"""A decorator with options of `plait port create`, which adds their values to the `settings`."""
DIAGNOSIS = HookPath("diagnose:DIAGNOSIS")
"""Contributions to events, `plait why` and `plait trace`."""
STATUS = HookPath("states:overviews")
"""Objects whose state is a part of `plait status`."""
OPENINGS = HookPath("host:openings")
"""Ports that the host's firewall must allow, for `plait cluster firewall`."""
GRANTS = HookPath("grants:RULES")
"""Its objects that a confined host may write."""
LABEL_USES = HookPath("holding:settle")
"""The end of its objects of labels after their last container (`intent/label_objects.py`)."""
REMOVAL = HookPath("host:remove")
"""The removal of its parts from a host that leaves. Raises MachineError, NamespaceUnusable, OSError."""


class Command(NamedTuple):
    """A command of `plait`, which is the attribute `name` of the feature's `operations.py`.

    `before`: the command that follows it in the reference. `heading`: its section of `plait --help-all`.
    """

    name: str
    help: str
    heading: str
    before: str = ""
    before_in_heading: str = ""


class Feature(NamedTuple):
    """A folder of this package, the hooks that it uses, and its commands.

    `label`: its label of containers, whose `FeatureLabel` is at "label:LABEL" (see `frontends/engines`).
    `label_options`: the further labels LABEL.OPTION.
    """

    name: str
    hooks: tuple[HookPath, ...]
    commands: tuple[Command, ...] = ()
    label: str = ""
    label_options: tuple[str, ...] = ()


_ENDPOINTS, _SECURITY = "Networks and endpoints", "Security groups"
_CHECKS = "Check and troubleshoot"
_ACCESS = "Load balancing and external access"

FEATURES = (
    Feature(
        "metadata",
        (RECORDS, VIEW, SOURCES, PRIORITIES, PARTS, OPTIONS, API, PORT_FIELDS, PORT_FLAGS, DIAGNOSIS),
        (
            Command(
                "metadata",
                "User data and SSH keys for cloud-init.",
                _ENDPOINTS,
                before="router",
                before_in_heading="qos",
            ),
        ),
    ),
    Feature(
        "chains",
        (RECORDS, VIEW, SOURCES, PRIORITIES, PARTS, API, MANIFEST, DIAGNOSIS, STATUS),
        (
            Command("chain", "Service chains: steer traffic through functions.", _SECURITY, before="connect"),
            Command("function", "Firewalls and other functions of chains.", _SECURITY, before="connect"),
        ),
    ),
    Feature(
        "mirrors",
        (RECORDS, VIEW, PORT_TAPS, PRIORITIES, PARTS, API, MANIFEST, DIAGNOSIS),
        (Command("mirror", "Port mirroring to another port or a collector.", _ENDPOINTS, before="group"),),
    ),
    Feature(
        "devices",
        (
            *(RECORDS, VIEW, SOURCES, PRIORITIES, PARTS, OPTIONS),
            *(API, MANIFEST, DIAGNOSIS, STATUS, OPENINGS, REMOVAL),
        ),
        (Command("device", "Laptops and phones that join a network by WireGuard.", _ENDPOINTS, "group"),),
    ),
    Feature(
        "https",
        (RECORDS, PARTS, API, MANIFEST, DIAGNOSIS, STATUS, GRANTS, LABEL_USES, REMOVAL),
        (
            Command("http", "Host names at which services are served by HTTPS.", _ACCESS, before="floating"),
            Command(
                "proxy", "Run a reverse proxy with automatic HTTPS on this host.", _ACCESS, before="floating"
            ),
        ),
        label="plait.http",
        label_options=("allow", "users", "redirects", "backend", "sticky", "strip"),
    ),
    Feature(
        "forward",
        (RECORDS, VIEW, PRIORITIES, PARTS, WEBSOCKETS),
        (
            Command(
                "forward",
                "Forward a local TCP port to a container or service.",
                _ACCESS,
                before="qos",
                before_in_heading="floating",
            ),
        ),
    ),
    Feature(
        "logs",
        (RECORDS, PARTS, OPTIONS, STREAMS),
        (Command("logs", "The logs of containers or services on any host.", _CHECKS, "doctor", "doctor"),),
    ),
    Feature(
        "border",
        (RECORDS, VIEW, SOURCES, PRIORITIES, PARTS, OPTIONS, API, STATUS, OPENINGS, REMOVAL),
        (Command("bgp", "BGP EVPN to racks and other clusters.", "Hosts and daemons", before="gossip"),),
    ),
    Feature("domains", (VIEW, PRIORITIES, OPTIONS)),
    Feature("plugins", (VIEW, PRIORITIES, PARTS, OPTIONS, DIAGNOSIS)),
    Feature("direct", (PRIORITIES,)),
    Feature("on_demand", (PRIORITIES,)),
    Feature("port_limits", (PRIORITIES,)),
    Feature(
        "observe",
        (API,),
        (
            Command(
                "observe",
                "Connections and drops on all hosts, as they happen.",
                _CHECKS,
                "connectivity-test",
                "events",
            ),
        ),
    ),
    Feature(
        "suggest",
        (RECORDS, PARTS, API, STATUS),
        (Command("suggest", "Write rules for the traffic that is seen.", _SECURITY, before="connect"),),
    ),
    Feature(
        "traffic",
        (API,),
        (Command("traffic", "Who talks to whom, by group, service and name.", _CHECKS, "events", "events"),),
    ),
    Feature(
        "alerts",
        (RECORDS, PARTS, API),
        (
            Command("problem", "List present and past problems, or accept one.", _CHECKS, "events", "audit"),
            Command(
                "maintenance",
                "Announce planned work on a host or an application.",
                _CHECKS,
                "events",
                "audit",
            ),
            Command("notify", "Send problems to ntfy, Slack, Discord or a URL.", _CHECKS, "events", "audit"),
        ),
    ),
    Feature(
        "metrics",
        (),
        (Command("metrics", "Metrics of this host, for Prometheus.", _CHECKS, "events", "audit"),),
    ),
)
