"""The kinds of faults that the doctor's own checks find, by the modules of `checks`."""

from functools import partial

from plait.diagnose.agent_view import REJOIN, REMOVED
from plait.model.health.faults import FaultKind

_warning = partial(FaultKind, is_warning=True)

# -- the agent, and other hosts

AGENT_ABSENT = FaultKind(
    "agent-absent",
    "no agent listens at {socket}",
    "systemctl start plait-agent; if it ends again, read its log (journalctl -u plait-agent){details}",
)
AGENT_HANGS = FaultKind(
    "agent-hangs", "the agent hangs ({error})", "systemctl restart plait-agent; traffic continues"
)
AGENT_OTHER_HOST = FaultKind(
    "agent-other-host",
    "the agent runs as host {running}, but the options name {host}",
    "name the agent's file by --config, or restart the agent with these options",
)
DISK_LOW = _warning(
    "disk-low",
    "the disk of {folder} is {percent} % full, with {free} MiB left",
    "free disk space there",
    subject="{folder}",
)
INODES_LOW = _warning(
    "disk-inodes-low",
    "the disk of {folder} has only {free} inodes left",
    "remove unused files there",
    subject="{folder}",
)
UNDERLAY_SHARED = FaultKind(
    "underlay-shared",
    "{hosts} have the same underlay address, {address}",
    "correct option underlay_address, or 'plait host delete' a former name",
)
MORE_PROBLEMS = FaultKind("more-problems", "{more_problems}", "'plait status -o json' lists all")
OPTIONS_REFUSED = FaultKind(
    "options-refused", "the agent refuses these options", "correct them", explained_by=("options-last-valid",)
)
CHECKS_FAILED = _warning("self-checks-failed", "its self-checks have failed, {error!r}", "run 'plait doctor'")
UNWRITABLE = FaultKind("folder-unwritable", "the agent can't write to one of its folders", "choose another")

# -- the switch and the kernel

OVSDB_SILENT = FaultKind(
    "ovsdb-silent",
    "ovsdb-server gives no answer ({error})",
    "systemctl restart openvswitch-switch, or correct ovs_rundir",
)
VSWITCHD_SILENT = FaultKind(
    "vswitchd-silent",
    "ovs-vswitchd gives no answer ({error})",
    "systemctl restart openvswitch-switch, or correct ovs_rundir",
    explained_by=(OVSDB_SILENT.code,),
)
SWITCH_DEBUG_LOG = _warning(
    "switch-debug-log", "ovs-vswitchd writes debug messages, which slows it down", "ovs-appctl vlog/set info"
)
SWITCH_TSO = FaultKind(
    "switch-tso",
    "userspace TSO is on, with which Open vSwitch {version} sends nothing into tunnels",
    "ovs-vsctl remove open_vswitch . other_config userspace-tso-enable, then systemctl restart "
    "openvswitch-switch",
)
SWITCH_RESTORE_WAIT = FaultKind(
    "switch-restore-wait",
    "flow-restore-wait is set: a switch that starts with it forwards nothing",
    "ovs-vsctl remove open_vswitch . other_config flow-restore-wait",
)
SWITCH_FLOW_LIMIT = _warning(
    "switch-flow-limit",
    "the datapath caches at most {limit} flows, and all other packets pass the tables",
    "ovs-vsctl remove open_vswitch . other_config flow-limit",
)
BRIDGE_MISSING = FaultKind(
    "bridge-missing",
    "there is no bridge {bridge}, which is mapped to physical network {physical!r}",
    "ovs-vsctl add-br {bridge}, or correct option bridge_mappings",
)
BRIDGE_NOT_SECURE = FaultKind(
    "bridge-not-secure",
    "bridge {bridge} joins all networks whenever ovs-vswitchd restarts, because it is not secure",
    "ovs-vsctl set-fail-mode {bridge} secure",
)
DATAPATH_SLOW = _warning(
    "datapath-slow",
    "bridge {bridge} is on the userspace datapath, although the kernel has a faster one",
    "set option datapath: 'system' to change over, 'netdev' to stay",
)
FAST_PATH_OFF = _warning(
    "fast-path-off",
    "the fast path is {state}",
    "modprobe openvswitch for the kernel's datapath, or set option fast_path = 'off'",
)
PORT_LIMITS_OFF = _warning(
    "port-limits-off",
    "a flood can slow other ports: the per-port frame limits are {state}",
    "see what they need in docs/reference/port-limits.md and restart the agent, or set option "
    "port_first_packets_per_s = 0",
)
OFFLOAD_OFF = _warning(
    "offload-off",
    "option offload is set, but Open vSwitch offloads nothing",
    "use the kernel's datapath with other_config:hw-offload=true, or remove the option",
)
OFFLOAD_UNPREPARED = _warning(
    "offload-unprepared",
    "Open vSwitch has hw-offload=true, but can't offload packets into tunnels",
    "set option offload = true",
)
COMMAND_MISSING = FaultKind("command-missing", "the command {tool} is missing", "install {package}")
MODULE_MISSING = FaultKind(
    "module-missing",
    "option datapath is 'system', but the kernel has no module openvswitch",
    "install the module, or set option datapath = 'auto'",
)
TUN_MISSING = FaultKind("tun-missing", "the userspace datapath needs {file}", "modprobe tun")
NEIGHBOUR_TABLE_SMALL = _warning(
    "neighbour-table-small",
    "{count} hosts may fill more than half of the kernel's neighbour table",
    "sysctl net.ipv{version}.neigh.default.gc_thresh3={limit}",
)
NEIGHBOUR_TABLE_CROWDED = _warning(
    "neighbour-table-crowded",
    "{count} endpoints may fill the kernel's neighbour table, which all containers share",
    "run 'sysctl {settings} >>/etc/sysctl.d/90-neighbours.conf'",
)
SWITCH_TOO_OLD = FaultKind("switch-too-old", "Open vSwitch is too old", "install a newer one")
BRIDGE_FOREIGN = FaultKind(
    "bridge-foreign", "another program uses the agent's bridge", "change option bridge"
)
_CONNTRACK = "the conntrack table has {count:,} of at most {limit:,} connections, and then drops new ones"
CONNTRACK_FULL = FaultKind("conntrack-full", _CONNTRACK, "{command}")
CONNTRACK_FILLING = _warning("conntrack-nearly-full", _CONNTRACK, "{command}")
RELAY_FILLING = _warning(
    "relay-nearly-full",
    "about {count:,} clients of published ports are relayed, and one port takes {limit:,} at most",
    "give the containers' network a subnet of their clients' IP version",
)

# -- the remains of ML2/OVS and OVN

BRIDGE_UNCONTROLLED = _warning(
    "bridge-uncontrolled",
    "bridge {bridge} waits for the flows of a controller that does not run, which cuts it off at a boot",
    "ovs-vsctl del-controller {bridge} -- del-fail-mode {bridge}",
    subject="{bridge}",
)
FORMER_TUNNELS = _warning(
    "former-tunnels", "bridge {bridge} remains from the tunnels of ML2/OVS", "ovs-vsctl del-br {bridge}"
)
FORMER_PORTS = _warning(
    "former-ports", "the switch still has {ports} of ML2/OVS or OVN", "plait doctor former-backend --fix"
)
FORMER_LIMITS = _warning(
    "former-limits",
    "the bandwidth limits of ML2/OVS remain in force on {ports}, whatever Neutron's policies say",
    "ovs-vsctl --bare --columns=name find port 'other_config:net_uuid!=\"\"' | xargs -I % ovs-vsctl "
    "clear port % qos -- set interface % ingress_policing_rate=0; systemctl restart plait-agent",
)
FORMER_NAMESPACES = _warning(
    "former-namespaces",
    "the host still has {namespaces} of ML2/OVS or OVN",
    "for name in $(ip netns list | grep -oE '^{pattern}'); do ip netns pids $name | xargs -r kill -KILL; "
    "ip netns delete $name; done",
)
FORMER_UNITS = _warning(
    "former-units",
    "units of ML2/OVS or OVN start at the next boot, and then change Plait's bridge",
    "systemctl mask {units}",
)
FORMER_PROCESSES = _warning(
    "former-processes",
    "unit {unit} of the former back end still has {processes}",
    "systemctl mask --now {unit}; systemctl kill --signal=KILL {unit}",
    subject="{unit}",
)

# -- the underlay

UNDERLAY_MISSING = FaultKind(
    "underlay-missing", "no device has the underlay address {address}", "add it, or correct underlay_address"
)
UNDERLAY_DOWN = FaultKind(
    "underlay-down",
    "{device} is down",
    "ip link set {device} up, and check its cable",
    explained_by=("underlay-link-down",),
)
UNDERLAY_DUPLICATE = FaultKind(
    "underlay-duplicate",
    "another machine has the underlay address {address}, too: its MAC is {mac}",
    "give one of them another address",
)
UNDERLAY_RECEIVED_TWICE = FaultKind(
    "underlay-received-twice",
    "the kernel receives the packets for {device} a second time on {nic}, and may answer there",
    "sysctl -w net/ipv4/conf/{nic}/rp_filter=1, also in the host's network configuration",
)
UDP_PORT_TAKEN = FaultKind(
    "udp-port-taken", "{program} has UDP port {port}", "end it, or choose another port (option {option})"
)
MESH_OVERLAPPED = FaultKind(
    "mesh-overlapped",
    "the route to {prefix} by {device} overlaps the mesh, {mesh}",
    "remove it, or choose another mesh_network on all hosts",
)
UNDERLAY_CHANGED = FaultKind(
    "underlay-changed",
    "other hosts know {host} at {known}, not at {address}",
    "if two hosts have that name, change option host; else restart the agent",
)
UNDERLAY_MTU_CHANGED = FaultKind(
    "underlay-mtu-changed",
    "the underlay has an MTU of {mtu}, but other hosts know {known}",
    "undo the change, or systemctl restart plait-agent",
)
UNDERLAY_LINK_DOWN = FaultKind(
    "underlay-link-down", "{nic}, the link of {device}, is down", "ip link set {nic} up, and check its cable"
)
UNDERLAY_ARP = _warning(
    "underlay-arp",
    "{nic} answers ARP for {address}, so other hosts may send their tunnels past {device}",
    "ip link set {nic} arp off, also in the host's network configuration",
)
UNDERLAY_UNKNOWN = FaultKind(
    "underlay-unknown", "the host has no route to others", "set option underlay_address"
)
UNDERLAY_UNUSABLE = FaultKind(
    "underlay-unusable", "tunnels can't leave from the underlay address", "correct option underlay_address"
)

# -- the paths to other hosts

LARGE_PACKETS_LOST = FaultKind(
    "large-packets-lost",
    "packets of more than {size} bytes are lost on the path {direction} {hosts}",
    "raise the MTU of that path to {mtu}, or set the hosts' underlay devices to {size} and restart their "
    "agents",
)
TRANSPORT_MISSING = _warning(
    "transport-missing",
    "{hosts} can't reach {networks}, whose transport is {transport}",
    "add {transport} to option transports there",
)
UNDERLAY_FAMILIES = FaultKind(
    "underlay-families",
    "the underlay of {hosts} is IPv6 and that of the others IPv4, so no tunnel joins them",
    "give all hosts an underlay_address of one family",
)
UNDERLAY_MTUS_DIFFER = _warning(
    "underlay-mtus-differ",
    "the underlay of {hosts} has an MTU of {least} and others have {most}, so networks shrink",
    "set it to {most} and restart the agent, or 'plait network set --mtu' for each",
)
MTU_BELOW_IPV6 = FaultKind("mtu-below-ipv6", "a network's MTU is too small for IPv6", "raise it to 1280")
_CLOCK = (
    "the clock of {hosts} is {time} {side} {other}",
    "have {host} follow a time server (timedatectl set-ntp true)",
)
CLOCK_WRONG = FaultKind("clock-wrong", *_CLOCK)
CLOCK_DRIFT = _warning("clock-drift", *_CLOCK)
_NO_PROBE = "no tunnel carries a probe to {hosts} and back"
PROBE_LOST = FaultKind(
    "probe-lost",
    _NO_PROBE,
    "allow {ports} in both directions; if its agent or link is down, run plait doctor on {host}",
)
MESH_PROBE_LOST = FaultKind(
    "mesh-probe-lost",
    _NO_PROBE,
    "allow UDP {port} in both directions, and on {host} run: plait cluster firewall",
)
PROBE_NO_ADDRESS = FaultKind(
    "probe-no-address",
    _NO_PROBE,
    "give this host its underlay address, {address}",
    explained_by=(UNDERLAY_MISSING.code,),
)
PROBE_NO_ROUTE = FaultKind(
    "probe-no-route", _NO_PROBE + "; this host has no route to {address}", "add one by {device}"
)
PROBE_DIVERTED = FaultKind(
    "probe-diverted",
    _NO_PROBE + "; the route to {address} uses device {other}",
    "give {other} other addresses, or route {address} by {device}",
)
_DROPPED = "{tunnels} are dropped on the path {path}"
TUNNELS_DROPPED = FaultKind("tunnels-dropped", _DROPPED, "allow {port} in all firewalls on that path")
DROPPED_IN_MESH = FaultKind("tunnels-dropped-in-mesh", _DROPPED, "on both hosts run: plait cluster firewall")
UNUSED_DROPPED = _warning(
    "unused-tunnels-dropped",
    _DROPPED + ", but no network uses them",
    "leave {transport} out of option transports, or {opening}",
)

# -- the cluster

TWO_MANAGERS = _warning(
    "two-managers",
    "the cluster has two managers, and stops taking changes when either fails",
    "'plait cluster promote' a third host, or demote one",
)
TLS_KEY_READABLE = _warning("tls-key-readable", "all users can read {key}", "chmod o= {key}")
PROMOTION_UNFINISHED = FaultKind(
    "promotion-unfinished",
    "the promotion of {host} has not finished, and blocks others",
    "repeat it there, or run 'plait cluster demote {host}'",
)
MEMBERS_HOLD_PORTS = _warning(
    "members-hold-ports",
    "projects with members have {ports}, on the hosts' loopback or with a number for admins",
    "'plait unpublish' those that no admin has published{details}",
)
RECORDS_INCONSISTENT = FaultKind(
    "records-inconsistent",
    "{finding_of_the_audit}",
    "recreate the object, or restore a backup; 'plait audit' lists all such faults",
)
MEMBERSHIP = FaultKind(
    "membership",
    "a command of 'plait cluster' has not finished, or the host's address or machine has changed",
    "repeat the command, or run 'plait cluster set-address'",
)
_OPEN_GOSSIP = "{details}give all hosts the same gossip_port, and on {host} run: plait cluster firewall"
GOSSIP_SILENT = FaultKind("gossip-silent", "gossip gets no answer from {hosts}", _OPEN_GOSSIP)
GOSSIP_CLOSED = FaultKind("gossip-closed", "{port} is closed at {hosts}", _OPEN_GOSSIP)
MANAGER_CLOSED = FaultKind(
    "manager-closed",
    "TCP {port} is closed at {managers}, where certificates are renewed",
    "allow TCP {port} to managers, and there start plait-manager and run: plait cluster firewall",
)
STORE_SILENT = FaultKind(
    "store-silent", "{url} gives no answer ({error})", "start the store, or correct option store"
)
STORE_UNTRUSTED = FaultKind(
    "store-untrusted",
    "this host and the store don't accept each other's certificates",
    "check both clocks ('plait doctor clocks'), and run 'plait doctor certificates' on both hosts",
)
HOST_REMOVED = FaultKind("host-removed", REMOVED, REJOIN)
ETCD_SILENT = FaultKind(
    "managers-silent",
    STORE_SILENT.text,
    "run 'systemctl start {unit}' and 'plait cluster firewall' on the managers; 'journalctl -u {unit}' there "
    "shows why etcd stopped; if they or their data are lost for good, run 'plait cluster recover'",
)

# -- endpoints and leftovers

ENDPOINTS_REACH_HOST = FaultKind(
    "endpoints-reach-host",
    "the endpoints at {devices} can reach this host's own programs",
    "set rp_filter=1, arp_ignore=8 and disable_ipv6=1 on them, and find the tool that resets these",
    subject="{devices}",
)
CACHE_CORRUPT = _warning(
    "cache-corrupt",
    "{file} is a state cache that the agent could not read",
    "check the disk, and remove the file",
)
LEFTOVER_PORT = _warning(
    "leftover-port",
    "bridge {bridge} has a port for {device}, a device that does not exist",
    "ovs-vsctl del-port {bridge} {device}, or bring the device back",
)
LEFTOVER_BRIDGE = _warning(
    "leftover-bridge",
    "bridge {bridge} has tunnels of Plait, from an agent with another value of option bridge",
    "unless that agent still runs, ovs-vsctl del-br {bridge}",
)
LEFTOVER_NAMESPACE = _warning(
    "leftover-namespace",
    "device and namespace {name} remain from an agent with another host name or bridge",
    "unless that agent still runs, ip link del {name}; ip netns del {name}",
)
ENDPOINT_LINK_DOWN = FaultKind(
    "endpoint-link-down",
    "device {device} is set down, which cuts its endpoint off",
    "ip link set {device} up",
    subject="{device}",
)
ENDPOINT_CHECKSUMS = FaultKind(
    "endpoint-checksums",
    "{device} in {namespace} leaves checksums to the switch, so pings work and TCP does not",
    "ip netns exec {namespace} ethtool -K {device} tx off",
    subject="{namespace}/{device}",
)
ENDPOINT_MTU_TOO_LARGE = FaultKind(
    "endpoint-mtu-too-large",
    "{device} in {namespace} has an MTU of {mtu}, but its port carries {limit}",
    "ip netns exec {namespace} ip link set {device} mtu {limit}",
    subject="{namespace}/{device}",
)

# -- other programs

DOCKER_LACKS_RESOLVER = _warning(
    "docker-lacks-resolver",
    "Docker's containers can't resolve those of other hosts, because dockerd lacks Plait's resolver in "
    "{file}",
    "{docker_setup}",
)
DOCKER_NOT_RESTARTED = _warning(
    "docker-not-restarted",
    "Docker's containers can't resolve those of other hosts, because dockerd has started before it got "
    "Plait's resolver",
    "systemctl restart docker",
)
DOCKER_SERVER_LOST = _warning(
    "docker-server-lost",
    "containers that are not on Plait have lost a DNS server, because {reason}",
    "{undo}",
)
FIREWALL_DROPS = FaultKind(
    "firewall-drops",
    "{lost_packets}; this host's firewall has '{rule}' ({tool}, table {table})",
    "allow {ports} on this host{details}: {commands}",
)
