"""Five hosts are cut in two, both sides go on, and once they are joined again every host has to know all.

h1 and h2 are alone, the store stays with the other three.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.daemons import gobgp

from plait.flows.pipeline import Table
from plait.lab import netns
from plait.lab.fabric import BRIDGE
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

ALONE = ("h1", "h2")

_LEADS = re.compile(r"dl_dst=([0-9a-f:]{17}) actions=(?:set_field:([0-9a-f.:]+)->tun_)?")


@contextmanager
def five_hosts(name: str, reach: str, **options: float) -> Iterator[Lab]:
    """With agents, and two endpoints on each: `h1-1`, which may change, `h1-2`, which stays, ..."""
    # Not a cluster's configuration: each reach plane is tested alone, and BGP runs on the plain underlay.
    with Lab.up(name, hosts=5, store="etcd") as lab:
        if "evpn" in reach:
            gobgp.join(lab.hosts.values())
        lab.start_agents(reach=reach, **options)
        lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        for host in lab.hosts:
            for number in (1, 2):
                lab.endpoint(f"{host}-{number}", network="blue", host=host)
        wait_until(lambda: not misled(lab), "everybody knows all endpoints")
        yield lab


def part(lab: Lab) -> None:
    """From now on `ALONE` have each other and nobody else."""
    # The fabric's kernel, where the store listens, would answer on every bridge that asks for its address.
    bridge = ["link add other type bridge", "link set other arp off up"]
    netns.ip_batch(
        [*bridge, *(f"link set {host} master other" for host in ALONE)], namespace=lab.settings.fabric
    )


def join(lab: Lab) -> None:
    """All have each other again."""
    netns.ip_batch(
        [*(f"link set {host} master {BRIDGE}" for host in ALONE), "link del other"],
        namespace=lab.settings.fabric,
    )


def go_on(lab: Lab) -> None:
    """Endpoints come, move and go where the store is; one leaves h2 for that side, and one ends on h1."""
    lab.endpoint("new", network="blue", host="h3")
    lab.find_endpoint("h3-1").move("h4")
    lab.find_endpoint("h5-1").delete()
    lab.find_endpoint("h2-1").move("h5")
    lab.find_endpoint("h1-1").remove()


def have_parted(lab: Lab, *, do_lonely_remember: bool) -> bool:
    """Whether hosts know of no endpoint on the other side; but those without a store may remember them."""
    for host in lab.hosts.values():
        known = _leads(host)
        for other in lab.hosts.values():
            is_near = (host.name in ALONE) == (other.name in ALONE)
            is_known = known.get(lab.find_endpoint(f"{other.name}-2").mac) == other.address
            if is_known != (is_near or (do_lonely_remember and host.name in ALONE)):
                return False
    return True


def have_met(lab: Lab) -> bool:
    """Whether all hosts know of all endpoints that stayed where they were."""
    staying = [lab.find_endpoint(f"{host}-2") for host in lab.hosts]
    return all(
        known.get(end.mac) == end.host.address for known in map(_leads, lab.hosts.values()) for end in staying
    )


def misled(lab: Lab) -> list[str]:
    """Where a switch does not lead to an endpoint's host, or leads to an endpoint that is not there."""
    lives = {end.mac: end.host.address for end in lab.endpoints().values()}
    return [
        f"{host.name} leads to {mac} at {known.get(mac)}, and it is at {lives.get(mac)}"
        for host in lab.hosts.values()
        for known in (_leads(host),)
        for mac in sorted(lives.keys() | known.keys())
        if known.get(mac) != lives.get(mac)
    ]


def _leads(host: LabHost) -> dict[str, str]:
    """By MAC, the address of the host where the switch takes it to be."""
    flows = host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}")
    return {mac: vtep or host.address for mac, vtep in _LEADS.findall(flows)}
