"""How long `plait apply` takes, from the start of the command to its end.

    bench/run apply [--objects 1000] [--runs 5]

The file has units of 50 objects: a network with a subnet, a router with a gateway, two security groups with
ten rules, 25 ports, and a service with six backends and a published port. Every run begins with an empty
store.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import yaml

from frame.record import Record
from plait.store.open import open_store
from store import etcd, sqlite

UNIT = 50
ENGINES = {"sqlite": lambda directory: sqlite(directory, "full"), "etcd": etcd}


def world(objects: int, *, first_port: int = 80) -> str:
    file: dict[str, Any] = defaultdict(dict, published=[])
    file["networks"]["out"] = {"physical": "office", "subnets": ["192.0.2.0/24"]}
    for unit in range(objects // UNIT):
        name = f"u{unit}"
        file["networks"][name] = {"subnets": [f"10.{unit // 256}.{unit % 256}.0/24"]}
        file["routers"][name] = {"interfaces": [name], "gateway": "out"}
        groups = f"{name}-web", f"{name}-db"
        for group, other in (groups, groups[::-1]):
            rules = [{"protocol": "tcp", "port": first_port + each, "group": other} for each in range(5)]
            file["groups"][group] = {"rules": rules}
        for each in range(25):
            file["ports"][f"{name}-{each}"] = {"network": name, "groups": [groups[each % 2]]}
        file["services"][name] = {
            "network": name,
            "ports": [80],
            "backends": [f"{name}-{2 * each}" for each in range(6)],
        }
        file["published"].append({"number": f"{1000 + unit}:80", "service": name, "network": "out"})
    return yaml.safe_dump({"x-plait-name": "world", **file})


def apply_s(url: str, text: str, objects: int) -> float:
    command = [str(Path(sys.executable).with_name("plait")), "apply", "--store", url, "-f", "-", "-o", "json"]
    began = time.monotonic()
    done = subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True)
    took_s = time.monotonic() - began
    report = json.loads(done.stdout)
    assert len(report["changes"]) + report["unchanged"] >= objects // UNIT * UNIT
    return took_s


async def revision(url: str) -> int:
    store = open_store(url)
    try:
        return (await store.get(["any"])).revision
    finally:
        await store.close()


async def measure(objects: int, runs: int) -> None:
    record, at, text = Record("apply"), f"{objects:,} objects", world(objects)
    files = {
        "apply": text,
        "apply again": text,
        "apply, a rule of each group changed": world(objects, first_port=81),
    }
    for engine, start in ENGINES.items():
        took_s, commits = defaultdict(list), defaultdict(list)
        for _ in range(runs):
            with tempfile.TemporaryDirectory() as directory:
                async with start(Path(directory)) as url:
                    for what, file in files.items():
                        before = await revision(url)
                        took_s[what].append(apply_s(url, file, objects))
                        commits[what].append(await revision(url) - before)
        for what in files:
            record.add(what, took_s[what], who=engine, at=at, unit="s")
            record.add(f"{what}: writes", commits[what], who=engine, at=at, unit="commits")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--objects", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    asyncio.run(measure(options.objects, options.runs))


if __name__ == "__main__":
    main()
