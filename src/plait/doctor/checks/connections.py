"""Connections between hosts beside the tunnels: gossip, and the managers' service."""

import asyncio

from plait.agent.api.calls import call
from plait.cluster import options
from plait.cluster.join_protocol import JOIN_PORT
from plait.doctor import firewall
from plait.doctor.checks.certificates import member_files
from plait.doctor.facts import Facts
from plait.doctor.finding import Finding, Results
from plait.intent.errors import counted, some
from plait.net.firewall.openings import Opening
from plait.reach.opening import Plane

_CONNECT_S = 4.0
_AT_ONCE = 256


async def gossip(facts: Facts) -> Results:
    """The hosts that gossip reach each other by UDP, and accept connections by TCP."""
    if Plane.GOSSIP not in facts.config.reach:
        yield "not in use"
        return
    port = facts.config.gossip_port
    hosts = {each.name: each.vtep for each in facts.others if each.public_key}
    yield f"with {counted(len(hosts), 'other host')}"
    if not isinstance(facts.agent, Exception):
        members = (await call(facts.config.socket, "gossip"))["members"]
        if silent := hosts.keys() - {each["name"] for each in members if each["state"] != "dead"}:
            problem = f"gossip gets no answer from {some('host', sorted(silent))}"
            yield await _closed_gossip(facts, problem, Opening("udp", port), min(silent))
    if closed := await _closed(hosts, port):
        problem = f"TCP {port} is closed at {some('host', closed)}"
        yield await _closed_gossip(facts, problem, Opening("tcp", port), closed[0])


async def _closed_gossip(facts: Facts, problem: str, port: Opening, host: str) -> Finding:
    # Inside the mesh only the firewalls of the two hosts see the port.
    where = "" if facts.is_encrypted else f"allow {port} in both directions, "
    remedy = f"{where}give all hosts the same gossip_port, and on {host} run: {firewall.OPEN}"
    return await firewall.between_hosts(facts, problem, remedy, port)


async def managers(facts: Facts) -> Results:
    """The managers take connections for joining and renewals."""
    files = member_files(facts.config)
    addresses = [] if files is None else options.managers(files)
    yield ", ".join(addresses) or "none: this host is no member of a 'plait cluster'"
    if closed := await _closed({each: each for each in addresses}, JOIN_PORT):
        problem = f"TCP {JOIN_PORT} is closed at {some('manager', closed)}, where certificates are renewed"
        remedy = f"allow TCP {JOIN_PORT} to managers, and there start plait-manager and run: {firewall.OPEN}"
        yield await firewall.to_server(facts, problem, remedy, JOIN_PORT)


async def _closed(addresses: dict[str, str], port: int) -> list[str]:
    """Return the names of the addresses that take no connection."""
    turns = asyncio.Semaphore(_AT_ONCE)

    async def is_open(address: str) -> bool:
        try:
            async with turns, asyncio.timeout(_CONNECT_S):
                _, writer = await asyncio.open_connection(address, port)
        except OSError:
            return False
        writer.close()
        return True

    are_open = await asyncio.gather(*map(is_open, addresses.values()))
    return [name for name, is_opened in zip(addresses, are_open, strict=True) if not is_opened]
