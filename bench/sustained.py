"""Sustained load on a stock kernel with 1 GB, beside the same programs on a bridge like Docker's.

    bench/run sustained [--seconds 300] [--rate 60] [--runs 3] [--suite bookworm]

The lab of `tests/lab/load` runs in QEMU, whose clock counts instructions, so this machine may be busy. Two
further hosts route their bridges over WireGuard. First each load is counted alone, with the agents stopped.
Then all loads run at once: on the bridge with the stock tracker, and on Plait with the size that it sets.
At last the bridge also tracks, filters and translates, and the loads are counted on it again.
"""

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from tests.lab.load import scene
from tests.lab.load.scene import PLACES, Side, Wrk

from frame.counting import FRAME, agents_stopped, machine_busy_ns
from frame.pair import take_large_packets
from frame.record import Record
from instructions import LIKE_DOCKER, THEIRS
from peers import plain_wireguard
from plait.features.port_limits.tracker import KernelTracker
from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import require
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.policy import Protocol
from plait.model.services import ServicePort
from plait.net.netlink_messages import ask

BRIDGE, PLAIT = "bridge", "Plait"
BARE = "bare connections within a host"
DIRECT_PORT, BALANCED_PORT = 7000, 7001
TRACKING = "bridge that tracks and translates"
LIKE_GROUP_AND_SERVICE = """table ip tracking {{
    chain service {{
        type nat hook prerouting priority -90
        ip daddr {server} tcp dport != {direct} dnat to {backend}
    }}
    chain rules {{
        type filter hook forward priority 0; policy drop
        ct state established,related accept
        ip saddr 10.210.0.0/16 accept
        tcp dport {{ 80, 443 }} accept
    }}
}}"""
AS_POSTGRES = "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"


def postgres(program: str) -> str:
    return str(max(Path("/usr/lib/postgresql").glob(f"*/bin/{program}")))


class Pgbench(NamedTuple):
    """A query on a new connection. PostgreSQL forks for each, so it gets a twentieth of the others' load."""

    client: Endpoint
    address: str
    folder: Path

    def hold(self, per_s: float, seconds: int) -> tuple[int, int]:
        done = self._run(f"--rate={per_s / 20}", f"--time={seconds}")
        return sum(map(int, re.findall(r"actually processed: (\d+)", done.stdout))), bool(done.returncode)

    def busy_ns(self, requests: int) -> float:
        began_ns = machine_busy_ns()
        self._run(f"--transactions={requests}").check_returncode()
        return machine_busy_ns() - began_ns

    def _run(self, *options: str) -> subprocess.CompletedProcess[str]:
        inside = "nsenter", f"--net={netns.RUN_NETNS / self.client.namespace}", postgres("pgbench")
        target = f"host={self.address} user=postgres sslmode=disable gssencmode=disable connect_timeout=2"
        command = *inside, "-C", "-n", f"--file={self.folder}/query.sql", *options, target
        return subprocess.run(command, capture_output=True, text=True, check=False)


class Exchanges(NamedTuple):
    """Connections with 64 bytes each way, between two threads in C that do nothing else."""

    client: Endpoint
    server: Endpoint
    folder: Path
    service: str = ""

    def busy_ns(self, requests: int) -> float:
        namespaces = (netns.RUN_NETNS / end.namespace for end in (self.client, self.server))
        target = (self.service, BALANCED_PORT) if self.service else (self.server.v4, DIRECT_PORT)
        arguments = map(str, (*target, requests, 1, 64))
        return int(subprocess.check_output([self.folder / "exchanges", *arguments, *namespaces]))


Load = Wrk | Pgbench | Exchanges
Loads = Mapping[str, Load]


def on_bridge(lab: Lab, stack: ExitStack) -> Side:
    hosts = [lab.host(name) for name in THEIRS]
    for host in hosts:
        host.switch.kill_vswitchd()
    plain_wireguard.connect(hosts, stack)
    near, far = (plain_wireguard.bridged(lab, host) for host in hosts)
    client, proxy = (plain_wireguard.bridged(lab, hosts[0], number) for number in (1, 2))
    for port, to in ((443, f"{proxy.v4}:443"), (scene.PUBLISHED_PORT, f"{near.v4}:80")):
        hosts[0].run("nft", f"add rule ip docker published tcp dport {port} dnat to {to}")
    servers, tls = {"near": near, "remote": far}, " ".join(scene.certificate(lab))
    (file := lab.directory / "Caddyfile").write_text(
        "".join(
            f"{name}.example.com {{\ntls {tls}\nreverse_proxy {end.v4}:80\n}}\n"
            for name, end in servers.items()
        )
    )
    for server in servers.values():
        scene.serve_page(lab, server)
    scene.serve(
        lab, proxy.namespace, 443, ("env", f"HOME={lab.directory}", "caddy", "run", f"--config={file}")
    )
    return Side(client, servers, {name: end.v4 for name, end in servers.items()})


def track_and_translate(lab: Lab, side: Side) -> None:
    """Give the bridges a stateful filter. Each server's address becomes a service in front of a new one."""
    subprocess.run(["modprobe", "br_netfilter"], check=True)
    netns.configure(lab.settings.fabric, {"bridge/bridge-nf-call-iptables": 0})
    for server in side.servers.values():
        backend = f"{server.v4}0"
        server.exec("ip", "address", "add", f"{backend}/24", "dev", "eth0")
        rules = LIKE_GROUP_AND_SERVICE.format(server=server.v4, direct=DIRECT_PORT, backend=backend)
        server.host.run("nft", rules)
        # The proxy's open connections would stay untranslated.
        server.exec("ss", "--kill", "--tcp", "state", "established")


def bare_loads(lab: Lab, folder: Path) -> Iterator[tuple[str, Exchanges]]:
    """Yield the same connections with and without each function that tracks them, as a profile."""

    async def balance(intent: Intent, server: str) -> str:
        port = ServicePort(Protocol.TCP, BALANCED_PORT, BALANCED_PORT)
        service = await intent.services.create(ServiceSpec(name=f"at-{server}", network="web", ports=(port,)))
        await intent.backends.add(service.id, server)
        return service.ips[0]

    for names, groups in ((("one", "two"), ()), (("three", "four"), ("app",))):
        client, server = (lab.endpoint(name, network="web", host="h1", groups=groups) for name in names)
        service = lab.frontend.run(partial(balance, server=server.name))
        wait_until(partial(client.reaches, service), "the service answers", timeout_s=60)
        what = f"{BARE}, with groups" if groups else BARE
        yield what, Exchanges(client, server, folder)
        yield f"{what}, to a service", Exchanges(client, server, folder, service)


@contextmanager
def contenders(folder: Path) -> Iterator[tuple[Lab, dict[str, tuple[Side, Loads]]]]:
    with Lab.up("sustained", hosts=4, provider=True, encryption=True) as lab, ExitStack() as stack:
        take_large_packets(lab)
        lab.provider.remove_filter()
        for host in lab.hosts.values():
            host.run("nft", LIKE_DOCKER)
        sides = {BRIDGE: on_bridge(lab, stack), PLAIT: scene.on_plait(lab, dns=False, lease_ttl_s=120)}
        bare = {PLAIT: dict(bare_loads(lab, folder))}
        client, near = sides[BRIDGE].client, sides[BRIDGE].servers["near"]
        bare[BRIDGE] = {
            what: Exchanges(client, near, folder, near.v4 if load.service else "")
            for what, load in bare[PLAIT].items()
        }
        everyone: dict[str, tuple[Side, Loads]] = {}
        for who, side in sides.items():
            loads: dict[str, Load] = dict(scene.web_loads(lab, side))
            loads |= bare[who]
            for name, place in PLACES.items():
                server = (
                    *AS_POSTGRES,
                    postgres("postgres"),
                    "-iF",
                    "-k",
                    "",
                    "-B128",
                    f"-D{folder}/{who}-{name}",
                )
                scene.serve(lab, side.servers[name].namespace, scene.DATABASE_PORT, server)
                loads[f"pgbench -C, {place}"] = Pgbench(side.client, side.addresses[name], folder)
            everyone[who] = side, loads
        yield lab, everyone


def report(what: str, values: list[float], who: str, unit: str) -> None:
    figure = {"what": what, "values": values, "who": who, "unit": unit, "at": platform.release()}
    print(json.dumps(figure), flush=True)


def count(lab: Lab, what: str, *, who: str, side: Side, load: Load, runs: int) -> list[float]:
    """Report the instructions and the tracker's new entries for a request, and return the instructions."""
    # Caddy collects its garbage every few hundred requests.
    requests = 12 if isinstance(load, Pgbench) else 1000 if what.startswith("HTTPS,") else 200
    sent = requests + (1 if isinstance(load, Pgbench) else requests // 4)
    load.busy_ns(8)
    with agents_stopped(lab):
        netns.inside(side.client.host.namespace, flush_tracker)
        costs = [load.busy_ns(requests) / requests for _ in range(runs)]
        report(f"entries for a request: {what}", [side.entries() / sent / runs], who, "entries")
    report(f"a request: {what}", costs, who, "instructions")
    return costs


def report_ratio(what: str, peer: str, theirs: list[float], ours: list[float]) -> None:
    ratios = [their / our for their, our in zip(theirs, ours, strict=True)]
    report(f"work per instruction against the {peer}: {what}", ratios, PLAIT, "×")


def flush_tracker() -> None:
    """IPCTNL_MSG_CT_DELETE without a tuple, in the caller's namespace."""
    list(ask(12, 1 << 8 | 2, 4, bytes(4)))


def hold(who: str, side: Side, loads: Loads, per_s: float, seconds: int) -> None:
    paced = [load for load in loads.values() if not isinstance(load, Exchanges)]
    with ThreadPoolExecutor(len(paced)) as pool:
        running, most = [pool.submit(load.hold, per_s, seconds) for load in paced], 0
        while wait(running, timeout=2).not_done:
            most = max(most, side.entries())
    answered, failed = map(sum, zip(*(each.result() for each in running), strict=True))
    report("answered requests", [answered], who, "requests")
    report("failed requests", [failed], who, "requests")
    report("most entries in the tracker", [most], who, "entries")
    report("size of the tracker", [tracker_size()], who, "entries")


def tracker_size() -> int:
    return int((scene.TRACKER / "nf_conntrack_max").read_text())


def measure(options: argparse.Namespace) -> None:
    with contenders(options.inside) as (lab, everyone):
        (bridge, their_loads), (plait, our_loads) = everyone[BRIDGE], everyone[PLAIT]
        counted, ours = partial(count, lab, runs=options.runs), {}
        for what in our_loads if options.runs else ():
            theirs = counted(what, who=BRIDGE, side=bridge, load=their_loads[what])
            ours[what] = counted(what, who=PLAIT, side=plait, load=our_loads[what])
            report_ratio(what, BRIDGE, theirs, ours[what])
        if options.seconds:
            hold(BRIDGE, *everyone[BRIDGE], options.rate, options.seconds)
            # A server's agent does this itself. Those of a lab are not in the machine's first namespace.
            KernelTracker().adjust(0, tracker_size())
            hold(PLAIT, *everyone[PLAIT], options.rate, options.seconds)
        track_and_translate(lab, bridge)
        for what in (what for what in ours if what != BARE):
            theirs = counted(what, who=TRACKING, side=bridge, load=their_loads[what])
            report_ratio(what, TRACKING, theirs, ours[what])


def prepare(folder: Path) -> None:
    """Do here what would take minutes in the emulated machine."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", "src", "bench", "tests/lab/load"], check=True)
    subprocess.run(["gcc", "-O2", "-pthread", "-o", folder / "exchanges", FRAME / "exchanges.c"], check=True)
    (folder / "query.sql").write_text("SELECT 1;\n")
    shutil.chown(folder, "postgres")
    initdb = (
        *AS_POSTGRES,
        postgres("initdb"),
        "--no-sync",
        "--no-locale",
        "--wal-segsize=1",
        "-Atrust",
        "data",
    )
    subprocess.run(initdb, cwd=folder, check=True, stdout=subprocess.DEVNULL)
    (folder / "data/pg_hba.conf").write_text("host all all all trust\n")
    (folder / "data/postgresql.auto.conf").write_text("dynamic_shared_memory_type=sysv\nautovacuum=off\n")
    for who, name in product((BRIDGE, PLAIT), PLACES):
        subprocess.run(["cp", "-a", "data", f"{who}-{name}"], cwd=folder, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=int, default=300, help="of sustained load; 0: only count")
    parser.add_argument("--rate", type=float, default=60, help="requests a second, of each load")
    parser.add_argument("--runs", type=int, default=3, help="of each count; 0: only hold the load")
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options)
        return
    require("wrk", "pgbench", "caddy", "nginx")
    record = Record("sustained", part="" if options.seconds else "counts")
    with tempfile.TemporaryDirectory() as folder:
        prepare(Path(folder))
        command = (
            FRAME / "emulated",
            options.suite,
            sys.executable,
            __file__,
            *sys.argv[1:],
            "--inside",
            folder,
        )
        with subprocess.Popen(
            command,
            env=os.environ | {"MEMORY": "1G"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        ) as machine:
            for line in machine.stdout or ():
                if line.startswith("{"):
                    figure = json.loads(line)
                    record.add(**figure)
                else:
                    print(line, end="", file=sys.stderr)
    sys.exit(machine.returncode)


if __name__ == "__main__":
    main()
