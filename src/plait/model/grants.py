"""Grants: what the containers of a confined host may be. Pure.

    the host's admission ----+
    services placed on it ---+--> grants, by names --managers--> its confinement, by ids --> all hosts

`docs/design/confinement.md` has the reasons.
"""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.entities import DEFAULT_PROJECT, Entity

CONFINES = "confines"
"""The ability of an agent to check the announcements and packets of confined hosts."""

_CONTAINER_ID = re.compile(r"(docker-)?[0-9a-f]{12}")
_REPLACING = re.compile(r"^[0-9a-f]{12}_")
"""Compose gives a container this prefix while it replaces another."""
_NAMESAKE = re.compile(r"-[0-9a-f]{8}$")
"""A port has this suffix if another one has its name."""
_REPLICA = r"[-_]([0-9]+|run[-_][0-9a-f]+)"


class Grant(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The right to have containers in `networks` of a project, with these properties. All are names.

    `names`: DNS names. `services`: load balancers. `sites`: HTTP routes. In these three, `*` is any text.
    `workloads`: PROJECT/SERVICE of Compose, with the names that Compose gives and the groups that name it.
    `published`: NUMBER/PROTOCOL that its load balancers publish on all hosts. `domains`: labels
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

    def has_group(self, group: str) -> bool:
        return group in self.groups or group in self.added_groups

    def has_name(self, name: str) -> bool:
        """Whether an endpoint may have a DNS name. Every container has its own id as a name."""
        name = name.lower()
        forms = {name, _NAMESAKE.sub("", _REPLACING.sub("", name))}
        return bool(_CONTAINER_ID.fullmatch(name)) or any(
            is_among(form, self.names) or any(_is_of_workload(form, workload) for workload in self.workloads)
            for form in forms
        )


class Confinement(Entity, frozen=True, kw_only=True):
    """All that other hosts believe of a confined host. Only managers write it.

    `networks`: by their ids. `underlay_mtu_bytes`: the first that it has reported; None before that.
    `mesh_address`: its only address in the mesh; "" while it has none.
    """

    kind: ClassVar[str] = "confinement"

    host: str
    networks: dict[str, NetworkGrant] = msgspec.field(default_factory=dict)
    underlay_mtu_bytes: int | None = None
    mesh_address: str = ""

    def __post_init__(self) -> None:
        checks.name(self.host, "host")

    @property
    def id(self) -> str:
        return self.host


def is_among(name: str, patterns: Iterable[str]) -> bool:
    """Whether a name matches one of a grant's patterns, in any case."""
    return any(fnmatchcase(name.lower(), pattern.lower()) for pattern in patterns)


def _is_of_workload(name: str, workload: str) -> bool:
    project, _, service = map(re.escape, workload.lower().partition("/"))
    return re.fullmatch(f"{service}|{project}[-_]{service}{_REPLICA}", name) is not None
