"""The method and path of each operation. Everything else about a resource follows from its operation.

The placeholders of a path, behind the project, are the operation's first arguments.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from plait import features
from plait.api.hooks import FEATURE_API
from plait.api.resource import P, Resource, collection
from plait.api.token_operations import token
from plait.operations.cluster.host_uplink import host_uplink
from plait.operations.cluster.hosts import host
from plait.operations.cluster.membership import (
    accept,
    accept_losses,
    controllers,
    encrypt,
    members,
    retire_controller,
)
from plait.operations.cluster.reach import gossip
from plait.operations.diagnose.audit import audit
from plait.operations.diagnose.connectivity import connectivity_test
from plait.operations.diagnose.events import events
from plait.operations.diagnose.flows import flows
from plait.operations.diagnose.status import status
from plait.operations.diagnose.trace import trace
from plait.operations.diagnose.who import who
from plait.operations.diagnose.why import why
from plait.operations.operation import Operation
from plait.operations.project.addresses import addresses
from plait.operations.project.applications import application
from plait.operations.project.containers import ps
from plait.operations.project.external import floating, publish, published, unpublish
from plait.operations.project.groups import group
from plait.operations.project.manifests import apply, diff, export
from plait.operations.project.networks import network
from plait.operations.project.ports import port
from plait.operations.project.projects import project
from plait.operations.project.qos import qos
from plait.operations.project.restrictions import restrictions
from plait.operations.project.routers import router
from plait.operations.project.rules import connect, connections, disconnect, rule
from plait.operations.project.services import backend, service
from plait.operations.project.subnets import subnet

ROOT = "/api/v1"


def _qos(item: str, kind: str) -> Iterator[Resource]:
    for method, verb in (("GET", "show"), ("PATCH", "set"), ("DELETE", "unset")):
        yield Resource(method, f"{item}/qos", qos[verb], (kind,))


_NETWORK = P + "/networks/{network}"
_PORT = P + "/ports/{port}"
_ROUTER = P + "/routers/{router}"
_GROUP = P + "/groups/{group}"
_ADDRESSES = P + "/address-groups/{group}"
_SERVICE = P + "/services/{service}"
_APPLICATION = P + "/applications/{application}"
_FLOATING = P + "/floating/{floating}"

_CORE = (
    Resource("GET", "/projects", project["list"]),
    *collection(_NETWORK, network),
    *_qos(_NETWORK, "network"),
    Resource("PUT", _NETWORK + "/sharing", network["share"]),
    Resource("DELETE", _NETWORK + "/sharing", network["unshare"]),
    Resource("GET", _NETWORK + "/foreign", network["foreign"]),
    *collection(P + "/subnets/{subnet}", subnet),
    *collection(_PORT, port),
    *_qos(_PORT, "port"),
    Resource("POST", _PORT + "/addresses", port["address add"]),
    Resource("DELETE", _PORT + "/addresses/{address}", port["address remove"]),
    Resource("GET", _PORT + "/who", who),
    Resource("GET", _PORT + "/libvirt", port["libvirt"]),
    *collection(_ROUTER, router),
    Resource("POST", _ROUTER + "/interfaces", router["interface add"]),
    Resource("DELETE", _ROUTER + "/interfaces/{subnet:path}", router["interface remove"]),
    Resource("POST", _ROUTER + "/routes", router["route add"]),
    Resource("DELETE", _ROUTER + "/routes/{prefix:path}", router["route remove"]),
    Resource("GET", _ROUTER + "/peers", router["peer list"]),
    Resource("POST", _ROUTER + "/peers", router["peer add"]),
    Resource("DELETE", _ROUTER + "/peers/{peer:path}", router["peer remove"]),
    Resource("PUT", _ROUTER + "/gateway", router["set-gateway"], without=("yes",)),
    Resource("DELETE", _ROUTER + "/gateway", router["unset-gateway"]),
    *_qos(_ROUTER, "router"),
    *collection(_FLOATING, floating),
    *_qos(_FLOATING, "floating"),
    Resource("PUT", _FLOATING + "/port", floating["assign"]),
    Resource("DELETE", _FLOATING + "/port", floating["release"]),
    Resource("GET", P + "/published", published["list"]),
    Resource("POST", P + "/published", publish, arguments=("port", "number")),
    Resource("GET", P + "/published/{published:path}", published["show"]),
    Resource("DELETE", P + "/published/{published:path}", unpublish),
    *collection(_GROUP, group),
    Resource("POST", _GROUP + "/members", group["member add"], without=("from",)),
    Resource("DELETE", _GROUP + "/members/{port}", group["member remove"], without=("from",)),
    Resource("GET", P + "/rules", rule["list"]),
    Resource("POST", _GROUP + "/rules", rule["add"]),
    Resource("DELETE", _GROUP + "/rules/{rule}", rule["remove"]),
    *collection(_ADDRESSES, addresses),
    Resource("POST", _ADDRESSES + "/prefixes", addresses["add"], without=("from",)),
    Resource("DELETE", _ADDRESSES + "/prefixes/{prefix:path}", addresses["remove"], without=("from",)),
    Resource("GET", P + "/restrictions", restrictions),
    Resource("GET", P + "/connections", connections),
    Resource("PUT", P + "/connections/{one}/{other}", connect),
    Resource("DELETE", P + "/connections/{one}/{other}", disconnect),
    *collection(_SERVICE, service),
    Resource("POST", _SERVICE + "/backends", backend["add"]),
    Resource("PATCH", _SERVICE + "/backends/{port}", backend["set"]),
    Resource("DELETE", _SERVICE + "/backends/{port}", backend["remove"]),
    Resource("PUT", _SERVICE + "/backends/{port}/drain", backend["drain"]),
    Resource("DELETE", _SERVICE + "/backends/{port}/drain", backend["undrain"]),
    *collection(_APPLICATION, application),
    Resource("PUT", _APPLICATION + "/services/{service}", application["place"]),
    Resource("DELETE", _APPLICATION + "/services/{service}", application["forget"]),
    Resource("POST", _APPLICATION + "/end", application["end"]),
    Resource("GET", P + "/containers", ps, without=("all",)),
    Resource("GET", P + "/export", export),
    Resource("POST", P + "/diff", diff, without=("more_files",), only_reads=True),
    Resource("POST", P + "/apply", apply, without=("more_files", "yes")),
    Resource("GET", P + "/why", why, explains_way=True),
    Resource("GET", P + "/trace", trace, without=("live",), explains_way=True),
    Resource("POST", P + "/trace", trace, ("--live",), explains_way=True),
    Resource("GET", P + "/events", events),
    *collection("/hosts/{host}", host),
    Resource("GET", P + "/host-uplink", host_uplink["show"]),
    Resource("PUT", "/host-uplink", host_uplink["enable"]),
    Resource("PATCH", "/host-uplink", host_uplink["reserve"]),
    Resource("PATCH", "/host-uplink/networks", host_uplink["set"]),
    Resource("DELETE", "/host-uplink", host_uplink["disable"]),
    Resource("GET", "/controllers", controllers),
    Resource("DELETE", "/controllers/{name}", retire_controller),
    Resource("GET", "/status", status),
    Resource("GET", "/flows", flows),
    Resource("POST", "/connectivity-tests", connectivity_test),
    Resource("GET", "/store/audit", audit),
    Resource("POST", "/store/acceptances", accept),
    Resource("POST", "/store/accepted-losses", accept_losses),
    Resource("POST", "/mesh/encryption", encrypt),
    Resource("POST", "/hosts/{host}/confinement", host["confine"]),
    Resource("GET", "/mesh/keys", host["keys"]),
    Resource("POST", "/mesh/keys", host["rotate-key"]),
    Resource("GET", "/gossip/members", gossip["members"]),
    Resource("GET", "/gossip/keys", gossip["keys"], without=("rotate", "timeout")),
    Resource("POST", "/gossip/keys", gossip["keys"], ("--rotate",)),
    Resource("GET", "/cluster", members),
    Resource("GET", "/tokens", token["list"], is_secret=True),
    Resource("POST", P + "/tokens", token["create"], is_secret=True),
    Resource("DELETE", "/tokens/{token}", token["delete"], is_secret=True),
)
RESOURCES = features.merged(
    _CORE,
    (features.Placed(resource, each.before) for each in FEATURE_API for resource in each.resources),
    lambda resource: resource.command,
)


def resource_of(operation: Operation | None, values: Mapping[str, Any]) -> Resource | None:
    """Return the resource whose rights a command line needs; None if the API does not offer its operation."""
    flags = {flag for each in getattr(operation, "params", ()) if values.get(each.name) for flag in each.opts}
    resources = [each for each in RESOURCES if each.operation is operation]
    return next((each for each in resources if flags.intersection(each.fixed)), next(iter(resources), None))
