"""The fabric: the namespaces of all hosts, and one whose bridge joins their links as real switches would.

It has an address of its own on that bridge, where the store may listen. Since all this is inside the lab, the
addresses may be the same in every lab.

A host may be behind a NAT, which lets in only answers, as home routers and firewalls do:

    fabric ======== wan  <lab>-nat-<host>  lan ======== underlay, in the host's namespace

Source: iptables-extensions(8), MASQUERADE.
"""

from collections.abc import Sequence
from functools import partial

from plait.lab import netns
from plait.lab.host import UNDERLAY_LINK, LabHost
from plait.lab.journal import Journal
from plait.lab.settings import HIDDEN_PREFIX_LENGTH, NAT, Settings
from plait.net.devices.namespaces import run

BRIDGE = "fabric"
_MAC = "02:ee:01:00:00:00"
"""A fixed MAC: otherwise the bridge takes that of a port, and another one when the port leaves it."""
WAN, LAN = "wan", "lan"
_AS_BOOTED = {"ipv4/ip_forward": 0}
"""A new namespace copies this machine's IPv4 settings, but a server that has just booted does not forward."""


def make(hosts: Sequence[LabHost], *, settings: Settings, journal: Journal) -> None:
    """Make the namespaces and the links between them. Raises LabError if one of that name exists."""
    for namespace in (settings.fabric, *(host.namespace for host in hosts)):
        journal.new_namespace(namespace, of="lab")
    netns.ip_batch(
        [
            f"netns add {settings.fabric}",
            f"link add {BRIDGE} netns {settings.fabric} address {_MAC} type bridge",
        ],
        journal=journal.path,
    )
    address = f"{settings.underlay_address(0)}/{settings.underlay_prefix_length}"
    nodad = " nodad" if settings.v6_underlay else ""
    netns.configure(settings.fabric, _quiet(settings), checksums_off=settings.without_offload(BRIDGE))
    netns.ip_batch(
        [
            "link set lo up",
            f"link set {BRIDGE} mtu {settings.underlay_mtu_bytes} up",
            f"addr add {address} dev {BRIDGE}{nodad}",
        ],
        namespace=settings.fabric,
    )
    join(hosts, settings=settings, journal=journal)


def join(hosts: Sequence[LabHost], *, settings: Settings, journal: Journal) -> None:
    """Make the namespaces of hosts, and their links to the fabric."""
    mtu = settings.underlay_mtu_bytes
    lines = []
    hidden = [host for host in hosts if settings.nat_address(host.index)]
    netns.ip_batch([f"netns add {host.namespace}" for host in hosts], journal=journal.path)
    for host in hosts:
        end, at = UNDERLAY_LINK, host.namespace
        if host in hidden:
            make_nat(host, settings=settings, journal=journal)
            end, at = WAN, namespace_before(host, settings)
        ends = f"peer name {end} netns {at} mtu {mtu}"
        if settings.provider and not settings.has_underlay_bridge:
            ends += f" address {host.mac}"
        lines.append(f"link add {host.name} netns {settings.fabric} mtu {mtu} type veth {ends}")
    netns.ip_batch(lines, journal=journal.path)
    netns.configure(
        settings.fabric,
        {},
        checksums_off=settings.without_offload(*(host.name for host in hosts)),
    )
    netns.ip_batch([f"link set {host.name} master {BRIDGE} up" for host in hosts], namespace=settings.fabric)
    for host in hidden:
        start(host, settings=settings)
    for host in hosts:
        netns.configure(
            host.namespace,
            _quiet(settings) | _AS_BOOTED,
            checksums_off=settings.without_offload(UNDERLAY_LINK),
        )
        netns.ip_batch(["link set lo up", f"link set {UNDERLAY_LINK} up"], namespace=host.namespace)
        if not settings.has_underlay_bridge:
            continue  # The link is the kernel's own.
        # The switch takes frames from the link, but the kernel does, too: it would answer ARP for the bridge
        # with the link's MAC, and other hosts would send their tunnels past the switch.
        netns.ip_batch([f"link set {UNDERLAY_LINK} arp off"], namespace=host.namespace)


def _quiet(settings: Settings) -> dict[str, int | str]:
    """Only neighbours and tunnels belong on the underlay; router solicitations and MLD reports do not."""
    no_v6: dict[str, int | str] = {} if settings.v6_underlay else {"ipv6/conf/all/disable_ipv6": 1}
    return {**no_v6, "ipv6/conf/default/accept_dad": 0}


def namespace_before(host: LabHost, settings: Settings) -> str:
    """Return the NAT's namespace."""
    return settings.namespace(f"nat-{host.name}")


def make_nat(host: LabHost, *, settings: Settings, journal: Journal) -> None:
    """Make the NAT before a host whose namespace exists; its link to the fabric comes afterwards."""
    namespace = namespace_before(host, settings)
    journal.namespace(namespace)
    link = f"link add {LAN} netns {namespace} type veth peer name {UNDERLAY_LINK} netns {host.namespace}"
    netns.ip_batch([f"netns add {namespace}", link], journal=journal.path)


def start(host: LabHost, *, settings: Settings) -> None:
    """Translate what the host sends, as soon as the link to the fabric is there."""
    namespace, address = namespace_before(host, settings), settings.nat_address(host.index)
    netns.configure(namespace, {"ipv4/ip_forward": 1}, checksums_off=settings.without_offload(WAN, LAN))
    addresses = [
        f"addr add {address}/{settings.underlay_prefix_length} dev {WAN}",
        f"addr add {NAT}/{HIDDEN_PREFIX_LENGTH} dev {LAN}",
    ]
    netns.ip_batch([*addresses, f"link set {WAN} up", f"link set {LAN} up"], namespace=namespace)
    chance = ("--random-fully",) if settings.are_nat_ports_random else ()
    rules = (
        ("-t", "nat", "-A", "POSTROUTING", "-o", WAN, "-j", "MASQUERADE", *chance),
        ("-A", "FORWARD", "-i", WAN, "-m", "conntrack", "--ctstate", "NEW", "-j", "DROP"),
        ("-A", "INPUT", "-i", WAN, "-j", "DROP"),
    )
    for rule in rules:
        netns.inside(namespace, partial(run, "iptables", "-w", *rule))
