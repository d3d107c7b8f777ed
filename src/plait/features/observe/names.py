"""Names as ids and back: the ports, security groups, networks and prefixes that a user or a report names."""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_network

from plait.intent.errors import Ambiguous, NotFound
from plait.intent.lookup import names
from plait.intent.policy.labels import labels
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Network, Port
from plait.model.observation import Cause, Sample, Selector
from plait.model.policy import Group
from plait.store.api import Reader
from plait.store.reads import read_all

_KINDS = (Port.kind, Group.kind, Network.kind)
_LIKE_ADDRESS = re.compile(r"\[?([0-9]+\.[0-9.]*|[0-9a-f]*:[0-9a-f.]*:[0-9a-f:.]*)(%\w*)?\]?(/\w*)?", re.I)

_REMEMBERED = 50_000


async def selector(store: Reader, project: str, texts: Iterable[str]) -> Selector:
    """Return the selector of any of `texts`. `port:`, `group:` or `network:` before a name states its kind.

    Raises NotFound, Ambiguous, Invalid.
    """
    found = sorted({await _resolve(store, project, text.strip()) for text in texts})
    ports, groups, networks, prefixes = (
        tuple(value for each, value in found if each == kind) for kind in (*_KINDS, "prefix")
    )
    return Selector(ports=ports, groups=groups, networks=networks, prefixes=prefixes)


async def _resolve(store: Reader, project: str, text: str) -> tuple[str, str]:
    """Return the kind, and the id or prefix."""
    if stated := re.fullmatch(rf"({'|'.join(_KINDS)})[:/](.*)", text, re.I | re.ASCII):
        kind = stated[1].lower()
        return kind, await _id(store, project, kind, stated[2].strip())
    if _LIKE_ADDRESS.fullmatch(text):
        address = spelling.address(text)
        _, slash, length = text.partition("/")
        return "prefix", str(checks.prefix(f"{address}/{length}") if slash else ip_network(address))
    found: dict[str, str] = {}
    for kind in _KINDS:
        with suppress(NotFound, Invalid):
            found[kind] = await _id(store, project, kind, text)
    if not found:
        way_out = "name one that 'plait port list', 'group list' or 'network list' shows, or an address"
        raise NotFound(f"project {project!r} has no port, security group or network {text!r}", way_out)
    if len(found) > 1:
        choices = " or ".join(f"{kind}:{text}" for kind in found)
        raise Ambiguous(f"{text!r} is a {' and a '.join(found)}", f"write {choices}")
    return found.popitem()


async def _id(store: Reader, project: str, kind: str, ref: str) -> str:
    if kind == Port.kind:
        return (await names.resolve(store, Port, project, ref))[0].id
    if kind == Group.kind:
        return (await names.resolve(store, Group, project, ref))[0].id
    return (await names.resolve(store, Network, project, ref))[0].id


class Names:
    """`ports` and `groups`: names by id. Each is read once, so it outlasts its port or group.

    Ports of other projects have no name.
    """

    def __init__(self, store: Reader, project: str) -> None:
        self._store = store
        self._project = project
        self.ports: dict[str, str | None] = {}
        self.groups: dict[str, str] = {}

    async def read(self, samples: Sequence[Sample], causes: Iterable[Cause] = ()) -> None:
        """Read the names that these need. Raises StoreError."""
        groups = {each.group for each in (*causes, *(sample.cause for sample in samples)) if each.group}
        self.groups |= await labels(self._store, groups - self.groups.keys())
        if len(self.ports) > _REMEMBERED:
            self.ports.clear()
        ports = {end.port for each in samples for end in (each.source, each.destination) if end.port}
        ports -= self.ports.keys()
        found = await read_all(self._store, [key for id in ports if (key := names.record_key(Port, id))])
        records = (decode(Port, item.value) for item in found.values())
        self.ports |= dict.fromkeys(ports) | {
            port.id: port.name for port in records if port.project == self._project
        }
