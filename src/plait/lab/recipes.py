"""The files and the command of each kind of database server, with the settings of docs/reference/stores.md.

A recipe creates the server's data if there is none, and returns the command that runs it in the foreground.
"""

import json
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from plait.lab.errors import LabError
from plait.net.processes import programs
from plait.store.url import Address

USER = "plait"
REDIS_RIGHTS = "~plait:* &plait:* +@all -@dangerous +info"
SENTINEL_RIGHTS = "+ping +sentinel|get-master-addr-by-name"
NATS_RIGHTS = 'publish: ["plait.plait", "plait.plait.*", "$JS.API.>", "$JS.FC.>"], subscribe: ["_INBOX.>"]'

_ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")
_NOT_ROOT = ("unshare", "--user", "--map-user=65534", "--map-group=65534", "--ipc", "--")
"""PostgreSQL refuses root. So it sees another user, and its shared memory ends with it."""


@dataclass(frozen=True, slots=True)
class ServerTls:
    """PEM files of the server; with `client_ca`, clients need a certificate that this CA signed."""

    cert: Path
    key: Path
    client_ca: Path | None = None


@dataclass(frozen=True, slots=True)
class Member:
    """One server. `ports` has a row for each member of its cluster: for clients, for peers, for elections."""

    directory: Path
    host: str
    ports: tuple[tuple[int, ...], ...]
    index: int = 0
    tls: ServerTls | None = None
    password: str = ""

    @property
    def data(self) -> Path:
        """The folder to copy for a backup while the server doesn't run."""
        return self.directory / "data"

    @property
    def address(self) -> Address:
        return Address(self.host, self.ports[self.index][0])

    def write(self, name: str, *lines: str) -> str:
        """Write a file beside the data, and return its path."""
        (self.directory / name).write_text("\n".join(lines) + "\n")
        return str(self.directory / name)


def program(name: str) -> str:
    """Return the path of a server's program. Raises LabError."""
    found = shutil.which(name) or max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None)
    if found is None:
        raise LabError(f"{name} not found: install it, as `make databases` does")
    return str(found)


def etcd(member: Member) -> list[str]:
    """Without TLS and password; `EtcdServer` has TLS."""
    peers = [f"http://{Address(member.host, ports[1])}" for ports in member.ports]
    cluster = ",".join(f"m{index}={peer}" for index, peer in enumerate(peers))
    client, peer = f"http://{member.address}", peers[member.index]
    options = [f"--name=m{member.index}", f"--data-dir={member.data}", f"--initial-cluster={cluster}"]
    options += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    options += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    return [program("etcd"), *options]


def redis(member: Member, name: str = "redis-server") -> list[str]:
    lines = [f'dir "{member.data}"', f"bind {member.host}", "protected-mode no", 'save ""']
    lines += ["appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]
    if tls := member.tls:
        lines += ["port 0", f"tls-port {member.address.port}", f"tls-ca-cert-file {tls.client_ca}"]
        lines += [f"tls-cert-file {tls.cert}", f"tls-key-file {tls.key}"]
    else:
        lines.append(f"port {member.address.port}")
    if member.password:
        # Redis 7.0 replays its file with the rights of the default user, even if that is off.
        lines += ["user default off ~* &* +@all", f"user {USER} on >{member.password} {REDIS_RIGHTS}"]
    if member.index:
        lines.append(f"replicaof {member.host} {member.ports[0][0]}")
    return [program(name), member.write("redis.conf", *lines)]


def sentinel(member: Member, name: str, master: Address) -> list[str]:
    lines = [f"bind {member.host}", f"port {member.address.port}"]
    lines += [f"sentinel monitor plait {master.host} {master.port} 1"]
    lines += ["sentinel down-after-milliseconds plait 3000", "sentinel failover-timeout plait 5000"]
    if member.password:
        lines += ["user default off", f"user {USER} on >{member.password} {SENTINEL_RIGHTS}"]
    return [program(name), member.write("sentinel.conf", *lines), "--sentinel"]


def postgresql(member: Member) -> list[str]:
    data = f"--pgdata={member.data}"
    postgres = [*_NOT_ROOT, program("postgres")]
    is_new = not any(member.data.iterdir())
    if is_new and member.index:
        primary = f"--dbname=host={member.host} port={member.ports[0][0]} user=postgres"
        _run(program("pg_basebackup"), data, primary, "--write-recovery-conf", "--checkpoint=fast")
    elif is_new:
        _run(*_NOT_ROOT, program("initdb"), data, "--username=postgres", "--no-sync", "--no-locale")
        script = f"CREATE USER {USER} PASSWORD '{member.password}'\nCREATE DATABASE plait OWNER {USER}\n"
        _run(*postgres, "--single", "-D", str(member.data), "postgres", stdin=script)
    method = "scram-sha-256" if member.password else "trust"
    rule = (
        f"hostssl all all all {method} clientcert=verify-ca" if member.tls else f"host all all all {method}"
    )
    rules = member.write("hba.conf", rule, "host replication all all trust")
    options = [f"--listen_addresses={member.host}", f"--port={member.address.port}", f"--hba_file={rules}"]
    options += ["--unix_socket_directories=", "--dynamic_shared_memory_type=mmap", "--max_connections=300"]
    if tls := member.tls:
        tls.key.chmod(0o600)
        options += ["--ssl=on", f"--ssl_cert_file={tls.cert}", f"--ssl_key_file={tls.key}"]
        options.append(f"--ssl_ca_file={tls.client_ca}")
    if len(member.ports) > 1 and not member.index:
        options.append("--synchronous_standby_names=*")
    (member.data / "postmaster.pid").unlink(missing_ok=True)
    return [*postgres, "-D", str(member.data), *options]


def promote(standby: Member) -> None:
    """Make a standby of PostgreSQL the primary, as Patroni or an operator does."""
    _run(*_NOT_ROOT, program("pg_ctl"), "promote", f"--pgdata={standby.data}")


def ovsdb(member: Member) -> list[str]:
    from plait.store.ovsdb.driver import DATABASE, SCHEMA

    file = member.data / "plait.db"
    peers = [f"tcp:{Address(member.host, ports[1])}" for ports in member.ports]
    if len(peers) == 1:
        creating = ["create", str(file), str(SCHEMA)]
    elif member.index:
        creating = ["join-cluster", str(file), DATABASE, peers[member.index], peers[0]]
    else:
        creating = ["create-cluster", str(file), str(SCHEMA), peers[0]]
    if not file.exists():
        _run(program("ovsdb-tool"), *creating)
    host, _, port = str(member.address).rpartition(":")
    options = [f"--remote={'pssl' if member.tls else 'ptcp'}:{port}:{host}", "--unixctl=none", "-vsyslog:off"]
    if tls := member.tls:
        options += [f"--private-key={tls.key}", f"--certificate={tls.cert}", f"--ca-cert={tls.client_ca}"]
    return [program("ovsdb-server"), str(file), *options]


def zookeeper(member: Member) -> list[str]:
    if not _ZOOKEEPER.exists():
        raise LabError(f"{_ZOOKEEPER} not found: apt-get install libzookeeper-java")
    lines = [f"dataDir={member.data}", "tickTime=1000", "initLimit=20", "syncLimit=5", "maxClientCnxns=0"]
    lines += [
        "admin.enableServer=false",
        "preAllocSize=1024",
        "4lw.commands.whitelist=srvr",
        "enforceQuota=true",
    ]
    port = "secureClientPort" if member.tls else "clientPort"
    lines += [f"{port}={member.address.port}", f"{port}Address={member.host}"]
    if tls := member.tls:
        both = member.write("server.pem", tls.key.read_text(), tls.cert.read_text())
        lines += [f"ssl.keyStore.location={both}", f"ssl.trustStore.location={tls.client_ca}"]
        lines.append("serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory")
    if len(member.ports) > 1:
        (member.data / "myid").write_text(str(member.index))
        lines += [f"server.{n}={member.host}:{ports[1]}:{ports[2]}" for n, ports in enumerate(member.ports)]
    netty = sorted(_ZOOKEEPER.parent.glob("netty-*[a-z].jar"))
    java = [program("java"), "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    return [*java, "-cp", ":".join(map(str, [_ZOOKEEPER, *netty])), main, member.write("zoo.cfg", *lines)]


def nats(member: Member) -> list[str]:
    lines = [f'listen: "{member.address}"', f"server_name: n{member.index}"]
    lines.append(f'jetstream {{ store_dir: "{member.data}" }}')
    if tls := member.tls:
        files = f'cert_file: "{tls.cert}", key_file: "{tls.key}", ca_file: "{tls.client_ca}"'
        lines.append(f"tls {{ {files}, verify: true }}")
    if member.password:
        user = f'user: {USER}, password: "{member.password}", permissions: {{ {NATS_RIGHTS} }}'
        lines.append(f"authorization {{ users: [{{ {user} }}] }}")
    if len(member.ports) > 1:
        peers = [Address(member.host, ports[1]) for ports in member.ports]
        routes = json.dumps([f"nats://{peer}" for peer in peers])
        lines.append(f'cluster {{ name: plait, listen: "{peers[member.index]}", routes: {routes} }}')
    return [program("nats-server"), "--config", member.write("nats.conf", *lines)]


RECIPES: dict[str, Callable[[Member], list[str]]] = {
    "etcd": etcd,
    "redis": redis,
    "valkey": lambda member: redis(member, "valkey-server"),
    "postgresql": postgresql,
    "ovsdb": ovsdb,
    "zookeeper": zookeeper,
    "nats": nats,
}
"""By the scheme of the store's URL."""


def _run(*command: str, stdin: str = "") -> None:
    done = programs.run(*command, stdin=stdin, timeout_s=120, cwd="/")
    if done.returncode:
        raise LabError(f"{' '.join(command)}: {done.stderr.strip()}")
