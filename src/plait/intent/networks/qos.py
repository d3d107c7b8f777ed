"""Rate limits and DSCP marks of ports, networks, floating IPs and routers."""

from collections.abc import Callable
from enum import StrEnum
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change
from plait.intent.external.floating import FloatingAddresses
from plait.intent.objects import InProject
from plait.model.entities import Network, Port
from plait.model.networks.qos import Qos
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.store.api import Revision

Limited = Port | Network | FloatingAddress | Router


class QosTarget(StrEnum):
    """Objects with rate limits: a port, all ports of a network without limits of their own, the traffic of a
    floating IP, or that through a router's gateway."""

    PORT = "port"
    NETWORK = "network"
    FLOATING = "floating"
    ROUTER = "router"


class QosChange(msgspec.Struct, frozen=True, kw_only=True):
    """A change of limits; UNSET keeps a value, None removes it. A rate is kbit/s and kbit of burst."""

    ingress: tuple[int, int | None] | UnsetType | None = UNSET
    egress: tuple[int, int | None] | UnsetType | None = UNSET
    dscp: int | UnsetType | None = UNSET

    def of(self, before: Qos | None) -> Qos | None:
        """Return the changed limits; None if none is left. Raises Invalid."""
        fields: dict[str, Any] = {}
        for name, rate in (("ingress", self.ingress), ("egress", self.egress)):
            if rate is not UNSET:
                fields[f"{name}_kbit_s"], fields[f"{name}_burst_kbit"] = rate or (None, None)
        if self.dscp is not UNSET:
            fields["dscp"] = self.dscp
        after = msgspec.structs.replace(before or Qos(), **fields)
        return None if after == Qos() else after


class Limits(InProject):
    """The rate limits and DSCP marks of the objects of one project."""

    async def set(self, kind: QosTarget, ref: str, change: QosChange) -> Limited:
        """Change the limits of a port, network, floating IP or router, given by name, id or the floating
        IP's address.

        Raises NotFound, Invalid.
        """
        return await self._change(kind, ref, change.of)

    async def replace(self, kind: QosTarget, ref: str, qos: Qos | None) -> Limited:
        """Replace all limits. A port with an empty `Qos` is free of its network's. Raises NotFound."""
        return await self._change(kind, ref, lambda _: qos)

    async def unset(self, kind: QosTarget, ref: str) -> Limited:
        """Remove all limits. Raises NotFound."""
        return await self.replace(kind, ref, None)

    async def get(self, kind: QosTarget, ref: str) -> Limited:
        """Raises NotFound."""
        return (await self._find(kind, ref))[0]

    async def _change(self, kind: QosTarget, ref: str, change: Callable[[Qos | None], Qos | None]) -> Limited:
        async def make(failed: Failed) -> Plan[Limited]:
            before, revision = await self._find(kind, ref)
            return plan_change(before, msgspec.structs.replace(before, qos=change(before.qos)), revision)

        return await carry_out(self.store, make, f"limits of {kind} {ref!r}")

    async def _find(self, kind: QosTarget, ref: str) -> tuple[Limited, Revision]:
        match kind:
            case QosTarget.PORT:
                return await self._resolve(Port, ref)
            case QosTarget.NETWORK:
                return await self._resolve(Network, ref)
            case QosTarget.ROUTER:
                return await self._resolve(Router, ref)
            case QosTarget.FLOATING:
                return await FloatingAddresses(self.store, self.project).find(ref)
