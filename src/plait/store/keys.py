"""The layout of the store. An agent follows prefixes, so records that it needs together share a prefix.

Ports are not below their network: an agent follows whole networks, but only the ports of its own host
(`bound/`). The locations of all others come from a reach plane.

    net/<n>/info, subnet/<s>, router/<r>/<s>   a network; its subnets; routers' interfaces on it (copies)
    net/<n>/service/<s>, floating/<f>          names of its services; floating IPs of its ports (copies)
    net/<n>/publication/<p>                    published ports of an external network (copies)
    port/<n>/<p>                               a port
    bound/<host>/<p>                           a copy of the port below its host
    <kind>/<p>/info                            an annex of a port, which only its host reads
    router/<r>/info, if/<s>, peer/<other>      a router; its interfaces; its requests to peer with others
    group/<g>/info, rule/<rule>                a security group; its rules
    addresses/<a>/info, entry/<prefix>         an address group; its prefixes
    service/<s>/info, backend/<p>, health/<p>  a service; its backends; their health, written by their hosts
    floating/<f>, publication/<p>              floating IPs; published ports
    external/<physical>/<n>                    external networks, by physical network
    exit/<host>/<n>                            a host's SNAT addresses on external networks
    gateway/<n>/<r>                            routers, by the external network of their gateway
    gateway-host/<h>/<r>                       routers, by gateway host
    used/<p>/<kind>/<id>                       uses of a port or service: floating IPs, subports, …
    called/<n>/<name>/<p>                      ports by the names that they have besides their own
    member/<g>/<p>                             members of a security group
    referred/<g>/<of>/<rule>                   rules, by the security or address group that they refer to
    asked/<r>/<by>                             requests to peer with a router
    pair/<n>/<p>                               address pairs of ports
    docker/<host>/<id>, docked/<n>/<host>/<id> Docker networks, by host and by network
    swarm/<pool>/<address>                     addresses that the managers of a Docker swarm gave to tasks
    swarm-labels/<swarm>                       labels of a swarm's services, which only managers can read
    titled/<kind>/<project>/<digest>/<id>      objects by their titles
    name/, alloc/, cursor/                     taken names, addresses, MACs, devices and VNIs
    inventory/<host>                           hosts
    admitted/<host>                            hosts that have a certificate from the cluster's CA
    pool/host/<host>                           hosts without an agent, with their certificates' fingerprints
    pool/controller/<name>, claim/<host>       controllers; the one that drives a host; under their leases
    cluster/settings, permit/<digest>          what hosts that join need to know; the tokens that admit them
    host/<host>, health/<host>                 live records and health of hosts, under their agents' leases
    problems/<reporter>                        problems that programs without a host report, under leases
    mesh/<host>                                hosts' parts in the mesh: public keys, endpoints, addresses
    rekey/<host>/request                       requests that hosts replace their keys of the mesh
    status/<host>/<p>                          statuses of ports, written by their hosts
    reach/<n>/<p>/<host>                       locations of ports
    announced/<host>/<n>/<p>                   the same locations, by host
    listed/<n>/<subject>/<p>/<host>            ports by unclaimed addresses, under leases of their agents
    api/token/<name>                           tokens of the API, with their hashes
    observation/<number>                       requests to all hosts for packets, under observers' leases
    observed/<host>/<id>                       a host's report for one of them, under a lease of its agent
    cluster/test/<id>                          a connectivity test, under its command's lease
    leftover/<id>                              a connectivity test that may still have objects
    gossip/keys                                the keys that encrypt gossip
    elected/<work>                             the frontend that works for all of its kind, under a lease
    store/identity                             the store's identity
    store/sealed                               why the store is frozen, during and after a move
    store/written/<host>                       the last durable write of a host's agent
    store/epoch/<host>                         fences an agent's unanswered commits, under a lease
    store/held/<host>                          hosts that keep their flows instead of following this store
    store/accepted/<host>                      hosts that may follow it, whichever store they followed before
"""

import hashlib

ROOT = "plait/v1/"

NETWORKS = ROOT + "net/"
HOSTS = ROOT + "host/"
INVENTORY = ROOT + "inventory/"
HEALTH = ROOT + "health/"
PORTS = ROOT + "port/"
NAMES = ROOT + "name/"


def host(name: str) -> str:
    """The live record of a host, under its agent's lease."""
    return HOSTS + name


def inventory(host: str) -> str:
    """A host that the cluster knows, alive or not."""
    return INVENTORY + host


def health(host: str) -> str:
    """The health that the host's agent reports, under its lease."""
    return HEALTH + host


PROBLEMS = ROOT + "problems/"


def problems(reporter: str) -> str:
    """The problems that a program without a host reports, under its lease."""
    return PROBLEMS + reporter


MESH = ROOT + "mesh/"


def mesh_host(name: str) -> str:
    """A host's part in the mesh; there as long as the host is known."""
    return MESH + name


REKEY = ROOT + "rekey/"


def rekey(host: str) -> str:
    """The last request that a host replace its key of the mesh. The key is no prefix of another host's."""
    return f"{REKEY}{host}/request"


MESH_ADDRESSES = ROOT + "alloc/mesh/"


def mesh_address(address: str) -> str:
    """The host that has the address in the mesh."""
    return MESH_ADDRESSES + address


def network_prefix(network: str) -> str:
    """A network with its subnets; every host with a port in it follows this prefix."""
    return f"{NETWORKS}{network}/"


def network(network: str) -> str:
    return f"{NETWORKS}{network}/info"


def subnet_prefix(network: str) -> str:
    return f"{NETWORKS}{network}/subnet/"


def subnet(network: str, subnet: str) -> str:
    return f"{NETWORKS}{network}/subnet/{subnet}"


def is_subnet(key: str) -> bool:
    """Whether a key below `NETWORKS` is a subnet's."""
    return "/subnet/" in key.removeprefix(NETWORKS)


def router_on_network(network: str, router: str, subnet: str) -> str:
    """The same record as `router_interface`, for agents that follow the network."""
    return f"{NETWORKS}{network}/router/{router}/{subnet}"


def routers_on_network_prefix(network: str) -> str:
    """The interfaces of all routers on a network."""
    return f"{NETWORKS}{network}/router/"


ROUTERS = ROOT + "router/"


def router_prefix(router: str) -> str:
    """A router with its interfaces and peerings; every host that it routes for follows this prefix."""
    return f"{ROUTERS}{router}/"


def router(router: str) -> str:
    return f"{ROUTERS}{router}/info"


def router_interface_prefix(router: str) -> str:
    return f"{ROUTERS}{router}/if/"


def router_interface(router: str, subnet: str) -> str:
    return f"{ROUTERS}{router}/if/{subnet}"


def peering_prefix(router: str) -> str:
    return f"{ROUTERS}{router}/peer/"


def peering(router: str, peer: str) -> str:
    """The request of `router` to peer with `peer`; the other direction is `peering(peer, router)`."""
    return f"{ROUTERS}{router}/peer/{peer}"


GROUPS = ROOT + "group/"
ADDRESS_GROUPS = ROOT + "addresses/"


def group_prefix(group: str) -> str:
    """A security group with its rules; every host with a port in it follows this prefix."""
    return f"{GROUPS}{group}/"


def group(group: str) -> str:
    return f"{GROUPS}{group}/info"


def rule_prefix(group: str) -> str:
    return f"{GROUPS}{group}/rule/"


def rule(group: str, rule: str) -> str:
    return f"{GROUPS}{group}/rule/{rule}"


def address_group_prefix(group: str) -> str:
    """An address group with its entries."""
    return f"{ADDRESS_GROUPS}{group}/"


def address_group(group: str) -> str:
    return f"{ADDRESS_GROUPS}{group}/info"


def address_entry_prefix(group: str) -> str:
    return f"{ADDRESS_GROUPS}{group}/entry/"


def address_entry(group: str, prefix: str) -> str:
    """`prefix` as text; its '/' is written as '_' in the key."""
    return f"{ADDRESS_GROUPS}{group}/entry/{prefix.replace('/', '_')}"


MEMBERS = ROOT + "member/"
REFERENCES = ROOT + "referred/"
ASKED = ROOT + "asked/"
PAIRS = ROOT + "pair/"


def member_prefix(group: str) -> str:
    """The members of a security group, found without reading every port."""
    return f"{MEMBERS}{group}/"


def member(group: str, port: str) -> str:
    """The port's name; written with the port."""
    return f"{MEMBERS}{group}/{port}"


def reference_prefix(group: str) -> str:
    """The rules that refer to a security group or address group."""
    return f"{REFERENCES}{group}/"


def reference(group: str, of_group: str, rule: str) -> str:
    """The rule's name; written with the rule `rule` of `of_group`, which refers to `group`."""
    return f"{REFERENCES}{group}/{of_group}/{rule}"


def asked_prefix(router: str) -> str:
    """The routers that ask to peer with a router, found without reading every router."""
    return f"{ASKED}{router}/"


def asked(router: str, by: str) -> str:
    """Written with `peering(by, router)`."""
    return f"{ASKED}{router}/{by}"


def address_pairs_prefix(network: str) -> str:
    """Addresses that ports of a network may send from, besides their own."""
    return f"{PAIRS}{network}/"


def address_pairs(network: str, port: str) -> str:
    """The port's address pairs; written with the port, if it has any."""
    return f"{PAIRS}{network}/{port}"


def port_prefix(network: str) -> str:
    return f"{PORTS}{network}/"


def port(network: str, port: str) -> str:
    return f"{PORTS}{network}/{port}"


def annex_prefix(kind: str, port: str) -> str:
    """The prefix of a port's annex (`PortAnnex`), which the port's host follows."""
    return f"{ROOT}{kind}/{port}/"


def annex(kind: str, port: str) -> str:
    return f"{ROOT}{kind}/{port}/info"


CALLED = ROOT + "called/"


def called_prefix(network: str, name: str) -> str:
    """The ports of a network that have a DNS name (lower-case) besides their own `name`."""
    return f"{CALLED}{network}/{name}/"


def called(network: str, name: str, port: str) -> str:
    """The port's name; written with the port."""
    return f"{CALLED}{network}/{name}/{port}"


SERVICES = ROOT + "service/"
USED = ROOT + "used/"


def service_prefix(service: str) -> str:
    """A service with its backends and their health; every host with a client follows this prefix."""
    return f"{SERVICES}{service}/"


def service(service: str) -> str:
    return f"{SERVICES}{service}/info"


def backend_prefix(service: str) -> str:
    return f"{SERVICES}{service}/backend/"


def backend(service: str, port: str) -> str:
    return f"{SERVICES}{service}/backend/{port}"


def backend_health(service: str, port: str) -> str:
    """Written by the host where the port is."""
    return f"{SERVICES}{service}/health/{port}"


def services_on_network_prefix(network: str) -> str:
    """The services of a network."""
    return f"{NETWORKS}{network}/service/"


def service_on_network(network: str, service: str) -> str:
    """The service's DNS names, separated by spaces; for agents that follow the network."""
    return f"{NETWORKS}{network}/service/{service}"


def used_prefix(port: str) -> str:
    """The uses of a port or a service, found without reading everything."""
    return f"{USED}{port}/"


def used(port: str, kind: str, id: str) -> str:
    """The name of the object of that kind; written with it."""
    return f"{USED}{port}/{kind}/{id}"


FLOATING = ROOT + "floating/"
PUBLICATIONS = ROOT + "publication/"
EXTERNAL = ROOT + "external/"
EXITS = ROOT + "exit/"
GATEWAYS = ROOT + "gateway/"
GATEWAY_HOSTS = ROOT + "gateway-host/"


def floating(floating: str) -> str:
    return f"{FLOATING}{floating}"


def floating_of_network(network: str, floating: str) -> str:
    """A copy of `floating`, below the network of its target port, or its own if a router holds it."""
    return f"{NETWORKS}{network}/floating/{floating}"


def publication(publication: str) -> str:
    return f"{PUBLICATIONS}{publication}"


def publications_prefix(network: str) -> str:
    """The published ports of an external network."""
    return f"{NETWORKS}{network}/publication/"


def publication_on_network(network: str, publication: str) -> str:
    """The same record as `publication`, below its external network."""
    return f"{NETWORKS}{network}/publication/{publication}"


def published(network: str, protocol: str, number: int, holder: str | None) -> str:
    """A port of an external network that is taken: at one host or floating IP, or (`holder` None) at all."""
    return f"{published_prefix(network, protocol, number)}{holder or '*'}"


def published_prefix(network: str, protocol: str, number: int) -> str:
    return f"{ROOT}alloc/published/{network}/{protocol}/{number}/"


def external(physical: str, network: str) -> str:
    """The network's name; for hosts with an uplink to `physical`."""
    return f"{external_prefix(physical)}{network}"


def external_prefix(physical: str) -> str:
    """The external network on a physical one, if there is one."""
    return f"{EXTERNAL}{physical}/"


def vlan_prefix(physical: str) -> str:
    """The VLANs of a physical network that are taken."""
    return f"{ROOT}alloc/vlan/{physical}/"


def vlan(physical: str, number: int) -> str:
    """The network that has the VLAN; one with untagged frames has no such key."""
    return f"{vlan_prefix(physical)}{number}"


def exit_prefix(host: str) -> str:
    """A host's SNAT addresses on external networks."""
    return f"{EXITS}{host}/"


def exit(host: str, network: str) -> str:
    return f"{EXITS}{host}/{network}"


def gateway_prefix(network: str) -> str:
    """The routers with a gateway on an external network, found without reading every router."""
    return f"{GATEWAYS}{network}/"


def gateway(network: str, router: str) -> str:
    """The router's name; written with the router."""
    return f"{GATEWAYS}{network}/{router}"


def gateway_host_prefix(host: str) -> str:
    """The routers that a host is a gateway host of; it follows them without having an endpoint there."""
    return f"{GATEWAY_HOSTS}{host}/"


def gateway_host(host: str, router: str) -> str:
    """The router's name; written with the router."""
    return f"{GATEWAY_HOSTS}{host}/{router}"


DOCKER = ROOT + "docker/"
DOCKED = ROOT + "docked/"
SWARM = ROOT + "swarm/"
SERVICE_LABELS = ROOT + "swarm-labels/"


def docker_prefix(host: str) -> str:
    """The networks of Plait in a host's Docker."""
    return f"{DOCKER}{host}/"


def docker(host: str, id: str) -> str:
    """The Docker network with that id; written by the host's agent."""
    return f"{DOCKER}{host}/{id}"


def docked_prefix(network: str) -> str:
    """The hosts whose Docker has a network."""
    return f"{DOCKED}{network}/"


def docked(network: str, host: str, id: str) -> str:
    """The host's name and the ids of subnets, with spaces between; written with `docker`."""
    return f"{DOCKED}{network}/{host}/{id}"


def swarm_prefix(pool: str) -> str:
    """The addresses of a pool (a prefix) that a Docker swarm has assigned; '/' is written as '_'."""
    return f"{SWARM}{pool.replace('/', '_')}/"


def swarm(pool: str, address: str) -> str:
    """One of them: PROJECT/ID of the service that answers there, or empty."""
    return swarm_prefix(pool) + address


def swarm_pool(key: str) -> str:
    """Return the pool of such a key."""
    return key.removeprefix(SWARM).partition("/")[0].replace("_", "/")


def service_labels(swarm: str) -> str:
    """Labels for Plait of the services of a Docker swarm (its id)."""
    return SERVICE_LABELS + swarm


UNREAD_SERVICE_LABELS = SERVICE_LABELS + "unread"
"""Exists while a manager of a swarm could not read labels that a new task may have; the value is `{}`."""


BOUND = ROOT + "bound/"
STATUSES = ROOT + "status/"
REACH = ROOT + "reach/"
ANNOUNCED = ROOT + "announced/"
REPORTS = (STATUSES, REACH, ANNOUNCED)
"""The prefixes of all that hosts report of their ports."""


def bound_prefix(host: str) -> str:
    """The ports of one host: its agent's starting point."""
    return f"{ROOT}bound/{host}/"


def bound(host: str, port: str) -> str:
    return f"{ROOT}bound/{host}/{port}"


def status_prefix(host: str) -> str:
    return f"{ROOT}status/{host}/"


def status(host: str, port: str) -> str:
    """The status of a port, written by its host's agent; only frontends read it."""
    return f"{ROOT}status/{host}/{port}"


def reach_prefix(network: str) -> str:
    return f"{ROOT}reach/{network}/"


def reach(network: str, port: str, host: str) -> str:
    """The location of a port, as the host that has it announced it (reach plane `watch`)."""
    return f"{ROOT}reach/{network}/{port}/{host}"


def reach_of_port(network: str, port: str) -> str:
    """The locations of one port: several hosts may announce it while it moves."""
    return f"{ROOT}reach/{network}/{port}/"


def announced_prefix(host: str) -> str:
    """The host's records in reach/, found without reading those of other hosts."""
    return f"{ANNOUNCED}{host}/"


def announced(host: str, network: str, port: str) -> str:
    """The location of a port, which managers copy to `reach`; empty if the host wrote both in one commit."""
    return f"{ANNOUNCED}{host}/{network}/{port}"


LISTED = ROOT + "listed/"


def listed_prefix(network: str, subject: str) -> str:
    """The ports that have an unclaimed address or MAC, for on-demand lookup; each as <port>/<host>."""
    return f"{LISTED}{network}/{subject}/"


def name(kind: str, project: str, name: str) -> str:
    return f"{names(kind, project)}{name}"


def names(kind: str, project: str) -> str:
    """The names of a project's objects of one kind."""
    return f"{NAMES}{kind}/{project}/"


TITLED = ROOT + "titled/"


def titled_prefix(kind: str, project: str, title: str) -> str:
    """The objects of a kind with this title, whose text is not part of the key."""
    digest = hashlib.blake2b(title.encode(), digest_size=8).hexdigest()
    return f"{TITLED}{kind.replace(' ', '-')}/{project}/{digest}/"


def titled(kind: str, project: str, title: str, id: str) -> str:
    """The object's name; written with it."""
    return titled_prefix(kind, project, title) + id


ALLOCATIONS = ROOT + "alloc/"
CURSORS = ROOT + "cursor/"


ADDRESSES = ROOT + "alloc/ip/"


def address_prefix(subnet: str) -> str:
    return f"{ADDRESSES}{subnet}/"


def address(subnet: str, address: str) -> str:
    return f"{ADDRESSES}{subnet}/{address}"


def mac(network: str, mac: str) -> str:
    return f"{ROOT}alloc/mac/{network}/{mac}"


DEVICES = ROOT + "alloc/device/"


def device(host: str, device: str) -> str:
    """A host's interface that a port has: two ports can't have the same."""
    return f"{DEVICES}{host}/{device}"


VNIS = ROOT + "alloc/vni/"


def vni(number: int) -> str:
    return f"{VNIS}{number}"


def cursor(space: str) -> str:
    """Where the next search for a free number or address of `space` begins: a hint that may be wrong."""
    return CURSORS + space


OBSERVATIONS = ROOT + "observation/"
OBSERVED = ROOT + "observed/"


def observation(number: int) -> str:
    """A request to observe packets; every agent follows all of them."""
    return f"{OBSERVATIONS}{number}"


def observed_prefix(host: str) -> str:
    """The reports of a host; only observers read them."""
    return f"{OBSERVED}{host}/"


def observed(host: str, observation: str) -> str:
    """The latest report of a host for the observation with that id."""
    return observed_prefix(host) + observation


GOSSIP_KEYS = ROOT + "gossip/keys"

API_TOKENS = ROOT + "api/token/"


def api_token(name: str) -> str:
    return API_TOKENS + name


ELECTED = ROOT + "elected/"
ETCD_RESTART = ELECTED + "etcd-restart"
"""The manager whose turn it is to restart its etcd."""


def elected(work: str) -> str:
    """The process that is elected for a task which one of many frontends has to do; under its lease."""
    return ELECTED + work


STORE = ROOT + "store/"
STORE_IDENTITY = STORE + "identity"
SEALED = STORE + "sealed"
HELD = STORE + "held/"
WRITTEN = STORE + "written/"


def written(host: str) -> str:
    """Empty; written in each of the agent's commits that stores something durable, to record its revision."""
    return WRITTEN + host


def epoch(host: str) -> str:
    """Empty; the host's agent compares it in every commit, and writes it after one had no answer."""
    return f"{STORE}epoch/{host}"


def held(host: str) -> str:
    """Why the host's agent does not follow this store; under a lease."""
    return HELD + host


def accepted(host: str) -> str:
    """The identity of this store: the host's agent may follow it."""
    return f"{STORE}accepted/{host}"


CLUSTER = ROOT + "cluster/"
"""Only managers write here: all hosts may read it."""
SETTINGS = CLUSTER + "settings"
PERMITS = CLUSTER + "permit/"


def permit(digest: str) -> str:
    """A token by which hosts join, by a hash of its secret."""
    return PERMITS + digest


TESTS = CLUSTER + "test/"
LEFTOVERS = ROOT + "leftover/"


def connectivity_test(id: str) -> str:
    """The request of a connectivity test; every agent follows these. Hosts answer at `observed`."""
    return TESTS + id


def leftover(id: str) -> str:
    """Empty; exists while the project of a connectivity test may have objects."""
    return LEFTOVERS + id


ADMITTED = ROOT + "admitted/"


def admitted(host: str) -> str:
    """A host that has a certificate; without this record it loses its user in etcd, and its connections."""
    return ADMITTED + host


POOL = ROOT + "pool/"
"""Every controller follows all of it."""
AGENTLESS = POOL + "host/"
CONTROLLERS = POOL + "controller/"
CLAIMS = POOL + "claim/"


def agentless(host: str) -> str:
    """A host whose switch may connect to the pool."""
    return AGENTLESS + host


def controller(name: str) -> str:
    """A live controller with the hosts that are connected to it, under its lease."""
    return CONTROLLERS + name


def claim(host: str) -> str:
    """The name of the controller that drives a host, under its lease."""
    return CLAIMS + host
