"""Port chains. Their flow classifiers are the classifiers of a chain of Plait."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_network
from typing import NamedTuple

from msgspec.structs import replace
from networking_sfc.db.flowclassifier_db import FlowClassifier
from networking_sfc.db.sfc_db import ChainClassifierAssoc, PortChain
from networking_sfc.extensions.flowclassifier import FLOW_CLASSIFIER_EXT
from networking_sfc.extensions.sfc import SFC_EXT
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.features.chains.model import Chain, ChainEnd, Classifier, Function
from plait.intent import Intent, InUse
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait_neutron.kinds.entities import named, neutron_ids
from plait_neutron.sfc.groups import GroupKind
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.plain import PlainKind, with_ports


class ChainSpec(NamedTuple):
    """A chain. Its classifiers name ports without their networks."""

    position: int
    is_one_way: bool
    functions: tuple[str, ...]
    classifiers: frozenset[Classifier]


class _Router(NamedTuple):
    """The networks and prefixes of a router's interfaces. `has_egress`: it has a gateway or static routes."""

    networks: frozenset[str]
    prefixes: tuple[str, ...]
    has_egress: bool


class ChainKind(PlainKind[ChainSpec]):
    """Plait has a chain while the ports of one of its classifiers are bound."""

    name = "port_chain"
    plugin = SFC_EXT
    model = PortChain
    depends_on = ("port", "router", "port_pair_group")

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return chains, each with its `groups` and `classifiers`, their `ports`, and the `routers` there."""
        rows = []
        for chain in super().read(context, ids):
            of_chain = {"id": chain["flow_classifiers"]}
            get = directory.get_plugin(FLOW_CLASSIFIER_EXT).get_flow_classifiers
            classifiers = get(context, filters=of_chain) if chain["flow_classifiers"] else []
            ports = with_ports(context, {id for each in classifiers for id in _ports_of(each)})
            groups = list(GroupKind().read(context, chain["port_pair_groups"]))
            routers = _routers(context, {each["network_id"] for each in ports.values()})
            rows.append(
                {**chain, "classifiers": classifiers, "ports": ports, "groups": groups, "routers": routers}
            )
        return rows

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        if kind != "port":
            return self.versions(context)
        ends = FlowClassifier.logical_source_port, FlowClassifier.logical_destination_port
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(ChainClassifierAssoc.portchain_id).join(FlowClassifier)
            return {id for end in ends for (id,) in found.filter(end.in_(list(rows)))}

    def wanted(self, row: Row) -> ChainSpec | None:
        is_one_way = not row["chain_parameters"].get("symmetric")
        asked = tuple(map(_classifier, row["classifiers"]))
        functions = tuple(row["port_pair_groups"])
        # The model checks the limits.
        Chain(
            id=row["id"],
            name=row["id"],
            sources=(),
            targets=(),
            functions=functions,
            position=row["chain_id"],
            classifiers=asked,
            is_one_way=is_one_way,
        )
        pairs = (pair for group in row["groups"] for pair in group["pairs"])
        if not is_one_way and any(each["ingress"] == each["egress"] for each in pairs):
            raise Invalid("in a symmetric chain the port identifies the direction: give each port pair two")
        if any(not row["ports"].keys().isdisjoint(each["ports"]) for each in row["groups"]):
            raise Invalid("a flow classifier names a port of the chain's own port pairs: choose another")
        bound = frozenset(
            each for each in asked if all(row["ports"][end.port]["plugged_at"] for end in each.ends)
        )
        return ChainSpec(row["chain_id"], is_one_way, functions, bound) if bound else None

    def left_out(self, row: Row) -> Iterable[str]:
        passed = {port["network_id"] for group in row["groups"] for port in group["ports"].values()}
        for each in row["classifiers"]:
            for reason in _conflicts(each, row, passed):
                yield f"flow classifier {each['id']}: {reason}"

    def needs(self, row: Row) -> Iterable[Ref]:
        yield from (Ref("port", id) for id in row["ports"])
        yield from (Ref("port_pair_group", id) for id in row["port_pair_groups"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, ChainSpec]:
        chains = await plait.chains.list() if ids is None else await named(plait, Chain, ids)
        functions = await neutron_ids(plait, Function, (id for each in chains for id in each.functions))
        ports = await neutron_ids(plait, Port, (end.port for each in chains for end in each.ends))

        def known(end: ChainEnd) -> ChainEnd:
            return ChainEnd("", ports.get(end.port, ""))

        return {
            each.name: ChainSpec(
                each.position,
                each.is_one_way,
                tuple(functions.get(id, "") for id in each.functions),
                frozenset(
                    replace(one, source=known(one.source), target=one.target and known(one.target))
                    for one in each.classifiers or ()
                ),
            )
            for each in chains
        }

    async def create(self, plait: Intent, specs: Mapping[str, ChainSpec]) -> None:
        for id, spec in specs.items():
            await plait.chains.create(
                id,
                position=spec.position,
                is_one_way=spec.is_one_way,
                functions=spec.functions,
                classifiers=sorted(spec.classifiers, key=repr),
            )

    async def change(self, plait: Intent, id: str, before: ChainSpec, after: ChainSpec) -> None:
        if (before.position, before.is_one_way) != (after.position, after.is_one_way):
            await self.remove(plait, id)  # `settle` creates it again.
            return
        try:
            await plait.chains.set(
                id, functions=after.functions, classifiers=sorted(after.classifiers, key=repr)
            )
        except InUse:
            # Two chains may each wait for a function that the other one gives up.
            if kept := [each for each in before.functions if each in after.functions]:
                await plait.chains.set(id, functions=kept)
            else:
                await self.remove(plait, id)
            raise

    async def remove(self, plait: Intent, id: str) -> None:
        await plait.chains.delete(id)


def _ports_of(classifier: Row) -> list[str]:
    return list(filter(None, (classifier["logical_source_port"], classifier["logical_destination_port"])))


def _classifier(row: Row) -> Classifier:
    """Raises Invalid."""
    if not row["logical_source_port"]:
        raise Invalid(f"flow classifier {row['id']} has no logical source port: create one that has")

    def prefix(end: str) -> str | None:
        given = row[f"{end}_ip_prefix"]
        return str(ip_network(given, strict=False)) if given else None

    def ports(end: str) -> tuple[int, int] | None:
        first, last = row[f"{end}_port_range_min"], row[f"{end}_port_range_max"]
        return None if first is None and last is None else (first or 0, 65535 if last is None else last)

    target = row["logical_destination_port"]
    return Classifier(
        source=ChainEnd("", row["logical_source_port"]),
        target=ChainEnd("", target) if target else None,
        version=6 if row["ethertype"] == constants.IPv6 else 4,
        protocol=Protocol(row["protocol"] or Protocol.ANY),
        source_prefix=prefix("source"),
        target_prefix=prefix("destination"),
        source_ports=ports("source"),
        target_ports=ports("destination"),
    )


def _conflicts(classifier: Row, chain: Row, passed: Collection[str]) -> Iterator[str]:
    """Yield the reasons why packets of a classifier are dropped, or miss the chain."""
    networks = [chain["ports"][id]["network_id"] for id in _ports_of(classifier)]
    for own, other in ((own, other) for own in networks for other in sorted(passed) if own != other):
        if not any({own, other} <= each.networks for each in chain["routers"]):
            yield f"its packets need a router between the networks {own} and {other}: add both to one"
    if len(networks) != 1:
        return
    routers = [each for each in chain["routers"] if networks[0] in each.networks]
    to = _classifier(classifier).target_prefix
    is_inside = to is not None and any(
        span(one).covers(span(to)) for each in routers for one in each.prefixes
    )
    if not is_inside and any(each.has_egress for each in routers):
        yield (
            "packets that leave by a gateway or a static route can't take a chain: name a destination port, "
            "or a destination prefix within one subnet"
        )


def _routers(context: Context, networks: Collection[str]) -> list[_Router]:
    """Return the routers that have an interface on one of these networks."""
    core, of_routers = directory.get_plugin(), {"device_owner": list(constants.ROUTER_INTERFACE_OWNERS)}
    there = core.get_ports(context, filters={"network_id": list(networks), **of_routers}) if networks else ()
    ids = [each["device_id"] for each in there]
    routers = []
    for router in directory.get_plugin(plugins.L3).get_routers(context, filters={"id": ids}) if ids else ():
        ports = core.get_ports(context, filters={"device_id": [router["id"]], **of_routers})
        subnets = [each["subnet_id"] for port in ports for each in port["fixed_ips"]]
        routers.append(
            _Router(
                frozenset(each["network_id"] for each in ports),
                tuple(each["cidr"] for each in core.get_subnets(context, filters={"id": subnets})),
                bool(router["external_gateway_info"] or router["routes"]),
            )
        )
    return routers
