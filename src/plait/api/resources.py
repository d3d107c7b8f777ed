"""The method and path of each command. Everything else about a resource follows from its command.

The placeholders of a path, behind the project, are the command's first arguments.
"""

from collections.abc import Iterator
from dataclasses import dataclass

ROOT = "/api/v1"
P = "/projects/{project}"


@dataclass(frozen=True, slots=True)
class Resource:
    """`command` may end with arguments and flags that are fixed for this resource."""

    method: str
    path: str
    command: str
    without: tuple[str, ...] = ()
    """Fields that the command has, and the resource has not."""
    arguments: tuple[str, ...] = ()
    """Fields for the parts of an argument that takes several values of different meaning."""
    only_reads: bool = False
    """The method is POST only because the question needs a body."""
    is_secret: bool = False
    """Only admins may use it."""
    explains_way: bool = False
    """The answer shows the rules on a packet's path, so it is refused if the path enters another project."""

    @property
    def is_safe(self) -> bool:
        return self.method == "GET" or self.only_reads

    @property
    def is_of_project(self) -> bool:
        return self.path.startswith(P)

    @property
    def collection(self) -> str | None:
        """The attribute of `Intent` that finds the object that the path names first, if that has an ETag."""
        name, names_one, _ = self.path.removeprefix(P).partition("/{")
        return name[1:].replace("-", "_") if names_one and name not in ("/connections", "/tokens") else None


def _collection(item: str, command: str) -> Iterator[Resource]:
    collection = item.rpartition("/")[0]
    yield Resource("GET", collection, f"{command} list")
    yield Resource("POST", collection, f"{command} create")
    yield Resource("GET", item, f"{command} show")
    yield Resource("PATCH", item, f"{command} set")
    yield Resource("DELETE", item, f"{command} delete")


def _qos(item: str, kind: str) -> Iterator[Resource]:
    yield Resource("GET", f"{item}/qos", f"qos show {kind}")
    yield Resource("PATCH", f"{item}/qos", f"qos set {kind}")
    yield Resource("DELETE", f"{item}/qos", f"qos unset {kind}")


_NETWORK = P + "/networks/{network}"
_PORT = P + "/ports/{port}"
_ROUTER = P + "/routers/{router}"
_GROUP = P + "/groups/{group}"
_ADDRESSES = P + "/address-groups/{group}"
_SERVICE = P + "/services/{service}"
_FLOATING = P + "/floating/{floating}"

RESOURCES = (
    Resource("GET", "/projects", "project list"),
    *_collection(_NETWORK, "network"),
    *_qos(_NETWORK, "network"),
    *_collection(P + "/subnets/{subnet}", "subnet"),
    *_collection(_PORT, "port"),
    *_qos(_PORT, "port"),
    Resource("POST", _PORT + "/addresses", "port address add"),
    Resource("DELETE", _PORT + "/addresses/{address}", "port address remove"),
    Resource("GET", _PORT + "/metadata", "metadata show", without=("user_data",)),
    Resource("PATCH", _PORT + "/metadata", "metadata set"),
    Resource("DELETE", _PORT + "/metadata", "metadata unset"),
    Resource("GET", _PORT + "/who", "who"),
    *_collection(_ROUTER, "router"),
    Resource("POST", _ROUTER + "/interfaces", "router interface add"),
    Resource("DELETE", _ROUTER + "/interfaces/{subnet:path}", "router interface remove"),
    Resource("POST", _ROUTER + "/routes", "router route add"),
    Resource("DELETE", _ROUTER + "/routes/{prefix:path}", "router route remove"),
    Resource("GET", _ROUTER + "/peers", "router peer list"),
    Resource("POST", _ROUTER + "/peers", "router peer add"),
    Resource("DELETE", _ROUTER + "/peers/{peer:path}", "router peer remove"),
    Resource("PUT", _ROUTER + "/gateway", "router set-gateway"),
    Resource("DELETE", _ROUTER + "/gateway", "router unset-gateway"),
    *(each for each in _collection(_FLOATING, "floating") if each.method != "PATCH"),
    *_qos(_FLOATING, "floating"),
    Resource("PUT", _FLOATING + "/port", "floating assign"),
    Resource("DELETE", _FLOATING + "/port", "floating release"),
    Resource("GET", P + "/published", "published list"),
    Resource("POST", P + "/published", "publish", arguments=("port", "number")),
    Resource("GET", P + "/published/{published:path}", "published show"),
    Resource("DELETE", P + "/published/{published:path}", "unpublish"),
    *_collection(_GROUP, "group"),
    Resource("POST", _GROUP + "/members", "group member add", without=("from",)),
    Resource("DELETE", _GROUP + "/members/{port}", "group member remove", without=("from",)),
    Resource("GET", P + "/rules", "rule list"),
    Resource("POST", _GROUP + "/rules", "rule add"),
    Resource("DELETE", _GROUP + "/rules/{rule}", "rule remove"),
    *_collection(_ADDRESSES, "addresses"),
    Resource("POST", _ADDRESSES + "/prefixes", "addresses add", without=("from",)),
    Resource("DELETE", _ADDRESSES + "/prefixes/{prefix:path}", "addresses remove", without=("from",)),
    Resource("GET", P + "/connections", "connections"),
    Resource("PUT", P + "/connections/{one}/{other}", "connect"),
    Resource("DELETE", P + "/connections/{one}/{other}", "disconnect"),
    *_collection(_SERVICE, "service"),
    Resource("POST", _SERVICE + "/backends", "backend add"),
    Resource("PATCH", _SERVICE + "/backends/{port}", "backend set"),
    Resource("DELETE", _SERVICE + "/backends/{port}", "backend remove"),
    Resource("PUT", _SERVICE + "/backends/{port}/drain", "backend drain"),
    Resource("DELETE", _SERVICE + "/backends/{port}/drain", "backend undrain"),
    *_collection(P + "/functions/{function}", "function"),
    *_collection(P + "/chains/{chain}", "chain"),
    *_collection(P + "/mirrors/{mirror}", "mirror"),
    Resource("GET", P + "/export", "export"),
    Resource("POST", P + "/diff", "diff", without=("more_files",), only_reads=True),
    Resource("POST", P + "/apply", "apply", without=("more_files", "yes")),
    Resource("GET", P + "/why", "why", explains_way=True),
    Resource("GET", P + "/trace", "trace", without=("live",), explains_way=True),
    Resource("POST", P + "/trace", "trace --live", explains_way=True),
    Resource("GET", P + "/observations", "observe"),
    Resource("GET", P + "/events", "events"),
    *_collection("/hosts/{host}", "host"),
    Resource("GET", P + "/host-uplink", "host-uplink show"),
    Resource("PUT", "/host-uplink", "host-uplink enable"),
    Resource("DELETE", "/host-uplink", "host-uplink disable"),
    Resource("GET", "/controllers", "controller list"),
    Resource("GET", "/status", "status"),
    Resource("GET", "/flows", "flows"),
    Resource("POST", "/connectivity-tests", "connectivity-test"),
    Resource("GET", "/store/audit", "audit"),
    Resource("POST", "/store/acceptances", "store accept"),
    Resource("POST", "/mesh/encryption", "cluster encrypt"),
    Resource("GET", "/mesh/keys", "host keys"),
    Resource("POST", "/mesh/keys", "host rotate-key"),
    Resource("GET", "/gossip/members", "gossip members"),
    Resource("GET", "/gossip/keys", "gossip keys", without=("rotate", "timeout")),
    Resource("POST", "/gossip/keys", "gossip keys --rotate"),
    Resource("GET", "/bgp/neighbors", "bgp neighbors"),
    Resource("GET", "/bgp/routes", "bgp routes"),
    Resource("GET", "/cluster", "cluster status"),
    Resource("GET", "/tokens", "api token list", is_secret=True),
    Resource("POST", P + "/tokens", "api token create", is_secret=True),
    Resource("DELETE", "/tokens/{token}", "api token delete", is_secret=True),
)
