"""Rate limits and DSCP marks, which QoS policies set for networks, ports, floating IPs and routers."""

from collections.abc import Collection, Hashable, Iterable
from typing import Any, ClassVar

from neutron.db.qos.models import QosNetworkPolicyBinding
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants, directory
from neutron_lib.services.qos import constants as qos_constants

from plait.model.networks.qos import Qos
from plait_neutron.sync.kind import Kind, Row, Spec


class LimitedKind(Kind[Spec]):
    """A kind that QoS policies apply to. Its rows have the `limits` that follow from their policy.

    They are None without a policy. A policy without rules has empty limits, which replace inherited ones.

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


def limits_of_networks(context: Context, ids: Collection[str]) -> dict[str, Qos | None]:
    """Return the limits of those of these networks that have a policy."""
    binding = QosNetworkPolicyBinding
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(binding.network_id, binding.policy_id)
        policies = dict(found.filter(binding.network_id.in_(ids)).all())
    limits = _limits(context, set(policies.values()))
    return {id: limits.get(policy) for id, policy in policies.items()}


def _limits(context: Context, policies: Collection[str]) -> dict[str | None, Qos]:
    """Return the limits of policies, by id."""
    if not policies or (plugin := directory.get_plugin(constants.QOS)) is None:
        return {}
    found = plugin.get_policies(context, filters={"id": list(policies)})
    return {policy["id"]: _limits_of(policy["rules"]) for policy in found}


def _limits_of(rules: Iterable[Row]) -> Qos:
    """Return the limits that QoS rules set. `sync/unsupported.py` names the other rules."""
    fields: dict[str, int | None] = {}
    for rule in rules:
        if rule["type"] == qos_constants.RULE_TYPE_BANDWIDTH_LIMIT:
            fields[f"{rule['direction']}_kbit_s"] = rule["max_kbps"]
            fields[f"{rule['direction']}_burst_kbit"] = rule["max_burst_kbps"] or None
        elif rule["type"] == qos_constants.RULE_TYPE_DSCP_MARKING:
            fields["dscp"] = rule["dscp_mark"]
    return Qos(**fields)
