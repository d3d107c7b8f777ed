"""The service plugin of port chains, loaded as `plait-sfc` beside `flow_classifier`.

It replaces networking-sfc's plugin, which hides a driver's reason for refusing an update.
"""

from collections.abc import Callable
from typing import Any, ClassVar, NoReturn

from networking_sfc.db.sfc_db import ChainGroupAssoc, SfcDbPlugin
from networking_sfc.extensions import servicegraph, sfc, tap
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.model.checks import Invalid
from plait_neutron import sync
from plait_neutron.kinds.network import TUNNELS
from plait_neutron.sfc.chains import ChainKind
from plait_neutron.sfc.groups import GroupKind, check_pair, groups_with, ports_of
from plait_neutron.sync.kind import Row

_GROUPS, _CHAINS = GroupKind(), ChainKind()


class PlaitSfcPlugin(SfcDbPlugin):
    """Each request is checked in its own transaction, after networking-sfc has written it."""

    supported_extension_aliases: ClassVar = [sfc.SFC_EXT, servicegraph.SG_EXT, tap.TAP_EXT]
    path_prefix = sfc.SFC_PREFIX
    _filter_validation_support = False

    def __init__(self) -> None:
        super().__init__()
        sync.register(_GROUPS)
        sync.register(_CHAINS)

    def create_port_pair(self, context: Context, port_pair: Row) -> Any:
        with db_api.CONTEXT_WRITER.using(context):
            pair = super().create_port_pair(context, port_pair)
            sync.refuse_impossible(lambda each: _check_pair(context, each), pair)
        return pair

    def create_port_pair_group(self, context: Context, port_pair_group: Row) -> Any:
        return _write(context, _GROUPS.name, None, super().create_port_pair_group, port_pair_group)

    def update_port_pair_group(self, context: Context, id: str, port_pair_group: Row) -> Any:
        return _write(context, _GROUPS.name, id, super().update_port_pair_group, port_pair_group)

    def delete_port_pair_group(self, context: Context, id: str) -> None:
        super().delete_port_pair_group(context, id)
        sync.changed(_GROUPS.name, id)

    def create_port_chain(self, context: Context, port_chain: Row) -> Any:
        return _write(context, _CHAINS.name, None, super().create_port_chain, port_chain)

    def update_port_chain(self, context: Context, id: str, port_chain: Row) -> Any:
        return _write(context, _CHAINS.name, id, super().update_port_chain, port_chain)

    def delete_port_chain(self, context: Context, id: str) -> None:
        super().delete_port_chain(context, id)
        sync.changed(_CHAINS.name, id)

    def create_service_graph(self, context: Context, service_graph: Row) -> NoReturn:
        raise sync.Impossible(reason="a packet takes one chain: put all its functions into one port chain")


def _write(context: Context, kind: str, id: str | None, write: Callable[..., Row], body: Row) -> Row:
    """Create an object, or update the one with `id`. Conflicts from before the request do not refuse it."""
    with db_api.CONTEXT_WRITER.using(context):
        admin = context.elevated()
        known = set() if id is None else _conflicts(admin, kind, id)
        written = write(context, body) if id is None else write(context, id, body)
        context.session.flush()
        if new := _conflicts(admin, kind, written["id"]) - known:
            raise sync.Impossible(reason=min(new))
    sync.changed(kind, written["id"])
    return written


def _conflicts(admin: Context, kind: str, id: str) -> set[str]:
    """Return the reasons why Plait can't carry out a group with its chain, or a chain."""
    found: set[str] = set()
    chains, of_groups = [id], admin.session.query(ChainGroupAssoc.portchain_id)
    try:
        if kind == _GROUPS.name:
            chains = [chain for (chain,) in of_groups.filter_by(portpairgroup_id=id)]
            for group in _GROUPS.read(admin, [id]):
                _GROUPS.wanted(group)
                for other in groups_with(admin, list(group["ports"])) - {id}:
                    found.add(f"a port is in group {other}, too: give the machine other ports, or subports")
        for chain in _CHAINS.read(admin, chains) if chains else ():
            _CHAINS.wanted(chain)
            found.update(_CHAINS.left_out(chain))
            for group in chain["port_pair_groups"]:
                if of_groups.filter_by(portpairgroup_id=group).count() > 1:
                    found.add(f"group {group} is in another chain: create a group with other ports")
    except Invalid as error:
        found.add(str(error))
    return found


def _check_pair(user: Context, pair: Row) -> None:
    check_pair(pair)
    core = directory.get_plugin()
    for port in core.get_ports(user, filters={"id": list(ports_of(pair))}):
        network = core.get_network(user.elevated(), port["network_id"])
        if network.get("provider:network_type") not in TUNNELS:
            raise Invalid(f"port {port['id']} is on a physical network: choose a network with tunnels")
        # A function sends with the addresses of others, which only a network's owner may allow.
        if not user.is_admin and {network["project_id"], port["project_id"]} != {user.project_id}:
            raise Invalid(f"port {port['id']} or its network belongs to another project: choose your own")
