"""The kinds of faults of the core. Features declare their own, and `components.py` has the agent's parts."""

from functools import partial

from plait.model.health.faults import FaultKind

_warning = partial(FaultKind, is_warning=True)
_notice = partial(FaultKind, is_warning=True, is_notice=True)
IN_BRACKETS, WITHOUT_REMEDY = "{text} ({remedy})", "{text}"
START_HOST = "start the host, and its agent or its controller"
"""The remedy where it is not known whether a dead host has an agent."""
HOST_FAILURES = ("host-unreachable", "host-dead", "agent-down")

# -- the cluster

STORE = FaultKind(
    "store-degraded", "the store reports a problem, such as a lost member", "see docs/how-to/etcd.md"
)
STORE_LIMIT = FaultKind(
    "store-limit",
    "the store's driver reports a limit of its database, such as that it can lose data at a restart",
    "see docs/reference/stores.md",
    is_notice=True,
)
NO_HOST = FaultKind("no-host", "no host is known", "start an agent, or 'plait lab up' to try things out")
UNREADABLE_ADMISSION = FaultKind(
    "admission-unreadable",
    "its record can't be read ({error}), so the host's rights can't change",
    "upgrade this host and the managers, or delete the host and join it again",
)
UNREADABLE_REPORT = FaultKind(
    "report-unreadable", "its report can't be read ({error})", "restart that program, or upgrade this one"
)
CONFINED_WRITE = FaultKind(
    "confined-write-refused",
    "a manager has refused a change by a confined host within the last hour",
    "grant it with 'plait host confine', or examine that host",
    is_warning=True,
)
CONFINED_QUOTA = FaultKind(
    "confined-over-quota",
    "the confined host {host} has exceeded its quota in the store, and may not write",
    "examine it, then run 'plait host confine {host}'",
)
CONFINED_READS = _notice(
    "confined-reads-secrets",
    "the confined host {host} can still read user data, passwords' hashes and the URLs of notifications",
    "upgrade it and all managers, and start its agent",
)
CONFINED_NO_COPY = _notice(
    "confined-no-copy",
    "only {keeper} has the cluster's current state, because a confined host keeps no standby copy",
    "run a second host that is not confined, or copy /var/lib/plait/standby to another machine",
)
CONFINED_DUTY = FaultKind(
    "confined-duty",
    "other hosts drop packets of the confined host {host}, because {duty}",
    "move that to another host, or run 'plait host confine {host} --undo'",
)
CONFINEMENT_UNCHECKED = FaultKind(
    "confinement-unchecked",
    "host {host} believes all that it receives from {confined}",
    "upgrade it, and give it the cluster's options for encryption and reach",
)
DELETED_HOST_READS = FaultKind(
    "deleted-host-reads",
    "the deleted host {host} can still read the store",
    "run 'systemctl restart {unit}' there",
)
ETCD_NEARLY_FULL = FaultKind(
    "etcd-nearly-full",
    "its database has {size} MiB of at most {quota} MiB",
    "free some disk space there, or raise its quota as docs/how-to/etcd.md says",
)
SPLIT = FaultKind(
    "cluster-split",
    "the cluster is split, because {rival} runs a second store beside that of {managers}",
    "run 'plait cluster token' on the side that stays; to keep {managers}, run '{come}' on {rival} and its "
    "hosts; to keep {rival}, run '{go}' on {hosts}; --dry-run shows the changes that are lost",
)
LOST_CHANGE = FaultKind(
    "change-lost",
    "{title} was {action} in a former store, which {host} keeps in {file}",
    "repeat the change, or run 'plait cluster accept-losses'",
    subject="{title}",
)
UNSUPPORTED_VERSION = FaultKind(
    "version-unsupported",
    "this version can't work beside {programs}",
    "upgrade each to 0.5.0 first, by the manual of 0.5.0",
)
CLONE = _warning("clone", "a machine has a copy of another host's identity", "run 'plait doctor' there")
UNCODED = FaultKind(
    "other", "an older agent, or the driver of Kubernetes or OpenStack, reports it", "see 'plait status'"
)
HIDDEN = FaultKind("host-unhealthy", "it is unhealthy", "contact the cluster's operator")

# -- a host, as the store shows it

STORE_FROZEN = FaultKind(
    "store-frozen", "keeps its flows: {reason}", "correct option store", layout=WITHOUT_REMEDY
)
STORE_NOT_ACCEPTED = FaultKind(
    "store-not-accepted",
    "keeps its flows and does not follow this store: {reason}",
    "{details}'plait store accept {host}' makes the host follow it",
    layout=IN_BRACKETS,
)
DUPLICATE_ADDRESS = FaultKind(
    "address-duplicate",
    "address {address} is a duplicate: this store allocated it to another port",
    "delete one of the two ports",
    explained_by=(STORE_NOT_ACCEPTED.code,),
    layout=WITHOUT_REMEDY,
    subject="{address}",
)
HOST_UNREACHABLE = FaultKind(
    "host-unreachable",
    "unreachable, its switch answers no probes from {hosts}{details}",
    "check its power, link and switch",
)
NO_CONTROLLER = FaultKind("no-controller", "no controller drives it{details}", "see 'plait controller list'")
CONTROLLER_DOWN = _notice(
    "controller-down",
    "not running",
    "start it, or if it is gone for good, run 'plait controller retire {controller}'",
)
CONTROLLER_UNREACHED = _notice(
    "controller-unreached",
    "can't take over {hosts} without a connection from there",
    "let the hosts reach {targets}, and see 'ovs-vsctl show' there",
)
FEATURE_MISSING = _notice(
    "feature-missing",
    "no agent, so without {feature} ({effect}) for {users}",
    "use a host with an agent",
    subject="{feature}",
)
SWITCH_DISCONNECTED = FaultKind(
    "switch-disconnected",
    "not connected to a controller{details}",
    "see 'ovs-vsctl show' there, or 'plait host delete' it",
)
AGENT_DOWN = FaultKind(
    "agent-down",
    "agent down{details}: its switch still forwards by outdated flows",
    "start its agent, or restore its connection to the store",
    layout="{text}; {remedy}",
)
HOST_DEAD = FaultKind("host-dead", "not alive{details}", "start its agent, or {alternative}")
MAY_FOLLOW_RIVAL = FaultKind(
    "host-split-off",
    "it does not report to this store{details}, and may follow the other one",
    "end the split first",
    explained_by=(SPLIT.code,),
)
SWITCH_NOT_SET_UP = FaultKind(
    "switch-not-set-up",
    "its agent runs, but could not set up the switch yet",
    "run 'plait doctor' there",
    explained_by=("switch-database", "switch-flows", "kernel-datapath"),
    layout=WITHOUT_REMEDY,
)
AGENT_SILENT = FaultKind(
    "agent-silent",
    "its agent does not report{details}: it is stopped, or has only just started",
    "start its agent",
    layout=WITHOUT_REMEDY,
)

# -- a host, as its agent reports it

MORE_FAULTS = _warning(
    "more-faults", "it has {count} more problems than its report can hold", "fix the others to see them"
)
MORE_NOTICES = _notice(
    "more-notices", "it has {count} more notices than its report can hold", "end the others to see them"
)
HELPER_REPLACED = _notice(
    "helper-replaced",
    "{helper} hung, and was killed at {at} UTC to be replaced",
    "if that repeats, see the host's log; this notice ends after an hour",
    subject="{helper}",
)
HELPER_HANGS = FaultKind(
    "helper-hangs", "{helper} hangs, and can't be killed ({reason})", "kill process {pid}", subject="{helper}"
)
REFUSED_RECORD = FaultKind(
    "record-refused",
    "the record of {name} is refused ({reason})",
    "upgrade the reporting host, or repair the record ('plait audit')",
    subject="{name}",
)
REFUSED_ANNOUNCEMENT = FaultKind(
    "announcement-refused",
    "{refusal}",
    "upgrade the reporting host, or correct the host or router that announces it",
)
ANNOUNCEMENT_CUT = _notice(
    "announcement-cut",
    "the record of {endpoint!r} is too large for a BGP message, so hosts that learn it by EVPN lack {lacks}",
    "give it fewer or shorter aliases, fewer addresses, or fewer multicast groups",
    subject="{endpoint}",
)
_IF_UNGRANTED = "grant it by 'plait host confine {host}', or else check that host for an intruder"
UNGRANTED_ANNOUNCEMENT = FaultKind(
    "announcement-not-granted",
    "confined host {host} announces {excess} without the right",
    _IF_UNGRANTED,
    subject="{host}",
)
UNGRANTED_PACKETS = _warning(
    "packets-not-granted",
    "confined host {host} has sent {packets} without the right, and they were dropped",
    "check that host for an intruder; this warning ends ten minutes after the last one",
    subject="{host}",
)
FAILED_OBSERVER = _warning(
    "observer-failed",
    "the agent's part {part} has failed and starts again, {error}",
    "traffic goes on; report this with the file of 'plait bundle'",
    subject="{part}",
)
FAILED_PART = FaultKind(
    "part-failed",
    "the agent's part {part} has failed ({error})",
    "the agent restarts it; if this stays, report it with the file of 'plait bundle'",
    subject="{part}",
)
REPEATED_RESTARTS = FaultKind(
    "agent-restarts",
    "its agent has restarted {times} times within five minutes, last after {error}",
    "read its log (journalctl -u plait-agent)",
)
LAST_VALID_OPTIONS = FaultKind(
    "options-last-valid",
    "its agent runs with its last valid options ({refusal})",
    "correct the file, and run 'systemctl restart plait-agent'",
)
FLOWS_UNSAVED = _warning(
    "flows-unsaved",
    "its flows can't be saved ({reason}), so its switch needs the agent to restart",
    "free some space at {folder}",
)
OTHER_MANAGER = FaultKind(
    "other-manager",
    "it can't use its own store, but {manager} runs another one of this cluster",
    "to follow that, run 'plait cluster token' on {manager}, and '{command}' here",
)
FOREIGN_HOSTS = FaultKind(
    "hosts-of-other-store",
    "it ignores the announcements of {hosts} with another store",
    "join the hosts of one side to the other ('plait cluster join')",
    explained_by=(SPLIT.code,),
)
NEWER_COPY = _warning(
    "standby-newer",
    "the store lacks changes that {file} has",
    "get them back there with 'plait cluster recover --force --from {file}', or give them up by renaming "
    "that file",
)
STANDBY_UNSAVED = _warning(
    "standby-unsaved",
    "its standby copy can't be written ({reason})",
    "check the disk of {folder}",
    explained_by=("disk",),
)
REPLICA_UNSAVED = FaultKind(
    "replica-unsaved",
    "the replica can't be saved ({reason})",
    "free some space at {path}",
    explained_by=("disk",),
)
CONTAINERS_UNLISTED = FaultKind(
    "containers-unlisted",
    "'plait ps' lacks its containers, because the store denies it their records",
    "upgrade all managers",
    is_notice=True,
)
CONTAINERS_TOO_MANY = FaultKind(
    "containers-too-many",
    "'plait ps' lacks its oldest containers, because it has more than {most}",
    "remove those that have ended, for example by 'docker container prune'",
    is_notice=True,
)
CHANGE_REFUSED = FaultKind(
    "container-change-refused",
    "the store refuses a change of its containers",
    "restart the container",
)
SERVICE_UNSETTLED = FaultKind(
    "service-unsettled", "a service does not follow its labels", "correct the labels"
)
DOCKER_SILENT = FaultKind(
    "docker-silent",
    "Docker does not answer ({error}), so labels are not followed",
    "start Docker, or correct option docker_engine",
)
INTERNAL_EGRESS = FaultKind(
    "internal-network-egress",
    "Docker's internal network {network} has egress, {reason}",
    "{remedy}, and restart the agent",
    subject="{network}",
)
ADOPTION_LOST = FaultKind(
    "adoption-lost",
    "Docker's network {network!r} was adopted, but has the driver {driver} now",
    "run 'plait docker adopt {network}' on its host, or add --undo to leave it so",
    subject="{network}",
)
ADOPTION_UNFINISHED = FaultKind(
    "adoption-unfinished",
    "Docker's network {network!r} is missing or lacks containers ({reason})",
    "the agent keeps trying; 'plait docker adopt --undo {network}' returns to a bridge",
    subject="{network}",
)
ADOPTED_NETWORK_OUTDATED = FaultKind(
    "adopted-network-outdated",
    "the files in {folder!r} have an edit of the adopted network {network!r}, which Compose ignores",
    "run 'plait docker adopt --update {network}' on its host, first with --dry-run",
    subject="{network}",
)
ADOPTED_FILES_UNREAD = _notice(
    "adopted-files-unread",
    "a change of the adopted network {network!r} in its Compose files would go unnoticed ({reason})",
    "keep the files and their variables on its host, or deploy by 'plait docker move'",
    subject="{network}",
)
ADOPTED_FILES_UNCOMPARED = _notice(
    "adopted-files-uncompared",
    "an edit of the adopted network {network!r} from before the upgrade may not be in force",
    "run 'plait docker adopt --update {network}' on its host once, first with --dry-run",
    subject="{network}",
)
ADOPTED_NETWORK_RESTORED = _notice(
    "adopted-network-restored",
    "the adopted network {network!r} was removed, and the agent has restored it for {use}",
    "start its containers, or run 'plait docker adopt --delete {network}' on its host",
    subject="{network}",
)
ADOPTED_NETWORK_EMPTY = _notice(
    "adopted-network-empty",
    "the adopted network {network!r} has no containers, but keeps {subnets}, because Compose leaves it",
    "start its project, or run 'plait docker adopt --delete {network}' on its host",
    subject="{network}",
)
ALIASES_LOST = FaultKind(
    "container-aliases-lost",
    "container {container!r} has lost its aliases in network {network!r} ({aliases})",
    "recreate it; if Ansible or Terraform manages the network, first give it the driver plait there",
    subject="{container}",
)
CONTAINER_LIMIT = _notice(
    "container-limit", "container {container!r} lacks {lacks}", "{remedy}", subject="{container}"
)
NAME_AWAITED = _notice(
    "service-awaits-name",
    "the load balancer of container {container!r} waits for its name, which older containers of the same "
    "service have",
    "finish the deployment on all hosts",
    subject="{container}",
)
ROUTE_WITHOUT_PORT = FaultKind(
    "traefik-port-unshown",
    "Traefik has no route to container {container!r}, because Docker does not show its port",
    "{remedy}",
    subject="{container}",
)
PORTS_UNSHOWN = _notice(
    "container-ports-unshown",
    "Docker lists no ports in an adopted network: {problem}",
    "{remedy}",
    subject="{container}",
)
SUBNETS_UNRESERVED = _warning(
    "adopted-subnets-unreserved",
    "Docker may give adopted subnets to new networks, because it refuses their reservation ({reason})",
    "create new networks with --subnet until the agent has succeeded",
)
ADOPTED_SUBNET_TAKEN = _warning(
    "adopted-subnet-taken",
    "Docker's network {other!r} overlaps {prefix} of the adopted network {network!r}",
    "remove it, or run 'plait docker adopt --renumber {other}' on its host",
    subject="{other}",
)
PARTLY_FILTERED = _warning(
    "container-partly-filtered",
    "container {container!r} is also on {networks}, where its security groups do not apply",
    "use only Plait's networks, without plait.gateway=docker",
    subject="{container}",
)
INGRESS_UNFILTERED = _warning(
    "swarm-ingress-unfiltered",
    "the security groups of service {service!r} don't see traffic from Docker's ingress",
    "replace its 'ports:' by the labels plait.service and plait.publish, which keep clients' addresses",
    subject="{service}",
)
GROUP_KEPT = FaultKind(
    "swarm-group-kept",
    "a task of service {service!r} is still in security group {group!r}, which its labels no longer name",
    "run 'docker service update --force {service}' on a manager of the swarm",
    subject="{service}",
)
POD_LABEL_IGNORED = FaultKind(
    "container-label-ignored",
    "the security groups in the labels of container {container!r} are not in force, because it uses the "
    "network of a pod or of another container",
    "create that pod or container again with these labels",
    subject="{container}",
)
_FOR_IMAGE_LABELS = (
    "set the label in the Compose file too and run 'plait docker move', give the container another value, "
    "build the image without it, or set the option image_labels to trust"
)
IMAGE_LABEL = _notice(
    "image-label",
    "image {image!r} gives its containers the label {label!r}",
    "if that is intended, set the option image_labels to trust, and otherwise to refuse",
    subject="{image} {label}",
)
IMAGE_UNREAD = _notice(
    "image-unread",
    "image {image!r} can't be read, so the label {label!r} of its containers may be the image's own",
    "create them again",
    subject="{image} {label}",
)
IMAGE_ROUTES = FaultKind(
    "image-routes-refused",
    "container {container!r} gets no routes from Plait, because its image {image!r} sets the label {label!r}",
    _FOR_IMAGE_LABELS,
    subject="{container}",
)
IMAGE_LABEL_SPARED = FaultKind(
    "image-label-spared",
    "container {container!r} gets no {loss} from its next start on, because its image {image!r} sets the "
    "label {label!r}",
    _FOR_IMAGE_LABELS,
    subject="{container} {label}",
)
DOCKER_OPTION_IGNORED = _notice(
    "docker-option-ignored",
    "option {option} of Docker network {network!r} has no effect",
    "leave it out",
    subject="{network} {option}",
)
DOCKER_SETTING_IGNORED = _notice(
    "docker-setting-ignored",
    "dockerd's {setting} holds for bridges, but not for network {network!r}",
    "give the network that option, if Plait follows it",
    subject="{network} {setting}",
)
SWARM_WAITS = FaultKind(
    "swarm-waits",
    "the swarm has no address for {waiting} ({reason})",
    "Plait makes the swarm try again; if this lasts, see 'journalctl -u docker' on its leader",
)
SWARM_LACKS_PLUGIN = FaultKind(
    "swarm-lacks-plugin",
    "nodes of the swarm lack the plugin for {waiting}",
    "run 'plait docker swarm' on every node",
)
SWARM_LABELS_UNSTORED = FaultKind(
    "swarm-labels-unstored",
    "the changed labels of the swarm's {services} are not in force, not even for new tasks",
    "let the agent of one of the swarm's managers reach the store",
)
SWARM_OUTSIDE_POOL = _notice(
    "swarm-subnet-outside-pool",
    "the subnet {prefix} was not taken from the swarm's address pools, because {reason}",
    "if that subnet is in use elsewhere, create its network again with --subnet",
)
SWARM_REFUSED = FaultKind(
    "swarm-object-refused",
    "the swarm's {object} is not in force, because {reason}",
    "remove that cause, or create it again in the swarm",
    subject="{object}",
)
WITHOUT_GATEWAY = _warning(
    "container-no-egress",
    "container {container!r} has no egress, because {reason}",
    "{remedy}",
    subject="{container}",
)
PORTS_WITHOUT_GATEWAY = FaultKind(
    "container-ports-closed",
    "container {container!r} has neither egress nor its published ports, because {reason}",
    "{remedy}",
    subject="{container}",
)
PORT_KEPT_CLOSED = _notice(
    "published-kept-closed",
    "published port {port} is older than this host's host uplink, and stays closed there for IPv{version} "
    "by rule '{rule}'",
    "to serve it there, open it for all clients in that host's firewall, or publish it again",
    subject="{port} IPv{version}",
)
PORT_BLOCKED = _notice(
    "published-blocked",
    "published port {port} is blocked for IPv{version}, because rule '{rule}' blocks its containers",
    "to open it for all clients, run '{to_open}', and add that to the saved rules",
    subject="{port} IPv{version}",
)
PORT_EVADES_RULE = _warning(
    "published-evades-rule",
    "published port {port} is open for IPv{version} as before the upgrade, although rule '{rule}' blocks its "
    "containers",
    "run '{to_block}' to block it, or '{to_open}' to keep it open, and add that to the saved rules",
    subject="{port} IPv{version}",
)
UPLINK_UNSAVED = _warning(
    "host-uplink-unsaved",
    "the relay can't write {file} ({reason}), so after a restart it needs a controller for the host uplink",
    "free disk space there, or correct the relay's --state-dir",
)
_MISSES = "firewall rule {rule} misses network {network!r}, "
RULE_MISSES_TRANSLATED = _warning(
    "rule-misses-translated",
    _MISSES + "whose addresses the host does not see",
    "run 'plait host-uplink set --routed'",
    subject="{network}",
)
RULE_MISSES_OVERLAPPING = _warning(
    "rule-misses-overlapping",
    _MISSES + "whose subnet {prefix} is public or overlaps another on this host",
    "choose another subnet",
    subject="{network}",
)
RULE_ONLY_FOR_BRIDGES = _warning(
    "rule-only-for-bridges",
    _MISSES + "which is on no bridge of Docker's",
    "add the same rule for {prefix}",
    subject="{network}",
)
_HAS_RULE = "this host's firewall has '{rule}' ({tool}, table {table}), "
_ADD_RULE = "{command_or_advice}"
FIREWALL_DROPS_EGRESS = _warning(
    "firewall-drops-egress",
    _HAS_RULE + "which keeps endpoints from the outside",
    _ADD_RULE,
    check="forwarding",
)
FIREWALL_WILL_DROP_EGRESS = _warning(
    "firewall-will-drop-egress",
    _HAS_RULE + "which will keep endpoints from the outside after its next reload",
    _ADD_RULE,
    check="forwarding",
)
FIREWALL_DROPS_PORT = _warning(
    "firewall-drops-port",
    _HAS_RULE + "which closes {traffic}",
    "to open it, " + _ADD_RULE,
    subject="{traffic}",
)
FIREWALL_UNJUDGED = _notice(
    "firewall-unjudged",
    _HAS_RULE + "whose verdicts Plait can't read, so it has opened nothing for {traffic}",
    "if that is blocked, " + _ADD_RULE,
    subject="{traffic}",
)
FIREWALL_UNREADABLE = _warning(
    "firewall-unreadable",
    "the rules of {tool} can't be read ({error}), so Plait has opened nothing in them",
    "install or repair {tool}, and restart the agent",
)
STALE_NAT = _warning(
    "stale-nat-connections",
    "connections of a removed NAT rule stay open ({error})",
    "restart their endpoints",
)
STALE_BACKEND = _warning(
    "stale-backend-connections",
    "connections to a removed backend stay open ({error})",
    "restart their clients",
)
SHARED_ZONES = _warning(
    "conntrack-zones-shared", "OVN uses the same conntrack zones on {bridge}", "{remedy} and this agent"
)
MTU_KEPT = _warning(
    "endpoint-mtu",
    "port {port!r} keeps its MTU of {mtu}, but its network now has {new_mtu}, so it depends on ICMP errors",
    "unplug it and plug it in again",
    subject="{port}",
)
_NEW_INTERFACE = "give the machine the interface that 'plait port libvirt {port}{options}' prints"
TAP_MAC = FaultKind(
    "machine-mac",
    "{machine} names port {port!r}, but has the MAC {found} instead of {mac}, so its frames are dropped",
    "if it is a clone, run 'plait port create NAME --network NETWORK --mac {found}{options}' with its "
    "security groups; otherwise " + _NEW_INTERFACE,
    subject="{id}",
)
TAP_OFFLOADS = FaultKind(
    "machine-offloads",
    "the machine at port {port!r} uses checksum offload, so its TCP and UDP fail on the userspace datapath",
    _NEW_INTERFACE + ", or use the kernel's datapath",
    subject="{id}",
)
MACHINE_MTU = _warning(
    "machine-mtu",
    "network {network!r} of a machine asks for an MTU of {asked}, but the hosts carry only {mtu}",
    "set the network's MTU to {mtu}; with OpenStack, also lower path_mtu for new networks",
    subject="{network}",
)
TAP_WITHOUT_PORT = FaultKind(
    "machine-without-port",
    "{machine} has no port, because it {reason}",
    "run 'plait port create NAME --network NETWORK --mac {mac}' with its security groups",
    subject="{device}",
)
TAP_OUTSIDE = FaultKind(
    "machine-outside-bridge",
    "the machine at port {port!r} runs, but its tap {device} is not in the bridge",
    "shut the machine off and start it again, so that libvirt adds the tap",
    subject="{id}",
)
STRAY_DEVICE = _notice(
    "machine-device-without-port",
    "device {device} is in bridge {bridge} without a port, because {reason}, so its frames are dropped",
    "run 'ovs-vsctl del-port {bridge} {device}'; to connect it, then run 'plait port create NAME --network "
    "NETWORK --host {host} --device {device} --mac MAC' with its endpoint's MAC",
    subject="{device}",
)
STATIC_ADDRESS = _notice(
    "machine-address",
    "the machine at port {port!r} uses the address {address} instead of {own}, so these packets are dropped",
    "let it use DHCP, or give the port that address by 'plait port set {port}{options}' with --address or "
    "--address-pair",
    subject="{id}",
)
MAC_TWICE = FaultKind(
    "machine-mac-ambiguous",
    "{machine} has the MAC {mac} of several ports ({ports}), so it finds none of them when it starts",
    "give the other ports other MACs, or the machine the interface that 'plait port libvirt PORT' prints",
    subject="{device}",
)
MACHINE_TWICE = FaultKind(
    "machine-twice",
    "a machine sends from port {port!r}, which is in use on host {host!r}",
    "stop one of the two machines, or give it a port of its own",
    subject="{port}",
)
PORT_NOT_MOVED = FaultKind(
    "port-not-moved",
    "port {port} can't follow its machine to this host ({error})",
    "remove that cause, and the agent moves the port",
    subject="{port}",
)
BACKENDS_UNCHECKED = FaultKind(
    "health-checks",
    "backends can't be checked ({error})",
    "restart the agent",
    explained_by=("host-services",),
)
GATEWAY_SILENT = FaultKind(
    "gateway-silent",
    "gateway {gateway} of network {network!r}{details} does not answer {address}",
    "check that the uplink's bridge has its NIC, that the NIC is up, and the VLAN; on a rented server whose "
    "provider drops unknown MACs, use the host uplink instead",
    explained_by=("uplinks", "bridge-uncontrolled"),
    subject="{network}/{gateway}",
)
NO_DEFAULT_ROUTE = FaultKind(
    "container-no-route", "container {container!r} has no default route", "restart it", subject="{container}"
)
DNS_CROWDED = FaultKind(
    "dns-crowded",
    "so many DNS queries wait for upstream servers or for rules with domains that further ones may fail",
    "name faster servers in dns_upstreams, or give the busiest container a DNS cache",
    is_warning=True,
)
DNS_NOT_REDIRECTED = FaultKind(
    "container-dns-not-redirected",
    "Docker answers the DNS queries of container {container!r} before Plait, because they can't be "
    "redirected ({error})",
    "use Linux 5.13 or later with nftables, or run 'plait docker setup' for the names of other hosts",
    is_warning=True,
    subject="{container}",
)
DNS_GUARD_WEAK = FaultKind(
    "container-dns-guard-weak",
    "container {container!r} has restricted DNS, but could resolve any name through Docker {when}",
    "start it with '--dns {resolver}' (Compose's dns), or run 'plait docker setup'",
    is_warning=True,
    subject="{container}",
)
NO_REMOTE_NAMES = FaultKind(
    "container-no-names",
    "container {container!r} finds no names of other hosts, {reason}",
    "change its DNS options",
    subject="{container}",
    layout=WITHOUT_REMEDY,
)
OVERRULED_OPTION = _warning(
    "option-overruled",
    "option {option} in {file} has no effect, because {other_file} sets it",
    "remove it from the first file{details}",
    subject="{option}",
)
READABLE_SECRET = _notice(
    "options-readable",
    "all users can read a secret in {file}, and the agent can't change that file's mode ({reason})",
    "run 'chmod 600 {file}'",
    subject="{file}",
)
EVPN_ENCRYPTED = _warning(
    "evpn-encrypted",
    "it encrypts, so it can't reach racks and routers by the reach plane evpn",
    "remove evpn from option reach, and name them with 'plait bgp add'",
)
DERIVED_TARGET = _warning(
    "evpn-derived-target",
    "racks can join {networks} by the derived route target AS:VNI",
    "run 'plait network share NETWORK --target AS:VNI' or 'plait network unshare NETWORK'",
)

# -- the path between two hosts

_FIREWALL = "'plait doctor' on both names the firewall rule"
MESH_SILENT = FaultKind("mesh-silent", "no answer{details}", _FIREWALL, explained_by=("mesh",))
TUNNELS_SILENT = FaultKind(
    "tunnels-silent",
    "{transport} tunnels carry no packets",
    _FIREWALL,
    check="tunnels",
    explained_by=("tunnels",),
)
VIRTUAL_IP_UNDECLARED = _warning(
    "virtual-ip-undeclared",
    "port {port!r} holds {address} without an address pair, and so may any port that can learn addresses",
    "{first}give each port that may hold it --port-security and a further --address-pair {address}, and "
    "assign its floating IP and published ports to one of these; or remove the address from that machine",
    subject="{address}",
)
TUNNELS_TRANSLATED = _warning(
    "tunnels-translated",
    "tunnels of {host} arrive from {address} instead of {vtep}, which others behind a NAT may use, too",
    "exempt them from source NAT, or set option underlay_address of {host} to {address} if that is its own",
    subject="{address}",
)
TUNNELS_UNCHECKED = _warning(
    "tunnels-unchecked",
    "it accepts tunnels from any address, because a foreign VTEP may send from one that it does not announce",
    "set option unannounced_vteps to such addresses, or to none, and restart the agent",
)
TUNNELS_TOO_SMALL = FaultKind(
    "path-mtu", "{transport} tunnels lose packets of {size} bytes", "run 'plait doctor mtu'", check="mtu"
)
DIRECT_SILENT = FaultKind(
    "direct-silent",
    "the direct transport carries no IPv{version} packets, so they take the tunnel",
    "let the link accept a second MAC from each host, and all packets between their direct_ranges",
)
GOSSIP_BLOCKED = FaultKind(
    "gossip-blocked",
    "gossip is blocked",
    "allow UDP and TCP {port} in both directions ('plait doctor' shows where)",
    check="gossip",
    explained_by=("reach-by-gossip",),
)

# -- ports, services, published ports and security groups

_of_port = partial(FaultKind, remedy="run 'plait doctor' on {host}", layout=WITHOUT_REMEDY)
PORT_UNREPORTED = _of_port("port-unreported", "host {host} has not reported it yet", is_warning=True)
PORT_DOWN = _of_port("port-down", "down on {host}: {reason}", is_warning=True)
PORT_ERROR = _of_port("port-error", "error on {host}: {reason}")
_SHOW, _CAUSES = "see 'plait service show {service}{options}'", (*HOST_FAILURES, "port-down", "port-error")
BACKENDS_DEAD = _warning("backends-dead", "{count} dead ({reason})", _SHOW, explained_by=_CAUSES)
SERVICE_DEAD = FaultKind(
    "service-dead", "no living backend, {count} dead ({reason})", _SHOW, explained_by=_CAUSES
)
SERVICE_UNREADY = FaultKind("service-unready", "no living backend, all are draining or not ready", _SHOW)
NETWORK_DISABLED = _notice(
    "network-disabled",
    "it is disabled, with {ports} down",
    "enable it with 'plait network set {network} --enabled{options}'",
)
NETWORK_MTU_TOO_LARGE = _notice(
    "network-mtu-too-large",
    "its endpoints get an MTU of {mtu} instead of {asked}, because the paths between hosts carry no more",
    "ask for at most {mtu}, or see docs/how-to/mtu.md for larger packets",
)
SUBNET_NEARLY_FULL = _notice(
    "subnet-nearly-full",
    "{used} of {size} addresses are in use by {holders}",
    "delete ports, remove stopped containers, or add a subnet ('plait subnet create')",
)
SERVICE_EMPTY = FaultKind(
    "service-empty",
    "no backend",
    "add one ('plait backend add {service} PORT{options}'), or delete the service",
)
HEALTH_PORT = _warning(
    "health-port",
    "health port {port} of service {service} can't be opened, because {reason}",
    "stop that program; Plait needs no kube-proxy",
)
BACKEND_UNCHECKED = _warning(
    "backend-unchecked", "backend {backend} gets connections, although {reason}", _SHOW
)
BACKEND_UNROUTED = _warning("backend-unrouted", "no route leads to a backend by address", "add a route")
PUBLISHED_UNBOUND = FaultKind(
    "published-unbound", "its port is on no host", "'plait port set PORT --host HOST{options}' puts it on one"
)
FLOATING_UNSERVED = FaultKind(
    "floating-unserved",
    "no host serves {address}, because its router has no live gateway host with an uplink to {physical!r}",
    "check that name in the hosts' option bridge_mappings; outside "
    "OpenStack, also give the router such a host with 'plait router set-gateway --via-host'",
    explained_by=HOST_FAILURES,
)
FLOATING_HOST_DOWN = FaultKind(
    "floating-host-down",
    "no host serves {address}, because host {host} of its port is down",
    "start that host, or move the port",
    explained_by=HOST_FAILURES,
)
PUBLISHED_NO_UPLINK = FaultKind(
    "published-no-uplink",
    "no living host has an address on its network",
    "give one an uplink (option bridge_mappings)",
    explained_by=HOST_FAILURES,
)
PUBLISHED_NO_HOST = FaultKind(
    "published-no-host",
    "host {host} is not alive, or has no address on its network",
    "see 'plait host list'",
    explained_by=HOST_FAILURES,
)
PUBLISHED_LOCAL = FaultKind(
    "published-bound-locally",
    "{endpoint!r} listens at port {port} only on {address}",
    "bind its server to all addresses",
)
PUBLISHED_CLOSED = FaultKind(
    "published-closed",
    "nothing listens at port {port} in {endpoint!r}",
    "start its server, or publish another port",
)
APPLICATION_DOWN = _warning(
    "application-down",
    "none of its services runs",
    "deploy it on {hosts}{details}",
    explained_by=HOST_FAILURES,
)
APPLICATION_ENDING = _notice(
    "application-ending",
    "it was ended, but its containers or networks are still on {hosts}",
    "start the agent there, which removes them, or run 'docker compose down' there",
)
SERVICE_STOPPED = FaultKind(
    "application-service-stopped",
    "service {service!r} runs nowhere",
    "deploy it on {hosts}, or see 'plait logs {application}/{service}{options}'",
    explained_by=HOST_FAILURES,
    subject="{service}",
)
_of_replica = partial(FaultKind, subject="{service}@{host}")
REPLICA_STOPPED = _of_replica(
    "application-replica-stopped",
    "service {service!r} does not run on {host}",
    "deploy it there, or see 'plait logs {application}/{service}@{host}{options}'",
    is_warning=True,
)
SERVICE_UNHEALTHY = _of_replica(
    "application-service-unhealthy",
    "service {service!r} fails its health check on {host}",
    "see 'plait logs {container}@{host}{options}', or 'docker logs {container}' and "
    "'docker inspect {container}' there",
)
SERVICE_RESTARTS = _of_replica(
    "application-service-restarts",
    "service {service!r} keeps restarting on {host} ({reason})",
    "see 'plait logs {container}@{host}{options}', or 'docker logs {container}' there",
)
SERVICE_FAILED = _of_replica(
    "application-service-failed",
    "service {service!r} has failed on {host} ({reason})",
    "see 'plait logs {container}@{host}{options}', or 'docker logs {container}' there, then run "
    "'docker start {container}' there, or deploy a fix; remove the container only if no service waits for it",
)
CONTAINER_FAILING = FaultKind(
    "container-failing",
    "{which} {fails} on {host} ({reason})",
    "see 'plait logs {container}@{host}{options}', or 'docker logs {container}' there, and fix or remove it",
    subject="{host}",
)
SERVICE_IDLE = _notice(
    "application-service-idle",
    "service {service!r} has a restart policy or a published port, but has not run since {time}",
    "{start}, or remove its container",
    subject="{service}",
)
APPLICATION_UNWATCHED = _notice(
    "application-unwatched",
    "Plait does not watch {services} on {host}, outside of its networks, so a failure sends no alert",
    "run '{command}' {where}, or accept this notice",
    subject="{host}",
)
SERVICE_UNPLACED = _warning(
    "application-service-unplaced",
    "{kind} {service!r} has no host{details}",
    "run 'plait application place {application} {service} HOST{options}', and then 'plait docker move' there",
    is_planned=True,
    subject="{service}",
)
SERVICE_OPEN = _warning(
    "application-service-open",
    "service {service!r} has no security group, unlike most others",
    "run 'plait group create {application}-{service} --container {application}/{service}{options}', and add "
    "its rules",
    subject="{service}",
)
SERVICE_MISPLACED = FaultKind(
    "application-service-misplaced",
    "service {workload} belongs to {hosts}, and its container {container!r} {state}",
    "run 'plait docker move' in the project's folder, which removes the container and keeps its volumes",
    is_planned=True,
    subject="{workload}",
)
DATA_LEFT_BEHIND = FaultKind(
    "application-data-left-behind",
    "service {service!r} belongs to {hosts}, but its data is on {former}",
    "bring the data along as docs/how-to/replace-server.md says, or run 'plait application place "
    "{application} {service} {former}{options}'",
    is_planned=True,
    subject="{service}",
)
SEPARATE_DATA = FaultKind(
    "application-separate-data",
    "{hosts} each have their own {volumes}, so the containers of {services} may see different data",
    "if they need the same, keep them on one host; else declare the path by the label plait.no-data, or "
    "run 'plait docker move --only --accept-data {service}' on {host}",
    subject="{service}",
)
SERVICE_SUPERSEDED = FaultKind(
    "application-service-superseded",
    "the data of service {workload} is on {hosts}, so its container {container!r} is cut off",
    "save its last writes, and run 'plait docker move' in the project's folder, which keeps its volumes "
    "(docs/how-to/replace-server.md)",
    subject="{workload}",
)
GROUP_DNS_OPEN = FaultKind(
    "group-dns-open",
    "it denies egress, but its members resolve any name, so DNS queries can carry data out",
    "run 'plait group set {group} --egress deny{options}' to restrict DNS, with --lookup DOMAIN for each "
    "outside name that they need; or keep DNS open by 'plait group set {group} --no-restrict-dns{options}'",
    is_warning=True,
)
RESTRICTION_IGNORED = FaultKind(
    "group-restriction-ignored",
    "it starts without its restrictions on {hosts} with an older agent",
    "upgrade it, or end those that 'plait restrictions' lists",
)


# -- certificates

TLS_KEY_MISMATCH = FaultKind(
    "tls-key-mismatch",
    "{file} and {key} are no certificate with its key",
    "{replace_it}",
    check="certificates",
)
TLS_UNREADABLE = FaultKind(
    "tls-unreadable",
    "{file} can't be used ({error})",
    "restore the file, or {replace_it}",
    check="certificates",
)
TLS_EXPIRED = FaultKind(
    "tls-expired",
    "{file} expired at {time}",
    "on the file's host, check the clock; if it is right, {renew_it}",
    check="certificates",
)
TLS_NOT_YET_VALID = FaultKind(
    "tls-not-yet-valid",
    "{file} is not valid before {time}",
    "on the file's host, set the clock, or else {renew_it}",
    check="certificates",
)
TLS_EXPIRING = FaultKind(
    "tls-expiring", "{file} expires at {time}", "{renew_it}", is_warning=True, check="certificates"
)
TLS_UNKNOWN_CA = FaultKind(
    "tls-unknown-ca", "no CA in {ca_file} has signed {file}", "{replace_it}", check="certificates"
)
