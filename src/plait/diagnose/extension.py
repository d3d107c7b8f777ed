"""The interface by which a feature takes part in diagnosis."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from plait.diagnose.live.summaries import RecordLens, Summary
    from plait.diagnose.why import Question, WhyVerdict
    from plait.features import Placed
    from plait.flows.flow import Flow
    from plait.flows.packet import Packet
    from plait.intent.lookup.stored_view import Stored
    from plait.model.entities import Entity, LiveHost, Port
    from plait.model.health.faults import Fault
    from plait.model.security.sites import Site
    from plait.model.security.verdict import Attempt
    from plait.model.view.records import Key
    from plait.model.view.view import View
    from plait.store.api import Store


class ObjectOverview(NamedTuple):
    """The state of a feature's object, for `plait status`; its `problems` may also be notices."""

    kind: str
    name: str
    project: str
    condition: str
    problems: tuple["Fault", ...]


class Detour(NamedTuple):
    """A feature's effect on a connection. `reason`: why it drops the packets; "" if it does not."""

    notes: tuple[str, ...] = ()
    reason: str = ""


class Diagnosis:
    """A feature's part of diagnosis. All methods contribute nothing by default."""

    summaries: Sequence["Placed[type[Summary]]"] = ()
    """Its kinds of rows in the topology and in events."""

    def describe(self, lens: "RecordLens", record: "Entity") -> "Summary | None":
        """Return the summary of a record, if that is one of the feature's objects."""
        return None

    async def trace_notes(self, store: "Store", sender: "Port", receiver: "Port | None") -> list[str]:
        """Return notes for the trace of a packet between two ports."""
        return []

    async def refusal(self, store: "Store", port: "Port", *, is_external: bool) -> str:
        """Return why a port takes no part in a connection, whatever its rules are; "" if it does.

        `is_external`: the connection passes an external network.
        """
        return ""

    def separation(self, sender: "Port", receiver: "Port") -> str:
        """Return why no packet passes from one port to another, whatever their rules are; "" if one may."""
        return ""

    def group_of(self, port: "Port") -> str:
        """Return the security group by which a rule should name one of the feature's own ports; else ""."""
        return ""

    def sites(self, records: Callable[[type[Any]], Iterable[Any]]) -> Iterable["Site"]:
        """Return the sites of a project, whose `records` of each kind are given."""
        return ()

    async def sites_at(self, store: "Store", port: "Port") -> Iterable[tuple["Site", int]]:
        """Return the sites that a port serves, each with its TCP port for it."""
        return ()

    async def why_name(
        self,
        store: "Store",
        project: str,
        name: str,
        question: "Question",
        *,
        source: str,
        client: str | None,
    ) -> "WhyVerdict | None":
        """Return the verdict if the feature serves `name`. The sender is `client`, or else `source`."""
        return None

    # -- for a feature whose flows do not follow from the store alone

    def complete(self, view: "View") -> list[str]:
        """Add its records to a view that was made from the store; return notes on those that it can't add."""
        return []

    def drop_reason(self, view: "View", flow: "Flow", owner: "Key") -> str:
        """Return why a flow drops packets, if that is one of the feature's."""
        return ""

    def caveats(self, hosts: Iterable["LiveHost"]) -> Iterable[str]:
        """Return notes for a connection that passes according to the store, which has these live hosts."""
        return ()

    # -- for a feature that sends packets through further ports

    def ports_passed(self, stored: "Stored") -> Iterable[str]:
        """Return the keys of the ports that packets may pass, according to the records read so far."""
        return ()

    def detour(
        self, stored: "Stored", unready: Mapping[str, str], ends: tuple["Port", "Port"], attempt: "Attempt"
    ) -> Detour:
        """Return its effect on a connection between two ports. `unready`: why ports are not up, by id."""
        return Detour()

    def return_port(self, view: "View", port: str, packet: "Packet") -> str | None:
        """Return the port by which a packet comes back that a host has delivered to `port`, if any."""
        return None

    def name_behind(self, stored: "Stored", port: str) -> str | None:
        """Return the name of the function that such a packet has passed, by its `return_port`."""
        return None
