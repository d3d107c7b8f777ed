"""An agent's view in place of a store that can't be reached: its records, and how to describe them.

The view is a part of the store: the networks of one host, and all that its ports need.
"""

from collections.abc import Iterator, Sequence
from typing import NoReturn

import msgspec

from plait.intent.cluster.silent_hosts import since_text
from plait.model.codec import encode
from plait.model.security.policy import Action, Group
from plait.store import keys
from plait.store.api import Compare, Put, Revision, Snapshot, StoreError, Write
from plait.store.certificate_errors import certificate_remedy
from plait.store.memory import MemoryStore

CALL = "without_store"
REFUSAL_CALL = "store_refusal"
RECOVERY = "start the store, or restore the connection to it"
CLUSTER_RECOVERY = "start the managers, or run 'plait cluster recover' on one host if they are lost for good"
REMOVED = "this host was removed from the cluster"
REJOIN = "run 'plait cluster token' on a manager, and 'plait cluster join TOKEN' here"
_HOSTS_SHOWN = 5


class AgentView(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's answer to `CALL`. Times are in seconds since 1970.

    `since`: when the agent lost the store. If not `is_since_exact`, it is the start of an agent that was down
    then, or the present if the agent's watches have not noticed the loss yet.
    `silent`: hosts without a sign of life, and since when. `unknown_groups`: the security groups of other
    hosts' ports that `records` lack, by id. `newest_copy`: the host with the newest one, if they differ.
    """

    host: str
    reason: str
    since: float
    is_since_exact: bool = True
    has_gossip: bool = False
    is_cluster: bool = False
    silent: dict[str, float | None] = {}
    records: dict[str, bytes] = {}
    unknown_groups: tuple[str, ...] = ()
    newest_copy: str = ""

    @property
    def remedy(self) -> str:
        if self.reason == REMOVED:
            return REJOIN
        if remedy := certificate_remedy(self.reason):
            return remedy
        if self.newest_copy:
            return f"{CLUSTER_RECOVERY}; {self.newest_copy} has the newest copy"
        return CLUSTER_RECOVERY if self.is_cluster else RECOVERY

    @property
    def outage(self) -> str:
        """Like "the store is unreachable since …, host h1 is silent since …"."""
        hosts = [f"host {name} is silent{since_text(since)}" for name, since in sorted(self.silent.items())]
        if more := len(hosts[_HOSTS_SHOWN:]):
            hosts[_HOSTS_SHOWN:] = [f"and {more} more"]
        cause = REMOVED if self.reason == REMOVED else f"the store is unreachable{self.since_text}"
        return ", ".join([cause, *hosts])

    @property
    def warning(self) -> str:
        """The outage and its remedy, with the reason if the store runs."""
        reason = f"; {self.reason}" if certificate_remedy(self.reason) else ""
        return f"{self.outage}{reason}: {self.remedy}"

    def after_failure(self, cause: str) -> "AgentView":
        """Return the view for a command that has just failed with `cause`.

        The agent's reason is as old as the outage, and the store may have started or stopped since.
        """
        is_alike = certificate_remedy(cause) == certificate_remedy(self.reason)
        return self if is_alike or self.reason == REMOVED else msgspec.structs.replace(self, reason=cause)

    @property
    def since_text(self) -> str:
        return since_text(self.since) + ("" if self.is_since_exact else " or earlier")

    def caveats(self) -> Iterator[str]:
        """Yield the limits of an answer from this view, and of the cluster meanwhile."""
        yield f"this answer is from the agent of {self.host}, which knows only its own part of the cluster"
        if self.reason == REMOVED:
            yield "its containers still run, but other hosts may shut it out, and then look dead from here"
            return
        if self.has_gossip:
            yield "networks and rules are as old as the outage; hosts and endpoints are current, by gossip"
        else:
            yield "networks, rules, other hosts and their endpoints are as old as the outage"
        yield "traffic, DNS, rules and published ports still work, and containers start; changes are refused"


class ViewStore(MemoryStore):
    """The records of a view; it takes no writes. `missed_groups`: unknown groups whose rules were read."""

    def __init__(self, view: AgentView) -> None:
        super().__init__()
        self.missed_groups: set[str] = set()
        self._view = view
        self._unknown = {keys.group.folder(id): id for id in view.unknown_groups}
        first = Revision(1)
        self._contents.restore(first, ((key, value, first, None) for key, value in view.records.items()))

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        """An unknown group allows everything, so that `plait who` leaves out no sender."""
        for id in filter(None, map(self._unknown.get, prefixes)):
            self.missed_groups.add(id)
            self._contents.apply([Put(keys.group(id), encode(Group(id=id, name=id, ingress=Action.ALLOW)))])
        return await super().snapshots(prefixes)

    async def problems(self) -> tuple[str, ...]:
        return (f"{self._view.reason}: {self._view.remedy}",)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> NoReturn:
        await self.grant(0)

    async def grant(self, ttl_s: float) -> NoReturn:
        raise StoreError("an agent's view can't be changed", self._view.remedy)
