"""Grants: what the containers of a confined host may be. Pure.

    the host's admission ----+
    services placed on it ---+--> grants, by names --managers--> its confinement, by ids --> all hosts

`docs/design/confinement.md` has the reasons.
"""

import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from shlex import quote
from typing import ClassVar

import msgspec
from msgspec.structs import replace

from plait.model import checks
from plait.model.entities import DEFAULT_PROJECT, Entity, Port

CONFINES = "confines"
"""The ability of an agent to check the announcements and packets of confined hosts."""

_OPTIONS = {"networks": "network", "groups": "group", "names": "name", "workloads": "name"}
_OPTIONS |= {"services": "service", "sites": "site", "published": "publish", "domains": "domains"}
"""The lists of a grant, with their options in commands."""
_CONTAINER_ID = re.compile(r"(docker-)?[0-9a-f]{12}")
_REPLACING = re.compile(r"^[0-9a-f]{12}_")
"""Compose gives a container this prefix while it replaces another."""
_NAMESAKE = re.compile(r"-[0-9a-f]{8}$")
"""A port has this suffix if another one has its name."""
_REPLICA = r"([-_][0-9]+|[-_]run[-_][0-9a-f]+)?"


class Grant(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The right to have containers in `networks` of a project, with these properties. All are names.

    `names`: DNS names. `services`: load balancers. `sites`: HTTP routes. The first two are for `is_among`.
    `workloads`: PROJECT/SERVICE of Compose, with the names that Compose gives and the groups that name it.
    `published`: [IP:]PORT/PROTO that its load balancers publish on all hosts. `domains`: labels
    `plait.domains`, whose groups managers create.
    """

    project: str = DEFAULT_PROJECT
    networks: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    sites: tuple[str, ...] = ()
    published: tuple[str, ...] = ()
    domains: tuple[str, ...] = ()

    def has_workload(self, workload: str) -> bool:
        """Whether a port may have this `Port.workload`, which for a plain container is its name."""
        return workload in self.workloads if "/" in workload else is_among(workload, self.names)

    def without(self, granted: "Grant") -> "Grant":
        """Return the entries that another grant does not cover."""
        return replace(
            self,
            **{
                field: tuple(v for v in getattr(self, field) if not is_among(v, getattr(granted, field)))
                for field in _OPTIONS
            },
        )

    def as_options(self) -> str:
        """Return it as options of `plait host confine`."""
        words = [
            f"--{option} {quote(value)}"
            for field, option in _OPTIONS.items()
            for value in getattr(self, field)
        ]
        return " ".join(words if self.project == DEFAULT_PROJECT else [*words, f"--project {self.project}"])


class NetworkGrant(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A confined host's rights in one network. Groups and services are ids.

    `addresses`: those of its ports, and its spare ones. `added_groups`: those that an operator has given its
    ports. `withdrawn_groups`: those that its ports still have from a former grant.
    """

    addresses: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    added_groups: tuple[str, ...] = ()
    withdrawn_groups: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    ports: tuple[tuple[str, str], ...] = ()
    """The id and the MAC of each stored port, which no other confined host can then announce."""
    project: str = DEFAULT_PROJECT

    def has_group(self, group: str) -> bool:
        return group in self.groups or group in self.added_groups

    def has_name(self, name: str) -> bool:
        """Whether an endpoint may have a DNS name. Every container has its own id as a name."""
        name = name.lower()
        if name in self.names and checks.is_alias(name):
            return True  # Hosts judge a proxy's hundreds of aliases again at each change of an endpoint.
        forms = {name, _NAMESAKE.sub("", _REPLACING.sub("", name))}
        return bool(_CONTAINER_ID.fullmatch(name)) or any(
            is_among(form, self.names) or any(_is_of_workload(form, workload) for workload in self.workloads)
            for form in forms
        )


class Confinement(Entity, frozen=True, kw_only=True):
    """All that other hosts believe of a confined host. Only managers write it.

    `networks`: by their ids. `underlay_mtu_bytes`: the first that it has reported; None before that.
    `mesh_address`: its only address in the mesh; "" while it has none.
    `address`: the public one at which managers last saw it, if any.
    """

    kind: ClassVar[str] = "confinement"

    host: str
    networks: dict[str, NetworkGrant] = msgspec.field(default_factory=dict)
    underlay_mtu_bytes: int | None = None
    mesh_address: str = ""
    address: str = ""

    def __post_init__(self) -> None:
        checks.name(self.host, "host")

    @property
    def id(self) -> str:
        return self.host


def joined(grants: Sequence[Grant]) -> Grant:
    """Return one grant with all entries of several, in the project of the first."""
    entries = {field: {value for grant in grants for value in getattr(grant, field)} for field in _OPTIONS}
    return replace(grants[0], **{field: tuple(sorted(values)) for field, values in entries.items()})


def merged(grants: Iterable[Grant]) -> tuple[Grant, ...]:
    """Return the same rights as one grant for each network."""
    by_network: dict[tuple[str, str], list[Grant]] = {}
    for grant in grants:
        for network in grant.networks:
            by_network.setdefault((grant.project, network), []).append(replace(grant, networks=(network,)))
    return tuple(joined(by_network[network]) for network in sorted(by_network))


def published_entries(number: int, protocol: str, listen: Sequence[str] = ()) -> list[str]:
    """Return the entries of `Grant.published` for a port at these addresses, or at all."""
    return [f"{address}:{number}/{protocol}" for address in listen] or [f"{number}/{protocol}"]


def foreign_traffic(port: Port) -> str:
    """Return why a port can't work on a confined host, to follow its name; "" if it can."""
    reasons = {
        "belongs to a proxy": port.is_auxiliary,
        "belongs to a device": port.is_of_device,
        "belongs to Kubernetes": port.pod,
        "migrates": port.migration,
        "sends from other addresses": not port.security or port.address_pairs or port.has_unknown_addresses,
    }
    return next((reason for reason, applies in reasons.items() if applies), "")


def is_among(name: str, patterns: Iterable[str]) -> bool:
    """Whether a name matches one of a grant's patterns, in any case.

    `*` and `?` match no dot, or `api*` would grant `api.example.com`, which Plait answers before the DNS.
    """
    with_its_dots = (pattern for pattern in patterns if pattern.count(".") == name.count("."))
    return " " not in name and any(fnmatchcase(name.lower(), pattern.lower()) for pattern in with_its_dots)


def _is_of_workload(name: str, workload: str) -> bool:
    project, _, service = map(re.escape, workload.lower().partition("/"))
    return re.fullmatch(f"{service}|{project}[-_]{service}{_REPLICA}", name) is not None
