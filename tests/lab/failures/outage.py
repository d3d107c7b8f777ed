"""Hosts with the options of `plait cluster init` lose all managers, while endpoints come and go.

Each host has the endpoint `stays-HOST`, and `roams-HOST`, whose link is removed and made again. h3 is behind
a NAT.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from plait.flows.pipeline import Table
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.storage import ETCD_PORT
from plait.lab.switch import run
from plait.lab.waiting import wait_until

WITHIN_S = 90


@contextmanager
def three_hosts(name: str) -> Iterator[Lab]:
    with Lab.up(name, hosts=3, cluster=True, hidden=1) as lab:
        lab.start_agents(timeout_s=WITHIN_S)
        lab.network("blue", "10.0.0.0/24")
        for host in lab.hosts:
            for kind in ("stays", "roams"):
                lab.endpoint(f"{kind}-{host}", network="blue", host=host)
        for end in lab.endpoints().values():
            _wait_reached(lab, end)
        yield lab


@contextmanager
def managers_lost(lab: Lab) -> Iterator[None]:
    """Lose the store as by a power failure: no connection is closed or refused."""
    iptables = ("ip", "netns", "exec", lab.settings.fabric, "iptables")
    silence = ("OUTPUT", "-p", "tcp", "--sport", str(ETCD_PORT), "-j", "DROP")
    run((*iptables, "-A", *silence))
    lab.storage.stop()
    yield
    run((*iptables, "-D", *silence))
    lab.storage.start()
    lab.wait_ready(*lab.hosts, timeout_s=WITHIN_S)


def go(lab: Lab, host: str) -> None:
    """Remove the link of a host's roaming endpoint, and wait until no other switch has a flow to it."""
    unlink(lab, lab.find_endpoint(f"roams-{host}"))


def unlink(lab: Lab, end: Endpoint) -> None:
    """Remove an endpoint's link, and wait until all other hosts have applied its withdrawal.

    Until then a ping proves nothing about a new link, because it may pass by a flow that is removed next.
    """
    netns.ip_batch([f"link del {end.device}"], namespace=end.host.namespace)
    wait_forgotten(lab, end)


def come(lab: Lab, host: str) -> None:
    """Make the link again, and wait until endpoints on all hosts reach it."""
    end = lab.find_endpoint(f"roams-{host}")
    end.relink(end.host)
    end.configure(end.plug)
    _wait_reached(lab, end)


def restart_agent(lab: Lab, host: str) -> None:
    lab.host(host).kill_agent()
    lab.host(host).start_agent()


def wait_forgotten(lab: Lab, end: Endpoint) -> None:
    switches = [host.switch for host in lab.hosts.values() if host is not end.host]
    wait_until(
        lambda: (
            not any(end.mac in each.ofctl("dump-flows", "br-int", f"table={Table.L2}") for each in switches)
        ),
        f"all hosts have forgotten {end.name}",
        timeout_s=WITHIN_S,
    )


def _wait_reached(lab: Lab, end: Endpoint) -> None:
    senders = [lab.find_endpoint(f"stays-{host}") for host in lab.hosts]
    wait_until(
        lambda: all(each.reaches(end.v4) for each in senders), f"all reach {end.name}", timeout_s=WITHIN_S
    )
