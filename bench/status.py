"""The CPU time of `plait status` on etcd, beside that on SQLite.

    bench/run status [--runs 21]

Each store has the same 3 hosts and 30 ports. The stores take turns, and the clock counts the whole process.
With TLS the command presents a certificate, as on a host of a cluster.
"""

import argparse
import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.contract.conftest import Authority
from tests.support.daemons.etcd import EtcdServer

from frame.record import Record
from plait.intent import Intent, PortSpec
from plait.lab.recipes import ServerTls
from plait.operations.diagnose.status import DEGRADED
from plait.store.open import open_store

HOSTS, PORTS = 3, 30


async def fill(url: str) -> None:
    intent = Intent(open_store(url))
    try:
        for number in range(HOSTS):
            await intent.hosts.create(f"h{number}")
        await intent.networks.create("web", subnets=["10.0.0.0/24"])
        await intent.ports.create_many([PortSpec(network="web", host=f"h{n % HOSTS}") for n in range(PORTS)])
    finally:
        await intent.store.close()


def cpu_ms(url: str) -> float:
    command = [sys.executable, "-m", "plait.cli.main", "--store", url, "status"]
    _, status, used = os.wait4(subprocess.Popen(command, stdout=subprocess.DEVNULL).pid, 0)
    assert os.waitstatus_to_exitcode(status) == DEGRADED, "hosts without agents are the only fault"
    return 1000 * (used.ru_utime + used.ru_stime)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=21)
    runs = parser.parse_args().runs
    record = Record("status")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        authority = Authority(folder / "authority")
        cert, key = authority.issue("both")
        plain = EtcdServer(folder / "plain")
        secure = EtcdServer(folder / "secure", tls=ServerTls(cert, key, authority.ca))
        for server in (plain, secure):
            server.start()
            stack.callback(server.kill)
        urls = {
            "SQLite": f"sqlite://{folder}/plait.db",
            "etcd": plain.url,
            "etcd with TLS": f"{secure.url}?ca={authority.ca}&cert={cert}&key={key}",
        }
        for url in urls.values():
            asyncio.run(fill(url))
            cpu_ms(url)  # The first run compiles modules.
        turns = [[cpu_ms(url) for url in urls.values()] for _ in range(runs)]
    on_sqlite, *on_etcd = (
        record.add("plait status, CPU", took, who=who)
        for who, took in zip(urls, zip(*turns, strict=True), strict=True)
    )
    for figure in on_etcd:
        ratio = figure.median / on_sqlite.median
        record.add("plait status, CPU beside SQLite's", [ratio], who=figure.who, unit="×")


if __name__ == "__main__":
    main()
