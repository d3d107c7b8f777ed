"""Port pair groups. Each is a function of Plait, and its port pairs are the members."""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from networking_sfc.db.sfc_db import PortPair, PortPairGroup
from networking_sfc.extensions.sfc import SFC_EXT
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.features.chains.model import MAX_MEMBERS, Function, FunctionMode, OnFailure
from plait.intent import Intent, Taken
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait_neutron.kinds.entities import named, neutron_ids
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.plain import PlainKind, with_ports


class FunctionSpec(NamedTuple):
    """The ingress and egress port of each member. As with Open vSwitch's driver, a member gets frames for
    its own MAC, and packets are dropped while there is none."""

    members: frozenset[tuple[str, str]]
    mode: FunctionMode = FunctionMode.ROUTER
    on_failure: OnFailure = OnFailure.DROP


class GroupKind(PlainKind[FunctionSpec]):
    """A port pair is a member while both of its ports are bound to one host."""

    name = "port_pair_group"
    plugin = SFC_EXT
    model = PortPairGroup

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return groups, each with its `pairs` and their `ports`."""
        rows = []
        for group in super().read(context, ids):
            named_pairs = {"id": group["port_pairs"]}
            sfc = directory.get_plugin(SFC_EXT)
            pairs = sfc.get_port_pairs(context, filters=named_pairs) if group["port_pairs"] else []
            ports = with_ports(context, {id for each in pairs for id in ports_of(each)})
            rows.append({**group, "pairs": pairs, "ports": ports})
        return rows

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        return groups_with(context, list(rows))

    def wanted(self, row: Row) -> FunctionSpec:
        _check(row)
        hosts = {id: port["plugged_at"] for id, port in row["ports"].items()}
        pairs = map(ports_of, row["pairs"])
        return FunctionSpec(
            frozenset(each for each in pairs if hosts[each[0]] and hosts[each[0]] == hosts[each[1]])
        )

    def needs(self, row: Row) -> Iterable[Ref]:
        return (Ref("port", id) for id in row["ports"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, FunctionSpec]:
        functions = await plait.functions.list() if ids is None else await named(plait, Function, ids)
        ports = await neutron_ids(plait, Port, (port for each in functions for _, port in each.places))
        return {
            each.name: FunctionSpec(
                frozenset((ports.get(one.ingress, ""), ports.get(one.egress, "")) for one in each.members),
                each.mode,
                each.on_failure,
            )
            for each in functions
        }

    async def create(self, plait: Intent, specs: Mapping[str, FunctionSpec]) -> None:
        for id, spec in specs.items():
            await plait.functions.create(id, sorted(spec.members), mode=spec.mode, on_failure=spec.on_failure)

    async def change(self, plait: Intent, id: str, before: FunctionSpec, after: FunctionSpec) -> None:
        try:
            members = sorted(after.members)
            await plait.functions.set(id, members=members, mode=after.mode, on_failure=after.on_failure)
        except Taken:
            # Two functions may each wait for a port that the other one gives up.
            await plait.functions.set(id, members=sorted(before.members & after.members))
            raise

    async def remove(self, plait: Intent, id: str) -> None:
        await plait.functions.delete(id)


def ports_of(pair: Row) -> tuple[str, str]:
    """Return the ingress and the egress port of a port pair."""
    return pair["ingress"], pair["egress"]


def groups_with(context: Context, ports: Collection[str]) -> set[str]:
    """Return the groups that have one of these ports."""
    group = PortPair.portpairgroup_id
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(group).filter(PortPair.ingress.in_(ports) | PortPair.egress.in_(ports))
        return {id for (id,) in found if id is not None}


def check_pair(pair: Row) -> None:
    """Raise Invalid if the pair's machine expects a header that Plait does not add."""
    if correlation := pair["service_function_parameters"].get("correlation"):
        raise Invalid(
            f"functions get packets without an {correlation.upper()} header: leave out 'correlation'"
        )


def _check(row: Row) -> None:
    """Raise Invalid if Plait can't have this group."""
    parameters, pairs = row["port_pair_group_parameters"], row["pairs"]
    if row["tap_enabled"]:
        raise Invalid("a function can't be passive: create a tap service instead")
    if set(parameters.get("lb_fields") or ()) not in (set(), {"ip_src", "ip_dst"}):
        raise Invalid("both addresses of a packet select its port pair: leave out 'lb_fields'")
    if any(any(each.values()) for each in (parameters.get("ppg_n_tuple_mapping") or {}).values() if each):
        raise Invalid("a function must keep the addresses of packets: leave out 'ppg_n_tuple_mapping'")
    if len(pairs) > MAX_MEMBERS:
        raise Invalid(f"a group has at most {MAX_MEMBERS} port pairs: remove some")
    if len({each["service_function_parameters"].get("weight", 1) for each in pairs}) > 1:
        raise Invalid("port pairs share the load equally: give them one weight")
    if sum(len(set(ports_of(each))) for each in pairs) > len(row["ports"]):
        raise Invalid("two port pairs of the group have a port in common: give each its own")
    if len({tuple(row["ports"][id]["network_id"] for id in ports_of(each)) for each in pairs}) > 1:
        raise Invalid("a group has one network for all ingress ports and one for all egress ports: use these")
    for each in pairs:
        check_pair(each)
