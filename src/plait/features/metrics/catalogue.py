"""All metrics. Labels have only fixed values, so a name that a user chooses never adds a series."""

from plait.features.metrics.exposition import Metric

# -- of one host

AGENT = Metric(
    "plait_agent_info",
    "gauge",
    "Always 1. The labels give the agent's host and version.",
    ("host", "version"),
)
COMPONENT_OK = Metric(
    "plait_component_ok",
    "gauge",
    "1 if a component of the agent is healthy, else 0. plait status shows the reason.",
    ("component",),
)
PORTS = Metric(
    "plait_ports",
    "gauge",
    "Ports of this host by state: up, down, error, disabled, or pending (no state yet).",
    ("state",),
)
PORT_NOT_UP = Metric(
    "plait_port_not_up_seconds",
    "gauge",
    "The longest time that a port in this state has not been up, at most the agent's uptime.",
    ("state",),
)
PORTS_RESTRAINED = Metric(
    "plait_ports_restrained", "gauge", "Ports that are throttled by a per-port or per-project limit."
)
FLOWS = Metric("plait_flows", "gauge", "Desired OpenFlow flows of this host's switch.")
FLOWS_PENDING = Metric("plait_flows_pending", "gauge", "Flow changes that the switch has not confirmed yet.")
FLOWS_REFUSED = Metric("plait_flows_refused", "gauge", "Flows that the switch refuses.")
FLOW_MODS = Metric("plait_flow_mods_total", "counter", "Flow changes sent to the switch.")
FLOWS_REPAIRED = Metric(
    "plait_flows_repaired_total", "counter", "Flows restored after another program changed them."
)
DROPPED = Metric(
    "plait_dropped_packets_total", "counter", "Endpoints' packets that were dropped.", ("reason",)
)
PUNTED = Metric(
    "plait_punted_packets_total",
    "counter",
    "Packets that flows directed to the agent (punts), including those over the rate limit.",
    ("reason",),
)
PUNTS_DROPPED = Metric(
    "plait_punts_dropped_total",
    "counter",
    "Packets for the agent that exceeded the rate limit and were dropped.",
    ("reason",),
)
QUERIES = Metric(
    "plait_dns_queries_total", "counter", "DNS queries: answered, forwarded or dropped.", ("outcome",)
)
CONNTRACK = Metric("plait_conntrack_entries", "gauge", "Entries in the datapath's conntrack table.")
CONNTRACK_LIMIT = Metric(
    "plait_conntrack_entries_limit", "gauge", "Capacity of the datapath's conntrack table."
)
STORE_REQUESTS = Metric(
    "plait_store_request_seconds",
    "histogram",
    "Duration of the agent's store requests, including failed ones: read, commit, or renew (its lease).",
    ("request",),
)
HOSTS_UNHEARD = Metric(
    "plait_hosts_unheard",
    "gauge",
    "Live hosts that do not answer this host, by protocol: gossip, mesh (encryption) or bfd (gateway hosts).",
    ("by",),
)

# -- of the cluster

CLUSTER_PROBLEMS = Metric(
    "plait_cluster_problems",
    "gauge",
    "Problems that plait status shows, by severity: error or warning. Both are 0 in a healthy cluster.",
    ("severity",),
)
CLUSTER_FAULTS = Metric(
    "plait_cluster_faults",
    "gauge",
    "The same problems by their code. A code without one is absent.",
    ("code",),
)
CLUSTER_ACCEPTED = Metric(
    "plait_cluster_accepted_problems",
    "gauge",
    "Present problems that are accepted, and so not counted above.",
)
CLUSTER_HOSTS = Metric(
    "plait_cluster_hosts", "gauge", "Known hosts: ok, degraded, resting (agent stopped) or dead.", ("state",)
)
CLUSTER_VNIS = Metric(
    "plait_cluster_vnis", "gauge", "VNIs allocated to networks and routers, out of 16,777,215."
)
CLUSTER_ADDRESSES = Metric(
    "plait_cluster_addresses_used_ratio",
    "gauge",
    "The allocated fraction of the address pool in the fullest subnet.",
)
CLUSTER_STORE_PROBLEMS = Metric(
    "plait_cluster_store_problems",
    "gauge",
    "Problems of the store, such as an unreachable member or little free space.",
)

METRICS = tuple(each for each in tuple(globals().values()) if isinstance(each, Metric))
