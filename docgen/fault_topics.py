"""The topics, guides and explanations of the fault codes in docs/reference/faults.md.

A code belongs to the topic with its longest prefix. For example, `host-dead` matches `host`, but
`host-removed` has its own prefix. A code that matches none is listed under "Other problems".

A new code needs an entry in `MEANINGS` or `REMEDIES` if its text or remedy is little more than placeholders,
such as "{site} {state}". tests/unit/project/test_faults.py fails until it has one.
"""

from typing import NamedTuple


class Topic(NamedTuple):
    """A section of the fault codes. `guide` is a file in docs/; `prefixes` are the first words of codes."""

    title: str
    guide: str
    prefixes: str


OTHER = Topic("Other problems", "how-to/troubleshooting.md", "")
TOPICS = (
    Topic(
        "Hosts and agents",
        "reference/failures.md",
        "agent cache disk flows folder host no-host observer part replica report view",
    ),
    Topic(
        "Managers and members",
        "how-to/cluster.md",
        "admission clock clone deleted-host host-name host-removed manager membership promotion two-managers",
    ),
    Topic("Upgrades", "how-to/upgrade.md", "version"),
    Topic("The store", "reference/stores.md", "record records store"),
    Topic("etcd", "how-to/etcd.md", "etcd store-degraded"),
    Topic(
        "Recovery",
        "reference/recovery.md",
        "address-duplicate change-lost cluster-split host-split hosts-of-other managers-silent other-manager "
        "standby store-not-accepted",
    ),
    Topic("Options of the agent", "reference/configuration.md", "option options"),
    Topic("Certificates of the cluster", "reference/security.md", "tls"),
    Topic("Compose applications", "how-to/compose.md", "application"),
    Topic("Data of services", "how-to/replace-server.md", "application-data application-service-superseded"),
    Topic("Adopted networks", "how-to/adopt.md", "adopted adoption"),
    Topic(
        "Containers",
        "reference/docker-options.md",
        "container containers docker image internal-network service-unsettled",
    ),
    Topic(
        "Name resolution",
        "how-to/service-discovery.md",
        "container-dns container-names container-no-names dns docker-lacks docker-not host-services names",
    ),
    Topic("HTTPS sites", "how-to/https.md", "certificate proxy site"),
    Topic("Routes of Traefik", "how-to/traefik.md", "traefik"),
    Topic(
        "Services and backends", "how-to/load-balancer.md", "backend backends health service stale-backend"
    ),
    Topic(
        "Egress and published ports",
        "how-to/host-uplink.md",
        "host-uplink members-hold published relay snat stale-nat",
    ),
    Topic("Rules with groups and domains", "how-to/security-groups.md", "domains group"),
    Topic("The firewall of a host", "reference/firewall.md", "firewall manager-closed rule udp-port"),
    Topic(
        "Paths between hosts",
        "how-to/troubleshooting.md",
        "probe transport tunnels underlay unused-tunnels",
    ),
    Topic("The WireGuard mesh", "how-to/encryption.md", "encryption mesh migration"),
    Topic(
        "Packet sizes",
        "how-to/mtu.md",
        "endpoint-mtu large-packets mtu network-mtu path-mtu underlay-mtu underlay-mtus",
    ),
    Topic("Networks and ports", "how-to/networks.md", "networks port subnet"),
    Topic("Laptops and phones", "how-to/devices.md", "device devices"),
    Topic("Delivery of notifications", "how-to/notifications.md", "heartbeat notification notifications"),
    Topic(
        "Confined hosts",
        "how-to/confine.md",
        "announcement-not-granted confined confinement packets-not-granted",
    ),
    Topic(
        "Open vSwitch and the kernel",
        "reference/doctor.md",
        "bridge command conntrack endpoint endpoints leftover neighbour ovsdb self-checks switch vswitchd",
    ),
    Topic("Datapaths", "how-to/datapath.md", "datapath fast-path kernel module tun"),
    Topic("Offload", "how-to/offload.md", "offload"),
    Topic("Floods", "reference/port-limits.md", "connections frames meter port-limits port-throttled"),
    Topic("Swarm stacks", "how-to/swarm.md", "swarm"),
    Topic("Containers of podman", "how-to/podman.md", "podman"),
    Topic("Virtual machines", "how-to/libvirt.md", "machine port-not-moved"),
    Topic("Metadata for guests", "how-to/virtual-machines.md", "metadata"),
    Topic(
        "External networks",
        "how-to/external-networks.md",
        "addresses-outside bridge-missing floating gateway published-blocked published-evades-rule "
        "published-no-uplink uplinks",
    ),
    Topic("Remains of ML2/OVS and OVN", "how-to/openstack-migration.md", "bridge-uncontrolled former"),
    Topic("BGP neighbors", "how-to/evpn.md", "bgp border"),
    Topic("Reach planes", "how-to/reach-planes.md", "announcement evpn gossip reach"),
    Topic("The direct transport", "how-to/direct.md", "direct"),
    Topic(
        "Hosts without an agent",
        "how-to/controllers.md",
        "container-no-egress container-ports-closed "
        "host-uplink-unsaved no-controller published-kept-closed "
        "switch-disconnected "
        "controller feature-missing",
    ),
    Topic("Service chains", "how-to/service-chains.md", "chain function"),
    Topic("Plugins", "how-to/plugins.md", "plugin"),
    Topic("Scraping", "how-to/monitoring.md", "metrics"),
    OTHER,
)
_BY_PREFIX = {f"{prefix}-": topic for topic in TOPICS for prefix in topic.prefixes.split()}

MEANINGS = {
    "announcement-refused": "this host can't use an endpoint that another host or a router has announced",
    "backends-dead": "some backends of a service are dead, and the others get its connections",
    "certificate-expires": "the certificate that you have supplied for a site expires soon, or has expired",
    "certificate-failed": "the proxy could not obtain or renew the certificate of a site",
    "certificate-rate-limited": "the CA refuses a certificate for a site, because its rate limit is reached",
    "container-failing": "a container outside of Compose is in a crash loop, or a hook or a job has failed",
    "device-damaged": "the port of a laptop or phone is missing, or has lost its interface or address",
    "disk": "the agent can't write its state to the disk",
    "fast-path-off": "the fast path could not start, so the userspace datapath handles each packet",
    "host-dead": "a host is not alive: it is off, it is cut off, or its agent does not run",
    "host-services": "the agent can't set up the port by which it serves DNS, metadata and health checks",
    "host-unhealthy": "a host has a problem, whose details only the operator of the cluster may see",
    "mesh-silent": "one host gets no answer from another through the WireGuard mesh",
    "migration": "a host still accepts unencrypted tunnels, because it can't finish its move into the mesh",
    "more-problems": "there are more problems than the doctor prints",
    "names": "the DNS resolver of a host does not work",
    "port-down": "a port is down, for example because its device is missing",
    "port-error": "the agent could not bring a port up",
    "reach-by-evpn": "the agent can't exchange the locations of endpoints by BGP EVPN",
    "reach-by-gossip": "the agent can't exchange the locations of endpoints by gossip",
    "reach-by-watch": "the agent can't exchange the locations of endpoints through the store",
    "records-inconsistent": "records in the store contradict each other",
    "service-empty": "a service has no backend, so connections to it fail",
    "store": "an agent can't read or write the store",
    "store-frozen": "a host keeps its former flows, because its store is frozen",
    "switch-database": "the agent can't use the database of Open vSwitch",
    "switch-flows": "the agent can't install its flows in Open vSwitch",
    "tls-expired": "a certificate of a host, the API or a controller has expired",
    "tls-expiring": "a certificate of a host, the API or a controller expires soon",
    "view": "the agent has not yet loaded all networks and rules that its host needs",
}
"""By code, for the kinds whose `text` says too little without its values."""

_RAISE_CONNTRACK = "raise the limit of the table; the message has the command for this host's datapath"
_OPEN_FIREWALL = "allow the traffic before that rule; the message has the command where Plait knows it"
_REPLACE_PAIR = "replace the certificate and its key, as the message describes"
REMEDIES = {
    "bgp-neighbor-unused": "correct the host or the neighbor, as the message describes",
    "border-gateway-hidden": "move the resolver to another address, or share or remove the router",
    "conntrack-full": _RAISE_CONNTRACK,
    "conntrack-nearly-full": _RAISE_CONNTRACK,
    "conntrack-zones-shared": "separate the zones of OVN and Plait, as the message describes",
    "container-limit": "stay below the limit, as the message describes",
    "container-no-egress": "restart the container, or create it again, as the message says",
    "container-ports-closed": "restart the container, or create it again, as the message says",
    "container-ports-unshown": "write the ports into the settings of the program that asks Docker for them",
    "docker-lacks-resolver": "run 'plait docker setup'",
    "docker-server-lost": "run 'plait docker setup --undo', and start Plait's containers with '--dns'",
    "firewall-drops-egress": _OPEN_FIREWALL,
    "firewall-drops-port": _OPEN_FIREWALL,
    "firewall-will-drop-egress": _OPEN_FIREWALL,
    "host-dead": "check its power and link, and start its agent; if it is gone, 'plait host delete' it",
    "store-unreachable": "start the store or its managers; if these are lost, run 'plait cluster recover'",
    "tls-expiring": "renew the certificate, as the message describes",
    "tls-key-mismatch": _REPLACE_PAIR,
    "tls-unknown-ca": _REPLACE_PAIR,
    "traefik-labels": "correct the container's labels, or start a manager if they wait for the store",
    "traefik-port-unshown": "add Traefik's label for the container's port, or give Traefik Plait's routes",
    "traefik-unserved": "correct Traefik's settings or its label plait.traefik, as the message describes",
}
"""By code, for the kinds whose `remedy` is chosen when the fault occurs."""


def topic_of(code: str) -> Topic:
    """Return the topic with the longest prefix of the code, in whole words."""
    prefixes = [prefix for prefix in _BY_PREFIX if f"{code}-".startswith(prefix)]
    return _BY_PREFIX[max(prefixes, key=len)] if prefixes else OTHER
