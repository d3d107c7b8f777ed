"""A confined host's commit as the checks of its objects see it, and the hook for those of features."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from shlex import quote
from typing import Any, NamedTuple

import msgspec

from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import Rights
from plait.features import GRANTS, Hook
from plait.intent.errors import NotGranted
from plait.model.cluster.grants import Grant
from plait.model.entities import AddressPair, Entity, FixedAddress, Network, Port, Subnet
from plait.model.networks.addresses import is_reserved
from plait.store import keys


@dataclass(frozen=True, slots=True)
class Commit:
    """The store `before` and `after` a commit of `host`. Its checks raise NotGranted."""

    host: str
    rights: Rights
    before: Reading
    after: Reading

    def require(self, is_allowed: object, action: str) -> None:
        """`action` completes "may not …"."""
        if not is_allowed:
            raise self.refusal(action)

    def refusal(self, action: str, remedy: str = "do that on a host that is not confined") -> NotGranted:
        return NotGranted(f"the confined host {self.host} may not {action[:200]}", remedy)

    async def lacking(self, network: str, option: str = "", value: str = "") -> NotGranted:
        """Return the refusal that names a missing grant in a network (an id)."""
        if (known := await self.before.find(Network, keys.network(network))) is None:
            return self.refusal(f"use the unknown network {network!r}")
        action = f"use {f'{option} {value!r} in ' if option else ''}network {known.name!r}"
        flags = Grant(project=known.project, networks=(known.name,)).as_options()
        flags += f" --{option} {quote(value[:253])}" if option and value.isprintable() else ""
        return self.refusal(action, f"to grant it, run 'plait host confine {self.host} {flags}' on a manager")

    async def grant_in(self, network: str, project: str) -> Grant:
        if (grant := self.rights.grants.get(network)) is None:
            raise await self.lacking(network)
        self.require(grant.project == project, f"use project {project!r}")
        return grant

    async def owns(self, port: str | None) -> bool:
        """Whether a port (an id) was the host's before this commit, or is afterwards."""
        key = keys.bound(self.host, port or "")
        return bool(port) and bool(await self.before.value(key) or await self.after.peek(key))

    async def own_port(self, id: str | None) -> Port:
        if (port := await self.after.find(Port, keys.bound(self.host, id or ""))) is None:
            raise self.refusal(f"use port {id!r}, which is not its own")
        return port

    def sets_only(self, free: Collection[str], before: Entity | None, after: Entity) -> None:
        """All other fields stay, or have their defaults. So a new field is refused until it is listed."""
        for field in changed_fields(before, after):
            self.require(field in free, f"set {field!r} of a {after.kind}")

    async def may_claim(self, network: str, addresses: Iterable[FixedAddress]) -> None:
        """Check addresses, except for their claims. Gateways, resolvers and shared addresses lack one."""
        for fixed in addresses:
            subnet = await self.before.find(Subnet, keys.subnet(network, fixed.subnet))
            pairs = (await self.before.peek_below(keys.address_pairs.prefix(network))).values()
            shared = (pair for value in pairs for pair in msgspec.json.decode(value, type=list[AddressPair]))
            self.require(
                subnet is not None
                and ip_address(fixed.address) in ip_network(subnet.prefix)
                and fixed.address == str(ip_address(ip_address(fixed.address).packed)) != subnet.gateway
                and fixed.address != subnet.resolver
                and not is_reserved(ip_address(fixed.address), ip_network(subnet.prefix))
                and all(ip_network(pair.prefix) != ip_network(fixed.address) for pair in shared),
                f"take the address {fixed.address!r}",
            )


def changed_fields(before: Entity | None, after: Entity) -> list[str]:
    """Return the fields that differ. For a new object, those are the optional fields that are set."""
    if before is not None:
        return [name for name in after.__struct_fields__ if getattr(before, name) != getattr(after, name)]
    return [
        field.name
        for field in msgspec.structs.fields(after)
        if not field.required
        and getattr(after, field.name)
        != (field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory())
    ]


Check = Callable[[Commit, Any, Any], Awaitable[None]]
"""Gets an object before and after a commit; None: it does not exist."""


class SiteRules(NamedTuple):
    """A feature's objects that `Grant.sites` grants. The last two return the sites that are needed."""

    type: type[Entity]
    label: str
    check: Check
    of_object: Callable[[Any], Iterable[str]]
    of_labels: Callable[[Mapping[str, str]], Iterable[str]]


SITE_RULES: Hook[SiteRules] = Hook(GRANTS)
