"""New agents are ready by the store before they gossip, and gossip can't miss a host that it never heard."""

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


def wait_until_hosts_meet(lab: Lab) -> None:
    wait_until(lambda: all(_has_met_all(lab, host) for host in lab.hosts), "hosts meet by gossip")


def _has_met_all(lab: Lab, host: str) -> bool:
    members = lab.host(host).ask("gossip")["members"]
    return lab.hosts.keys() <= {host, *(each["name"] for each in members if each["state"] != "dead")}
