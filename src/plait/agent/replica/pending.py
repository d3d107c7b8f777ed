"""A change of a host's own record that the store may lack. Pure.

Operators change a container's port, too: they disable it, or add a security group. So a change names the
fields and the groups that the host has set, and leaves all others as the store has them.
"""

import msgspec
from msgspec.structs import replace

from plait.model.codec import decode, encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, Port
from plait.model.routing.external import Publication
from plait.store import keys
from plait.store.kinds import key_of


class Pending(msgspec.Struct, frozen=True, omit_defaults=True):
    """`value` None: the record is removed. `is_new`: the store is not known to have had the record.

    `fields`, and `groups` that were added or removed: see above. Only ports have them.
    """

    value: bytes | None
    is_new: bool = False
    fields: frozenset[str] = frozenset()
    groups: frozenset[str] = frozenset()

    def with_change(self, before: Port, after: Port) -> "Pending":
        """Return the sum of this change and a further one."""
        fields = {name for name in Port.__struct_fields__ if getattr(before, name) != getattr(after, name)}
        groups = set(before.groups) ^ set(after.groups)
        return Pending(encode(after), self.is_new, self.fields | (fields - {"groups"}), self.groups | groups)

    def applied_to(self, stored: bytes | None) -> bytes | None:
        """Return the record with this change; None also if an operator has deleted it. Raises Invalid."""
        if self.value is None or stored is None:
            return self.value if self.is_new else None
        if not self.fields and not self.groups:
            return stored
        ours, theirs = decode(Port, self.value), decode(Port, stored)
        groups = tuple(sorted((set(theirs.groups) - self.groups) | (set(ours.groups) & self.groups)))
        fields = self.fields.intersection(Port.__struct_fields__)  # A later version may have named others.
        return encode(replace(theirs, groups=groups, **{name: getattr(ours, name) for name in fields}))


def followed_key(thing: Entity) -> str:
    """Return the key of the record or copy by which hosts follow an object."""
    if isinstance(thing, Port):
        return keys.bound(thing.host or "", thing.id)
    if isinstance(thing, Publication):
        return keys.publication_on_network(thing.network, thing.id)
    return key_of(thing)


def belongs_to(host: str, thing: Entity) -> bool:
    """Whether a host may change an object without the store."""
    if isinstance(thing, Publication) and thing.port is None:
        return False
    return isinstance(thing, Port | Publication | DockerNetwork) and thing.host == host
