"""The state of this host's ports: derived from view, compiler and switch state, never from past events.

A port is up when the switch has confirmed its flows, and those of its policy: then packets flow, under that
policy, and not before.
"""

from collections.abc import Callable, Iterable
from time import monotonic

import msgspec

from plait.agent.engine import Engine
from plait.intent.errors import counted
from plait.model.compose.applications import project_option
from plait.model.entities import NO_INTERFACE, Endpoint, Network, Port, PortState, PortStatus, Subnet
from plait.model.networks.segments import physical_of
from plait.model.security.policy import Group, Rule
from plait.model.view.announced import endpoint_of
from plait.model.view.indexes import policy_slots
from plait.model.view.records import Attachment, Key, Tunnels, Uplinks
from plait.net.ovs.vswitch.report import is_missing_device


class PortVerdict(msgspec.Struct, frozen=True):
    """A port's status and endpoint: no status if it is not this host's, no endpoint if it can't be
    reached."""

    status: PortStatus | None
    endpoint: Endpoint | None


GONE = PortVerdict(None, None)


class PortEvaluator:
    """`is_group_complete`: whether a security group is fully read. `reported`: the last reported status."""

    def __init__(
        self,
        engine: Engine,
        device_problem: Callable[[Port], str | None],
        is_group_complete: Callable[[str], bool],
        reported: Callable[[str], PortStatus | None],
    ) -> None:
        self._engine = engine
        self._device_problem = device_problem
        self._is_group_complete = is_group_complete
        self._reported = reported
        self._of_policies: dict[str, tuple[Key, ...]] = {}
        self._in_step: dict[str, bool] = {}
        self.is_switch_ready = False

    def judge_all(self, ids: Iterable[str]) -> dict[str, PortVerdict | None]:
        """See `judge`; state that many ports share is checked once."""
        self._of_policies.clear()
        self._in_step.clear()
        return {id: self.judge(id) for id in ids}

    def judge(self, id: str) -> PortVerdict | None:
        """Return a port's verdict; None while the switch has not answered yet."""
        view = self._engine.view
        port = view.get(Port, id)
        if port is None:
            return GONE
        if disabled := self._disabled_reason(port):
            # Wait until the switch has removed the flows that let the port's packets pass.
            return self._not_up(port, PortState.DOWN, disabled) if self._engine.is_in_step else None
        reason = self._device_problem(port)
        if port.parent is not None and reason is None and view.endpoint(port.parent) is None:
            return self._not_up(
                port, PortState.DOWN, _missing_parent(port.parent, view.get(Port, port.parent))
            )
        if view.get(Attachment, id) is None:
            if reason is not None and _has_hypervisors_tap(port) and is_missing_device(reason):
                return self._not_up(port, PortState.DOWN, f"{NO_INTERFACE}, because its machine is shut off")
            if reason is not None:
                return self._not_up(port, PortState.ERROR, reason)
            if port.device is not None or port.has_patch_ports:
                # The device was plugged in a moment ago: the switch will report its number or a problem.
                return None
            wanted = id if port.name == id else f"{id} or {port.name}"
            reason = f"{NO_INTERFACE} with its MAC or external_ids:iface-id={wanted}; is its machine off?"
            return self._not_up(port, PortState.DOWN, reason)
        network, endpoint = view.get(Network, port.network), view.endpoint(id)
        if network is None or endpoint is None or not self.is_switch_ready:
            return None
        unknown = [group for group in port.groups if view.get(Group, group) is None]
        if not all(map(self._is_group_complete, unknown)):
            return None
        if unknown:
            reason = f"security group {unknown[0]} does not exist: remove the port from it"
            return self._not_up(port, PortState.ERROR, reason)
        if network.physical is not None:
            uplinks = view.get(Uplinks, "") or Uplinks()
            if reason := self._segment_problem(port, network, uplinks):
                return self._not_up(port, PortState.ERROR, reason)
            if uplinks.to(network) is None:
                return None
        elif network.transport not in dict((view.get(Tunnels, "") or Tunnels()).ofports):
            reason = f"this host has no {network.transport} tunnels: see option transports, and status"
            return self._not_up(port, PortState.ERROR, reason)
        owners = (Key("station", id), *self._policy_owners(endpoint.policy))
        failures = self._engine.compiler.failures
        if failures and (failed := [failures[owner] for owner in owners if owner in failures]):
            return self._not_up(port, PortState.ERROR, f"the port exceeds a limit of OpenFlow: {failed[0]}")
        refused = self._refusal_reasons(owners)
        if refused:
            return self._not_up(
                port, PortState.ERROR, f"the switch refuses {counted(len(refused), 'flow')}: {refused[0]}"
            )
        is_confirmed = self._engine.compiler.made_by(owners[0]) and self._engine.has_flows_of(owners[0])
        if not is_confirmed or not self._is_in_force(endpoint.policy):
            return None
        status = PortStatus(
            port=id,
            host=view.host,
            state=PortState.UP,
            sequence=port.sequence,
            took_ms=self._took_ms(port),
            mtu_bytes=view.mtu_bytes(network),
        )
        return PortVerdict(status, endpoint_of(port, view.host, endpoint.multicast, endpoint))

    # -- flows

    def _refusal_reasons(self, owners: Iterable[Key]) -> list[str]:
        """Return why the switch refuses these owners' flows, with one reason for each flow."""
        refusals = self._engine.switch.refusals
        if not refusals:
            return []
        made = {key for owner in owners for key in self._engine.compiler.made_by(owner)}
        return [refusal.reason for key, refusal in refusals.items() if key in made]

    def _is_in_force(self, policy: str) -> bool:
        """Whether the switch has all flows that a policy needs."""
        if not policy or self._engine.is_in_step:
            return True
        if policy not in self._in_step:
            self._in_step[policy] = all(map(self._engine.has_flows_of, self._policy_owners(policy)))
        return self._in_step[policy]

    def _policy_owners(self, policy: str) -> tuple[Key, ...]:
        """Return the owners of a policy's flows: the policy, its rules and slots, and members of sets."""
        if policy not in self._of_policies:
            view, readers = self._engine.view, self._engine.compiler.readers
            owners = {Key("policy", policy): None}
            for group in policy.split(",") if policy else ():
                for id, rule in view.members("rules", group).items():
                    owners[Key("rule", id)] = None
                    if isinstance(rule, Rule) and rule.address_set is not None:
                        owners.update(dict.fromkeys(policy_slots([policy], rule)))
                        owners.update(dict.fromkeys(readers(Key("ranks", rule.address_set))))
            self._of_policies[policy] = tuple(owners)
        return self._of_policies[policy]

    def _segment_problem(self, port: Port, network: Network, uplinks: Uplinks) -> str:
        """Return why a port is unreachable on this host's physical segment, and the remedy; else ""."""
        segment = uplinks.segment(network)
        if segment is None or physical_of(segment) not in dict(uplinks.ofports):
            known = " or ".join(repr(physical_of(segment)) for segment in network.segments)
            return f"this host has no uplink to {known}: see option bridge_mappings"
        for fixed in port.addresses:
            subnet = self._engine.view.get(Subnet, fixed.subnet)
            if subnet is not None and subnet.physical not in (None, physical_of(segment)):
                return (
                    f"{fixed.address} is only on physical network {subnet.physical!r}, but this host uses "
                    f"{segment}: give the port another address, or move it to a host on that network"
                )
        return ""

    def _disabled_reason(self, port: Port) -> str:
        """Return whether the port or its network is disabled, as a message with the remedy; else ""."""
        network = self._engine.view.get(Network, port.network)
        if not port.enabled and port.pod is not None and not port.groups:
            return "waiting until the controller of Kubernetes has put its pod's policies in force"
        if not port.enabled:
            command = f"plait port set {port.name} --enabled{project_option(port.project)}"
            return f"disabled: enable it with '{command}'"
        if network is not None and not network.enabled:
            command = f"plait network set {network.name} --enabled{project_option(network.project)}"
            return f"its network is disabled: enable it with '{command}'"
        return ""

    # -- statuses

    def _took_ms(self, port: Port) -> float | None:
        """Return the time until the port was up for the first time; later statuses of the port keep it."""
        received_at = self._engine.received_at.get(port.id)
        if received_at is not None:
            return round(1000 * (monotonic() - received_at), 3)
        reported = self._reported(port.id)
        return reported.took_ms if reported is not None and reported.sequence == port.sequence else None

    def _not_up(self, port: Port, state: PortState, reason: str) -> PortVerdict:
        status = PortStatus(
            port=port.id, host=self._engine.view.host, state=state, sequence=port.sequence, reason=reason
        )
        return PortVerdict(status, None)


def _missing_parent(id: str, parent: Port | None) -> str:
    if parent is None:
        return f"its parent has left this host: 'plait port set {id} --host HOST' completes that move"
    return f"its parent {parent.name!r} is not plugged in, or disabled"


def _has_hypervisors_tap(port: Port) -> bool:
    """Whether the port's device exists only while its machine runs. Nova names it after Neutron's UUID."""
    is_novas = len(port.name) == 36 and port.device == f"tap{port.name[:11]}"
    return port.tap_owner is None and (port.device is None or is_novas)
