"""The transport `direct` in a lab: ranges for its hosts, on two links with a router between them.

    link 0   172.16.0.0/24, fd00:16::/64 --+
                                           +-- the fabric, which routes
    link 1   172.17.0.0/24, fd00:17::/64 --+

Both links share the fabric's bridge, so tunnels reach all hosts without the router. `hide` puts a NAT with a
strict firewall before link 1.
"""

from collections.abc import Mapping
from functools import partial

from plait.lab import fabric, netns
from plait.lab.host import UNDERLAY_BRIDGE, LabHost
from plait.lab.lab import Lab
from plait.net.devices.namespaces import run

_LINKS = (16, 17)
NAT = "172.16.0.253", "fd00:16::fffd"


def options(host: LabHost, *, link: int | None = None) -> dict[str, str]:
    """Return the options of the agent of one of the first six hosts. `link` None: link 0 without a router."""
    number = _LINKS[link or 0]
    chosen = {
        "bridge_mappings": f"underlay:{UNDERLAY_BRIDGE}",
        "direct_ranges": f"172.{number}.0.{32 * host.index}/27,fd00:{number}::{host.index}:0/112",
    }
    return chosen if link is None else {**chosen, "direct_gateways": ",".join(_gateways(number))}


def of_pool(chosen: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Return an agent's options as those of a host without one."""
    return {key: tuple(value.split(",")) for key, value in chosen.items()}


def single_addresses(host: LabHost, link: int = 0) -> tuple[str, str]:
    """Return the one address of each family for a host whose connections get numbers."""
    return f"172.{_LINKS[link]}.0.{32 * host.index + 1}", f"fd00:{_LINKS[link]}::{host.index}:1"


def route(lab: Lab) -> None:
    """Make the fabric the router of both links."""
    namespace, bridge = lab.settings.fabric, fabric.BRIDGE
    sysctls = {"ipv4/ip_forward": 1, f"ipv6/conf/{bridge}/disable_ipv6": 0, "ipv6/conf/all/forwarding": 1}
    netns.configure(namespace, sysctls)
    addresses = [each for v4, v6 in map(_gateways, _LINKS) for each in (f"{v4}/24", f"{v6}/64 nodad")]
    netns.ip_batch([f"addr replace {each} dev {bridge}" for each in addresses], namespace=namespace)


def hide(lab: Lab, host: LabHost, *, forwards: bool = False) -> None:
    """Show a host of link 1 at the addresses `NAT`, from random ports, and let only TCP and UDP pass.

    The firewall drops segments of connections whose opening it has not seen. `forwards`: others may open
    connections to the host.
    """
    namespace = lab.settings.fabric
    netns.configure(namespace, {"netfilter/nf_conntrack_tcp_loose": 0})
    for tool, inner, outer in zip(("iptables", "ip6tables"), single_addresses(host, 1), NAT, strict=True):
        rules = [
            "-F FORWARD",
            "-t nat -F",
            f"-t nat -A POSTROUTING -s {inner} -d {outer}/{24 if '.' in outer else 64}"
            f" -j SNAT --to-source {outer} --random-fully",
            *([f"-t nat -A PREROUTING -d {outer} -j DNAT --to-destination {inner}"] if forwards else []),
            *(
                f"-A FORWARD {end} {inner} -p {protocol} -m conntrack --ctstate NEW,ESTABLISHED -j ACCEPT"
                for end in ("-s", "-d")
                for protocol in ("tcp", "udp")
            ),
            *(f"-A FORWARD {end} {inner} -j DROP" for end in ("-s", "-d")),
        ]
        for rule in rules:
            netns.inside(namespace, partial(run, tool, "-w", *rule.split()))


def _gateways(number: int) -> tuple[str, str]:
    return f"172.{number}.0.254", f"fd00:{number}::fffe"
