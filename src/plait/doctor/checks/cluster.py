"""This host's part in its cluster: certificates, membership, gossip, managers, and the store."""

import asyncio
import os
import stat
import time
from asyncio import to_thread
from functools import partial

from plait.agent.api.calls import call
from plait.agent.options.config import Config
from plait.cluster import services
from plait.cluster.admission.join_protocol import JOIN_PORT
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, of_store
from plait.cluster.machine import local_faults
from plait.cluster.membership import OWN_PORT
from plait.cluster.pki import inventory, reporting
from plait.doctor import faults, firewall
from plait.doctor.checks import agents
from plait.doctor.facts import Facts, Finding, Results, Skipped, opened_store
from plait.intent import audit
from plait.intent.errors import counted, some
from plait.intent.external.reserved_ports import OF_NEW_CLUSTERS, held_by_members, read_reserved
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault, FaultKind
from plait.model.messages import Message
from plait.net.firewall.openings import Opening
from plait.reach.opening import Plane
from plait.runtime import agentless
from plait.store.api import StoreDenied, StoreUntrusted
from plait.store.open import split_url, without_password

_CONNECT_S = 4.0
_AT_ONCE = 256
_FAULTS_SHOWN = 5


async def certificates(facts: Facts) -> Results:
    """Certificates are valid and fit their keys, and other users can't read these."""
    files = of_store(facts.config.store)
    own = inventory.of_member(files, facts.config.host) if files else []
    others = (row for row in _supplied(facts.config) if all(row.file != one.file for one in own))
    rows = list(dict.fromkeys([*own, *others]))
    yield f"{', '.join(row.file.name for row in rows)} read" if rows else "none in use"
    invalid = list(inventory.faults(rows, time.time()))
    for fault in invalid:
        yield Finding(fault)
    for key in dict.fromkeys(row.key for row in rows if row.key and os.path.exists(row.key)):
        if (mode := stat.S_IMODE(key.stat().st_mode)) & stat.S_IROTH:
            # Other programs may read a key that is not the cluster's.
            is_own = any(row.key == key for row in own)
            close = partial(to_thread, key.chmod, mode & ~stat.S_IRWXO) if is_own else None
            yield Finding(faults.TLS_KEY_READABLE(key=key), close)
    verdict = () if isinstance(facts.cluster, Exception) else facts.cluster.overview.verdict
    for problem in (*reporting.denied_problems(), *verdict):
        if problem.kind == reporting.KIND:
            yield agents.as_finding(problem)
    if files is not None and len(files.read().managers) == 2:
        yield Finding(faults.TWO_MANAGERS(), is_advice=True)
    if isinstance(facts.cluster, StoreUntrusted) and not invalid:
        raise Skipped(
            "this host's files are valid by its own clock, but the TLS handshake with the store fails: "
            "run 'plait doctor clocks store'"
        )


def _supplied(config: Config) -> list[inventory.Row]:
    """Return the operator's files for the store and for the switch."""
    now = time.time()
    of_switch = inventory.of_client(now, ca=config.tls_ca, cert=config.tls_cert, key=config.tls_key)
    return [*inventory.of_store_url(config.store, now), *of_switch]


async def membership(facts: Facts) -> Results:
    """No `init`, `join` or `promote` is half done, and a manager has the address of its etcd."""
    files = of_store(facts.config.store) or Files()
    yield "manager" if files.is_manager else "member" if files.is_member else "no 'plait cluster' here"
    for fault in local_faults.faults(files.folder):
        yield Finding(faults.MEMBERSHIP.quoting(Message(*fault)))
    is_administrator = of_store(facts.config.store) and files.administrator.certificate.exists()
    if is_administrator and not isinstance(facts.cluster, Exception):
        from plait.cluster.etcd import managing  # The agent's self-checks read no store.

        for host in await managing.unfinished_promotions(files):
            yield Finding(faults.PROMOTION_UNFINISHED(host=host))


async def gossip(facts: Facts) -> Results:
    """The hosts that gossip reach each other by UDP, and accept connections by TCP."""
    if Plane.GOSSIP not in facts.config.reach:
        yield "not in use"
        return
    port = facts.config.gossip_port
    hosts = {each.name: each.vtep for each in facts.others if each.public_key}
    if not hosts:
        facts.need_cluster()  # Only the store knows that there are none.
    yield f"with {counted(len(hosts), 'other host')}"
    if not isinstance(facts.agent, Exception):
        members = (await call(facts.config.socket, "gossip"))["members"]
        if silent := hosts.keys() - {each["name"] for each in members if each["state"] != "dead"}:
            yield await _closed_gossip(facts, faults.GOSSIP_SILENT, Opening("udp", port), sorted(silent))
    if closed := await _closed(hosts, port):
        yield await _closed_gossip(facts, faults.GOSSIP_CLOSED, Opening("tcp", port), closed)


async def _closed_gossip(facts: Facts, kind: FaultKind, port: Opening, hosts: list[str]) -> Finding:
    # Inside the mesh only the firewalls of the two hosts see the port.
    where = "" if facts.is_encrypted else f"allow {port} in both directions, "
    fault = kind(hosts=some("host", hosts), port=port, details=where, host=hosts[0])
    return await firewall.lost_between_hosts(facts, fault, port)


async def managers(facts: Facts) -> Results:
    """The managers take connections for joining and renewals."""
    files = of_store(facts.config.store)
    addresses = [] if files is None else files.read().managers
    yield ", ".join(addresses) or "none: this host is no member of a 'plait cluster'"
    if closed := await _closed({each: each for each in addresses}, JOIN_PORT):
        fault = faults.MANAGER_CLOSED(port=JOIN_PORT, managers=some("manager", closed))
        yield await firewall.lost_to_server(facts, fault, JOIN_PORT)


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


async def store(facts: Facts) -> Results:
    """The store answers, and reports no problem of its own."""
    url = without_password(facts.config.store).partition("?")[0]
    if agentless.lacks_store(facts.config.store):
        raise Skipped(agentless.NO_STORE)
    if isinstance(facts.cluster, StoreDenied) and of_store(facts.config.store):  # Every member may read.
        yield Finding(faults.HOST_REMOVED())
        return
    if isinstance(facts.cluster, StoreUntrusted):
        yield Finding(faults.STORE_UNTRUSTED.quoting(facts.cluster))
        return
    if isinstance(facts.cluster, Exception):
        port = split_url(url).netloc.rpartition(":")[2]
        fault = faults.STORE_SILENT(url=url, error=facts.cluster)
        if files := of_store(facts.config.store):
            is_own = etcd.service(files) == services.ETCD if files.is_manager else port == str(OWN_PORT)
            unit = "plait-etcd" if is_own else "etcd"
            fault = faults.ETCD_SILENT(url=url, error=facts.cluster, unit=unit)
        yield await firewall.lost_to_server(facts, fault, int(port)) if port.isdecimal() else Finding(fault)
        return
    yield f"{url} answers"
    for problem in facts.cluster.overview.problems:
        yield Finding(fault_kinds.STORE.quoting(problem))


async def records(facts: Facts) -> Results:
    """No claim is leaked, missing or doubled, subnets have addresses left, and members no reserved port."""
    facts.need_cluster()
    async with opened_store(facts.config) as opened:
        flaws = await audit(opened)
        # A change of several transactions looks like a fault while it is half done.
        flaws = sorted({*flaws} & {*await audit(opened)}) if flaws else []
        reserved = await read_reserved(opened)
        held = await held_by_members(opened, reserved or OF_NEW_CLUSTERS)
    if held:
        ports = some("port", sorted(f"{each.project}/{each.shown_name}" for each in held))
        reserve = "" if reserved else ", and run 'plait host-uplink reserve --port 1-1023 --loopback'"
        yield Finding(faults.MEMBERS_HOLD_PORTS(ports=ports, details=reserve), is_advice=True)
    for flaw in flaws[:_FAULTS_SHOWN]:
        yield Finding(faults.RECORDS_INCONSISTENT(finding_of_the_audit=flaw))
    from plait.diagnose.problems import line_of  # The agent's self-checks don't need it.

    for notice in facts.need_cluster().overview.coded_notices:
        if notice.code == (kind := fault_kinds.SUBNET_NEARLY_FULL).code:
            yield Finding(Fault(kind, line_of(notice), notice.remedy), is_advice=True)
