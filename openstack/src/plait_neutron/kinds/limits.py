"""Rate limits and DSCP marks, which Neutron's QoS policies set for networks, ports and floating IPs."""

from collections.abc import Collection, Hashable, Iterable
from typing import Any, ClassVar

from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants, directory
from neutron_lib.services.qos import constants as qos_constants

from plait.intent import Intent
from plait.intent.networks.qos import QosChange, QosTarget
from plait.model.qos import Qos, TrafficDirection
from plait_neutron.sync.kind import Kind, Row, Spec


class LimitedKind(Kind[Spec]):
    """A kind that QoS policies apply to. Its rows have the `limits` that follow from their policy.

    `binding` is the table of policies by object, and `bound` the name of its column with the objects' ids.
    """

    binding: ClassVar[Any]
    bound: ClassVar[str]

    def policies(self, context: Context, ids: Collection[str] | None = None) -> dict[str, str]:
        """Return the policy of each object that has one: of these, or of all."""
        thing = getattr(self.binding, self.bound)
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(thing, self.binding.policy_id)
            return dict((found if ids is None else found.filter(thing.in_(ids))).all())

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with the limits, since not every rule raises its policy's revision."""
        versions = super().versions(context)
        policies = self.policies(context)
        limits = _limits(context, set(policies.values()))
        for id in versions.keys() & policies.keys():
            versions[id] = versions[id], limits.get(policies[id])
        return versions

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        rows = list(super().read(context, ids))
        policies = self.policies(context, ids)
        limits = _limits(context, set(policies.values()))
        return [{**row, "limits": limits.get(policies.get(row["id"]))} for row in rows]


def _limits(context: Context, policies: Collection[str]) -> dict[str | None, Qos | None]:
    """Return the limits of policies, by id."""
    if not policies:
        return {}
    found = directory.get_plugin(constants.QOS).get_policies(context, filters={"id": list(policies)})
    return {policy["id"]: _limits_of(policy["rules"]) for policy in found}


def _limits_of(rules: Iterable[Row]) -> Qos | None:
    """Return the limits that QoS rules set. `sync/unsupported.py` names the other rules."""
    fields: dict[str, int | None] = {}
    for rule in rules:
        if rule["type"] == qos_constants.RULE_TYPE_BANDWIDTH_LIMIT:
            fields[f"{rule['direction']}_kbit_s"] = rule["max_kbps"]
            fields[f"{rule['direction']}_burst_kbit"] = rule["max_burst_kbps"] or None
        elif rule["type"] == qos_constants.RULE_TYPE_DSCP_MARKING:
            fields["dscp"] = rule["dscp_mark"]
    return Qos(**fields) if fields else None


async def set_limits(plait: Intent, kind: QosTarget, id: str, qos: Qos | None) -> None:
    """Replace all limits of an object by these."""
    wanted = qos or Qos()
    change = QosChange(
        ingress=wanted.limit(TrafficDirection.INGRESS),
        egress=wanted.limit(TrafficDirection.EGRESS),
        dscp=wanted.dscp,
    )
    await plait.limits.set(kind, id, change)
