"""All metrics. Labels have only fixed values, so a name that a user chooses never adds a series."""

from plait.agent.metrics.exposition import Metric

# -- of one host

AGENT = Metric("plait_agent_info", "gauge", "Always 1: the agent's host and version.", ("host", "version"))
COMPONENT_OK = Metric(
    "plait_component_ok",
    "gauge",
    "1 if a part of the agent is well; plait status has the reason.",
    ("component",),
)
PORTS = Metric(
    "plait_ports",
    "gauge",
    "Ports of this host: up, down, error, disabled, or pending without a verdict.",
    ("state",),
)
PORT_NOT_UP = Metric(
    "plait_port_not_up_seconds",
    "gauge",
    "The longest time for which a port in this state has not been up; at most the agent's age.",
    ("state",),
)
PORTS_RESTRAINED = Metric("plait_ports_restrained", "gauge", "Ports that take more than their share.")
FLOWS = Metric("plait_flows", "gauge", "Flows that the switch is to have.")
FLOWS_PENDING = Metric("plait_flows_pending", "gauge", "Changes that the switch has not confirmed yet.")
FLOWS_REFUSED = Metric("plait_flows_refused", "gauge", "Flows that the switch refuses.")
FLOW_MODS = Metric("plait_flow_mods_total", "counter", "Changes sent to the switch.")
FLOWS_REPAIRED = Metric("plait_flows_repaired_total", "counter", "Flows restored after others changed them.")
DROPPED = Metric(
    "plait_dropped_packets_total", "counter", "Packets of endpoints that were dropped.", ("reason",)
)
PUNTED = Metric("plait_punted_packets_total", "counter", "Packets that flows had for the agent.", ("reason",))
PUNTS_DROPPED = Metric(
    "plait_punts_dropped_total", "counter", "Those of them that came too fast, and were dropped.", ("reason",)
)
QUERIES = Metric(
    "plait_dns_queries_total", "counter", "DNS queries: answered, forwarded or dropped.", ("outcome",)
)
CONNTRACK = Metric("plait_conntrack_entries", "gauge", "Connections in the datapath's tracker.")
CONNTRACK_LIMIT = Metric(
    "plait_conntrack_entries_limit", "gauge", "Connections that the tracker has room for."
)
STORE_REQUESTS = Metric(
    "plait_store_request_seconds",
    "histogram",
    "Time of the agent's requests to the store, failed ones too: read, commit, or renew for its lease.",
    ("request",),
)
HOSTS_UNHEARD = Metric(
    "plait_hosts_unheard",
    "gauge",
    "Hosts that are alive and do not answer this one: by gossip, mesh (encryption) or bfd (gateway hosts).",
    ("by",),
)

# -- of the cluster

CLUSTER_PROBLEMS = Metric(
    "plait_cluster_problems",
    "gauge",
    "Problems that plait status shows: error or warning. All is well when both are 0.",
    ("severity",),
)
CLUSTER_HOSTS = Metric(
    "plait_cluster_hosts", "gauge", "Known hosts: ok, degraded, resting (agent stopped) or dead.", ("state",)
)
CLUSTER_VNIS = Metric("plait_cluster_vnis", "gauge", "VNIs that networks and routers have, of 16,777,215.")
CLUSTER_ADDRESSES = Metric(
    "plait_cluster_addresses_used_ratio",
    "gauge",
    "The share of its pool that the fullest subnet has given out.",
)
CLUSTER_STORE_PROBLEMS = Metric(
    "plait_cluster_store_problems", "gauge", "Problems of the store, such as a silent member or little room."
)

METRICS = tuple(each for each in tuple(globals().values()) if isinstance(each, Metric))
