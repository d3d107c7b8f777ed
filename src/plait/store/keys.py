"""The layout of the store: one pattern for each key, from which its prefixes follow.

An agent follows prefixes, so records that it needs together share a prefix. Ports are not below their
network: an agent follows whole networks, but only the ports of its own host (`bound/`). The locations of all
others come from a reach plane.
"""

import re
from typing import Generic, TypeVarTuple

ROOT = "plait/v1/"

_Values = TypeVarTuple("_Values")


class KeyPattern(Generic[*_Values]):
    """The keys below `ROOT` that differ only in the values of their placeholders."""

    def __init__(self, pattern: str) -> None:
        self.pattern = ROOT + pattern
        self._between = re.split(r"\{\w+\}", self.pattern)
        self._template = "%s".join(self._between)

    def __call__(self, *values: *_Values) -> str:
        """Return the key with these values."""
        return self._template % values

    def prefix(self, *first: str) -> str:
        """Return the prefix of all keys that begin with these values."""
        return "%s".join(self._between[: len(first) + 1]) % first

    def folder(self, *values: *_Values) -> str:
        """Return the prefix of an object's own record, which ends in "info", and of the object's parts."""
        return self(*values).removesuffix("info")


# -- Networks. Every host with a port in a network follows its folder.

network = KeyPattern[str]("net/{id}/info")
NETWORKS = network.prefix()

subnet = KeyPattern[str, str]("net/{network}/subnet/{id}")

router_on_network = KeyPattern[str, str, str]("net/{network}/router/{router}/{subnet}")
"""The same record as `router_interface`, for agents that follow the network."""

service_on_network = KeyPattern[str, str]("net/{network}/service/{service}")
"""The service's DNS names, separated by spaces; for agents that follow the network."""

floating_of_network = KeyPattern[str, str]("net/{network}/floating/{id}")
"""A copy of `floating`, below the network of its target port, or its own if a router holds it."""

publication_on_network = KeyPattern[str, str]("net/{network}/publication/{id}")
"""The same record as `publication`, below its external network."""


def is_subnet(key: str) -> bool:
    """Whether a key below `NETWORKS` is a subnet's."""
    return "/subnet/" in key.removeprefix(NETWORKS)


# -- Ports

port = KeyPattern[str, str]("port/{network}/{id}")
PORTS = port.prefix()

bound = KeyPattern[str, str]("bound/{host}/{id}")
"""A copy of a port below its host. The ports of one host are its agent's starting point."""
BOUND = bound.prefix()

migrating = KeyPattern[str, str]("migrating/{host}/{id}")
"""A copy of a port below each host of its `migration`."""

annex = KeyPattern[str, str]("{kind}/{port}/info")
"""An annex of a port (`PortAnnex`), whose folder only the port's host follows."""

called = KeyPattern[str, str, str]("called/{network}/{name}/{port}")
"""Ports by the DNS names (lower-case) that they have besides their own `name`, which is the value.

Those below `MORE_ALIASES` have further names, which only their records list.
"""

address_pairs = KeyPattern[str, str]("pair/{network}/{port}")
"""Addresses that a port may send from, besides its own; written with the port, if it has any."""
PAIRS = address_pairs.prefix()

used = KeyPattern[str, str, str]("used/{port}/{kind}/{id}")
"""A use of a port or service, found without reading everything: a floating IP, a subport, and so on.

The value is the name of the object of that kind; it is written with that object.
"""
USED = used.prefix()

# -- Routers. Every host that a router routes for follows its folder.

router = KeyPattern[str]("router/{id}/info")
ROUTERS = router.prefix()

router_interface = KeyPattern[str, str]("router/{router}/if/{subnet}")

peering = KeyPattern[str, str]("router/{router}/peer/{peer}")
"""The request of `router` to peer with `peer`; the other direction is `peering(peer, router)`."""

asked = KeyPattern[str, str]("asked/{router}/{by}")
"""A request to peer with a router, found without reading every router; written with `peering(by, router)`."""
ASKED = asked.prefix()

gateway = KeyPattern[str, str]("gateway/{network}/{router}")
"""Routers by the external network of their gateway. The value is the router's name."""
GATEWAYS = gateway.prefix()

gateway_host = KeyPattern[str, str]("gateway-host/{host}/{router}")
"""Routers by gateway host, which follows them without having an endpoint there. The value is their name."""

# -- Security groups. Every host with a port in a group follows its folder.

group = KeyPattern[str]("group/{id}/info")
GROUPS = group.prefix()

rule = KeyPattern[str, str]("group/{group}/rule/{id}")

member = KeyPattern[str, str]("member/{group}/{port}")
"""A member of a security group, found without reading every port. The value is the port's name."""

containers = KeyPattern[str, str]("containers/{project}/{group}")
"""The containers that a security group names, separated by spaces; for agents that start a container."""

reference = KeyPattern[str, str, str]("referred/{group}/{of_group}/{rule}")
"""The name of the rule `rule` of `of_group`, which refers to the security group or address group `group`."""
REFERENCES = reference.prefix()

address_group = KeyPattern[str]("addresses/{id}/info")
ADDRESS_GROUPS = address_group.prefix()

entry = KeyPattern[str, str]("addresses/{group}/entry/{prefix}")
"""A prefix of an address group."""


def address_entry(group: str, prefix: str) -> str:
    """Return the key of an `entry`, in which the '/' of the prefix is written as '_'."""
    return entry(group, prefix.replace("/", "_"))


# -- Services. Every host with a client of a service follows its folder.

service = KeyPattern[str]("service/{id}/info")
SERVICES = service.prefix()

backend = KeyPattern[str, str]("service/{service}/backend/{key}")
"""`key` is the id of its port, or its addresses."""

backend_health = KeyPattern[str, str]("service/{service}/health/{port}")
"""Written by the host where the port is."""

# -- External networks

external = KeyPattern[str, str]("external/{physical}/{network}")
"""The name of an external network, for hosts with an uplink to `physical`."""
EXTERNAL = external.prefix()

vrf = KeyPattern[str, str]("vrf/{vrf}/{network}")
"""The physical networks of a VRF. The value is the network's name."""

floating = KeyPattern[str]("floating/{id}")
"""A floating IP."""
FLOATING = floating.prefix()

publication = KeyPattern[str]("publication/{id}")
"""A published port."""
PUBLICATIONS = publication.prefix()

exit = KeyPattern[str, str]("exit/{host}/{network}")
"""A host's SNAT addresses on an external network."""
EXITS = exit.prefix()

# -- Names and titles

name = KeyPattern[str, str, str]("name/{kind}/{project}/{name}")
"""A taken name among a project's objects of one kind."""
NAMES = name.prefix()

TITLED = ROOT + "titled/"


def titled_prefix(kind: str, project: str, title: str) -> str:
    """The objects of a kind with this title, whose text is not part of the key."""
    import hashlib  # It loads OpenSSL, which takes 5 ms that a listing does not need.

    digest = hashlib.blake2b(title.encode(), digest_size=8).hexdigest()
    return f"{TITLED}{kind.replace(' ', '-')}/{project}/{digest}/"


def titled(kind: str, project: str, title: str, id: str) -> str:
    """The object's name; written with it."""
    return titled_prefix(kind, project, title) + id


# -- Taken addresses, MACs, devices and numbers

ALLOCATIONS = ROOT + "alloc/"

address = KeyPattern[str, str]("alloc/ip/{subnet}/{address}")
ADDRESSES = address.prefix()

spare = KeyPattern[str, str, str]("spare/{host}/{subnet}/{address}")
"""An address that a host has claimed for its next containers (`intent/commit/spares.py`)."""
SPARES = spare.prefix()

mac = KeyPattern[str, str]("alloc/mac/{network}/{mac}")

device = KeyPattern[str, str]("alloc/device/{host}/{device}")
"""A host's interface that a port has: two ports can't have the same."""

vni = KeyPattern[int]("alloc/vni/{number}")
VNIS = vni.prefix()

vlan = KeyPattern[str, int]("alloc/vlan/{physical}/{number}")
"""The network that has a VLAN of a physical network; one with untagged frames has no such key."""

mesh_address = KeyPattern[str]("alloc/mesh/{address}")
"""The host that has an address in the mesh."""
MESH_ADDRESSES = mesh_address.prefix()

cursor = KeyPattern[str]("cursor/{space}")
"""Where the next search for a free number or address of `space` begins: a hint that may be wrong."""
CURSORS = cursor.prefix()


def published(network: str, protocol: str, number: int, holder: str | None) -> str:
    """A port of an external network that is taken: at one host or floating IP, or (`holder` None) at all."""
    return f"{published_prefix(network, protocol, number)}{holder or '*'}"


def published_prefix(network: str, protocol: str, number: int) -> str:
    return f"{ALLOCATIONS}published/{network}/{protocol}/{number}/"


# -- Docker

docker = KeyPattern[str, str]("docker/{host}/{id}")
"""A network of Plait in a host's Docker, by Docker's id; written by the host's agent."""
DOCKER = docker.prefix()

docked = KeyPattern[str, str, str]("docked/{network}/{host}/{id}")
"""The same networks by Plait's network: the host's name and the ids of subnets, with spaces between."""
DOCKED = docked.prefix()

application = KeyPattern[str]("application/{id}/info")
APPLICATIONS = application.prefix()

placement = KeyPattern[str, str]("placement/{project}/{id}")
"""The same record as `application`, for the hosts that have Docker networks of the project."""

swarm_catalog = KeyPattern[str]("swarm-catalog/{swarm}")
"""The networks and services of a Docker swarm (its id), which only its managers can read."""
SWARM_CATALOGS = swarm_catalog.prefix()

service_labels = KeyPattern[str]("swarm-labels/{swarm}")
"""A copy of the catalog's labels, which only version 0.5.0 reads."""

SWARM = ROOT + "swarm/"
"""Nothing reads or writes these keys. Those that a store has end with their network."""


def swarm_prefix(pool: str) -> str:
    """The addresses of a pool (a prefix) that a Docker swarm has given to tasks; '/' is written as '_'."""
    return f"{SWARM}{pool.replace('/', '_')}/"


def swarm(pool: str, address: str) -> str:
    """One of them: PROJECT/ID of the service that answers there, or empty."""
    return swarm_prefix(pool) + address


# -- Hosts

inventory = KeyPattern[str]("inventory/{name}")
"""A host that the cluster knows, alive or not."""
INVENTORY = inventory.prefix()

host = KeyPattern[str]("host/{name}")
"""The live record of a host, under its agent's lease."""
HOSTS = host.prefix()

health = KeyPattern[str]("health/{host}")
"""The health that the host's agent reports, under its lease."""
HEALTH = health.prefix()

problems = KeyPattern[str]("problems/{reporter}")
"""The problems that a program without a host reports, under its lease."""
PROBLEMS = problems.prefix()

split = KeyPattern[str]("problems/split/{manager}")
"""A manager of another term that answers; under a lease."""
SPLITS = split.prefix()

loss = KeyPattern[str, str]("problems/lost/{store}/{change}")
"""A change of policy in a former store that this one lacks, by a digest of its result; without a lease."""
LOSSES = loss.prefix()

ACCEPTANCES = ROOT + "accepted-problems/"
ACCEPTED_PROBLEMS = ACCEPTANCES + "all"
"""The problems that are no part of the verdict of health."""

expected = KeyPattern[str]("expected/{project}")
"""The connections that a project's applied files expect never to pass."""

mesh_host = KeyPattern[str]("mesh/{name}")
"""A host's part in the mesh: public keys, endpoints and address. It lasts as long as the host is known."""
MESH = mesh_host.prefix()

rekey = KeyPattern[str]("rekey/{host}/request")
"""The last request that a host replace its key of the mesh. The key is no prefix of another host's."""
REKEY = rekey.prefix()

report = KeyPattern[str, str]("report/{host}/{subject}")
"""A host's report for a feature. Only that host writes it, and it lasts as long as the host is known."""
HOST_REPORTS = report.prefix()

standby = KeyPattern[str]("report/{host}/standby")
"""Empty; a host writes it before each of its standby copies."""

traefik = KeyPattern[str]("report/{host}/traefik")
"""The labels that the host's containers have for Traefik."""

container = KeyPattern[str, str]("container/{host}/{id}")
"""A container of a host, for `plait ps`. It is apart from `report/`, which some agents follow as a whole."""
CONTAINER_RECORDS = container.prefix()

label_needs = KeyPattern[str]("report/{host}/labels")
"""The services and groups of domains that the labels of the host's containers name."""

# -- Reports of hosts about their ports

status = KeyPattern[str, str]("status/{host}/{port}")
"""The status of a port, written by its host's agent; only frontends read it."""
STATUSES = status.prefix()

reach = KeyPattern[str, str, str]("reach/{network}/{port}/{host}")
"""The location of a port, as its host announced it (reach plane `watch`); several may while it moves."""
REACH = reach.prefix()

announced = KeyPattern[str, str, str]("announced/{host}/{network}/{port}")
"""The same location by host, which managers copy to `reach`; empty if the host wrote both in one commit."""
ANNOUNCED = announced.prefix()

REPORTS = (STATUSES, REACH, ANNOUNCED)
"""The prefixes of all that hosts report of their ports."""

listed = KeyPattern[str, str, str, str]("listed/{network}/{subject}/{port}/{host}")
"""A port that has an unclaimed address or MAC, for on-demand lookup; under a lease of its host's agent."""
LISTED = listed.prefix()

foreign = KeyPattern[str, str]("foreign/{segment}/{host}")
"""The machines or prefixes that a host has learned by BGP for a network or router; under a lease."""

# -- Observations and connectivity tests

observation = KeyPattern[int]("observation/{number}")
"""A request to observe packets, under its observer's lease; every agent follows all of them."""
OBSERVATIONS = observation.prefix()

observed = KeyPattern[str, str]("observed/{host}/{observation}")
"""A host's latest report for the observation with that id, under a lease; only observers read it."""
OBSERVED = observed.prefix()

connectivity_test = KeyPattern[str]("cluster/test/{id}")
"""A test's request, under its command's lease; every agent follows these. Hosts answer at `observed`."""
TESTS = connectivity_test.prefix()

leftover = KeyPattern[str]("leftover/{id}")
"""Empty; exists while the project of a connectivity test may have objects."""
LEFTOVERS = leftover.prefix()

# -- The store's own state

STORE = ROOT + "store/"
STORE_IDENTITY = STORE + "identity"
SEALED = STORE + "sealed"
"""Why the store is frozen, during and after a move."""

written = KeyPattern[str]("store/written/{host}")
"""Empty; written in each of the agent's commits that stores something durable, to record its revision."""
WRITTEN = written.prefix()

epoch = KeyPattern[str]("store/epoch/{host}")
"""Empty, under a lease; the agent compares it in every commit, and writes it after one had no answer."""

held = KeyPattern[str]("store/held/{host}")
"""Why the host's agent keeps its flows instead of following this store; under a lease."""
HELD = held.prefix()

accepted = KeyPattern[str]("store/accepted/{host}")
"""The identity of this store: the host's agent may follow it, whichever store it followed before."""

# -- The cluster's own state

CLUSTER = ROOT + "cluster/"
"""Only managers write here: all hosts may read it."""
SETTINGS = CLUSTER + "settings"
"""The settings that a host needs to join."""

RECOVERY = CLUSTER + "recovery"
"""The last `plait cluster recover`."""

fork = KeyPattern[str]("cluster/fork/{store}")
"""The point at which a recovery has left a former store."""
FORKS = fork.prefix()

fork_policy = KeyPattern[str, int]("cluster/fork-policy/{store}/{part}")
"""Digests of that store's policy at that point."""
FORK_POLICIES = fork_policy.prefix()

etcd_version = KeyPattern[str]("cluster/etcd/{host}")
"""The version of a manager's etcd, which newer servers report only to administrators."""

permit = KeyPattern[str]("cluster/permit/{digest}")
"""A token by which hosts join, by a hash of its secret."""
PERMITS = permit.prefix()

admitted = KeyPattern[str]("admitted/{host}")
"""A host that has a certificate; without this record it loses its user in etcd, and its connections."""
ADMITTED = admitted.prefix()

confined = KeyPattern[str]("cluster/confined/{host}")
"""The rights and addresses of a confined host; every agent in the mesh follows these."""
CONFINED = confined.prefix()

RESERVED_PORTS = ROOT + "reserved/host-uplink"
"""The ports of the hosts that members of projects may not publish."""

api_token = KeyPattern[str]("api/token/{name}")
"""A token of the API, with its hash."""
API_TOKENS = api_token.prefix()

BGP_NEIGHBOURS = ROOT + "bgp/neighbor/"
"""The records of the feature `border`, which a recovery compares."""

SECRETS = ROOT + "secret/"
"""Features' credentials for other services. Only managers write them; no export or bundle has them."""

elected = KeyPattern[str]("elected/{work}")
"""The process that is elected for a task which one of many frontends has to do; under its lease."""
ETCD_RESTART = elected("etcd-restart")
"""The manager whose turn it is to restart its etcd."""

GOSSIP_KEYS = ROOT + "gossip/keys"
"""The keys that encrypt gossip."""

# -- The controller pool. Every controller follows all of it.

POOL = ROOT + "pool/"

agentless = KeyPattern[str]("pool/host/{name}")
"""A host without an agent, with the fingerprint of the certificate by which its switch may connect."""
AGENTLESS = agentless.prefix()

controller = KeyPattern[str]("pool/controller/{name}")
"""A live controller with the hosts that are connected to it, under its lease."""
CONTROLLERS = controller.prefix()

pool_member = KeyPattern[str]("pool/member/{name}")
"""A controller that switches are to connect to, or still have to forget. It has no lease."""
POOL_MEMBERS = pool_member.prefix()

claim = KeyPattern[str]("pool/claim/{host}")
"""The name of the controller that drives a host, under its lease."""
CLAIMS = claim.prefix()
