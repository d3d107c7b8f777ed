"""This host's part in its cluster: certificates, membership, gossip, managers, and the store."""

import asyncio
import ssl
import stat
import time
from asyncio import to_thread
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl

from cryptography import x509

from plait import agentless
from plait.agent.api.calls import call
from plait.agent.options.config import Config
from plait.cluster import services
from plait.cluster.admission.join_protocol import JOIN_PORT
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, Paths, of_store
from plait.cluster.machine import local_faults
from plait.cluster.membership import OWN_PORT
from plait.cluster.pki.certificates import DAY_S, is_signed_by, split_bundle
from plait.doctor import faults, firewall
from plait.doctor.facts import Facts, Finding, Results, Skipped, opened_store
from plait.input_file import load_key_pair, read_key_pair
from plait.intent import audit
from plait.intent.errors import counted, some
from plait.intent.external.reserved_ports import OF_NEW_CLUSTERS, held_by_members, read_reserved
from plait.model import fault_kinds
from plait.model.faults import Fault, FaultKind
from plait.model.messages import Message
from plait.net.firewall.openings import Opening
from plait.reach.opening import Plane
from plait.store.api import StoreDenied
from plait.store.open import split_url, without_password

_WARN_DAYS = 21
"""Members renew with 30 days left. A certificate of a shorter life is reported in its last quarter."""
_RENEW = "'plait cluster renew', and check that plait-renew.timer runs"
_JOIN_AGAIN = "'plait cluster join TOKEN', with a token from 'plait cluster token' on a manager"
_NEW_CA = "'plait cluster replace-authority' while the store answers, or else 'plait cluster recover --force'"

_CONNECT_S = 4.0
_AT_ONCE = 256
_FAULTS_SHOWN = 5


async def certificates(facts: Facts) -> Results:
    """Certificates are valid and fit their keys, and other users can't read these."""
    files = member_files(facts.config)
    pairs = _pairs(facts.config, files)
    yield f"{', '.join(each.certificate.name for each in pairs)} read" if pairs else "none in use"
    for pair in pairs:
        for finding in judge(pair, files, now=time.time()):
            yield finding
    if files is not None and len(files.read().managers) == 2:
        yield Finding(faults.TWO_MANAGERS(), is_advice=True)


def member_files(config: Config) -> Files | None:
    """Return the files of `plait cluster`; None on a host that is no member."""
    return of_store(config.store)


def judge(pair: Paths, files: Files | None, *, now: float) -> Iterator[Finding]:
    """Yield the problems of a certificate and its key; `files`: of the cluster that has issued it."""
    name, renew, replace = pair.certificate, _RENEW, _RENEW if files and files.is_manager else _JOIN_AGAIN
    if files is None or pair == files.authority:
        renew = replace = _NEW_CA if files else "have a new certificate issued"
    try:
        load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), name, pair.key)
        pem, _ = read_key_pair(name, pair.key)
        found = x509.load_pem_x509_certificate(pem)
        authorities = split_bundle(files.authorities.read_text()) if files else []
    except ssl.SSLError:
        yield Finding(faults.TLS_KEY_MISMATCH(file=name, key=pair.key, replace_it=replace))
        return
    except (OSError, ValueError) as failure:
        yield Finding(faults.TLS_UNREADABLE(file=name, error=failure, replace_it=replace))
        return
    begins, ends = found.not_valid_before_utc, found.not_valid_after_utc
    if now > ends.timestamp():
        yield Finding(faults.TLS_EXPIRED(file=name, time=_text(ends), renew_it=renew))
    elif now < begins.timestamp():
        yield Finding(faults.TLS_NOT_YET_VALID(file=name, time=_text(begins), renew_it=renew))
    elif ends.timestamp() - now < min(_WARN_DAYS * DAY_S, (ends - begins).total_seconds() / 4):
        yield Finding(faults.TLS_EXPIRING(file=name, time=_text(ends), renew_it=renew))
    if files and not any(is_signed_by(pem, each.encode()) for each in authorities):
        yield Finding(faults.TLS_UNKNOWN_CA(ca_file=files.authorities, file=name, replace_it=replace))
    if (mode := stat.S_IMODE(pair.key.stat().st_mode)) & stat.S_IROTH:
        # Other programs may read a key that is not the cluster's.
        close = partial(to_thread, pair.key.chmod, mode & ~stat.S_IRWXO) if files else None
        yield Finding(faults.TLS_KEY_READABLE(key=pair.key), close)


def _pairs(config: Config, files: Files | None) -> list[Paths]:
    if files is not None:
        return [
            files.host,
            *((files.server, files.administrator, files.authority) if files.is_manager else ()),
        ]
    named = _url_options(config)
    pairs = ((named.get("cert"), named.get("key")), (config.tls_cert, config.tls_key))
    return [Paths(Path(certificate), Path(key)) for certificate, key in pairs if certificate and key]


def _url_options(config: Config) -> dict[str, str]:
    return dict(parse_qsl(split_url(config.store).query))


def _text(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"


async def membership(facts: Facts) -> Results:
    """No `init`, `join` or `promote` is half done, and a manager has the address of its etcd."""
    files = member_files(facts.config) or Files()
    yield "manager" if files.is_manager else "member" if files.is_member else "no 'plait cluster' here"
    for fault in local_faults.faults(files.folder):
        yield Finding(faults.MEMBERSHIP.quoting(Message(*fault)))
    is_administrator = member_files(facts.config) and files.administrator.certificate.exists()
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
    files = member_files(facts.config)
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
    if isinstance(facts.cluster, StoreDenied) and member_files(facts.config):  # Every member may read.
        yield Finding(faults.HOST_REMOVED())
        return
    if isinstance(facts.cluster, Exception):
        port = split_url(url).netloc.rpartition(":")[2]
        fault = faults.STORE_SILENT(url=url, error=facts.cluster)
        if files := member_files(facts.config):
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
