"""The scenes and meters that the tests of costs share with `bench/`."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import WAIT

from plait.lab.engine import Engine, start_engines
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.store import keys

BURST_COMMITS = 25
WAKE_UPS_PER_S, OWN_WAKE_UPS_PER_S = 52, 30
"""The bounds for all threads, and without gRPC's, which vary: a tenth above the counts on a busy machine."""
_OF_GRPC = re.compile(r"Name:\s+(event_engine|grpc|lifeguard)")


def twenty_services(engine: Engine, *, on_plait: bool) -> Path:
    """Write a Compose file with two networks. Four services are in both, and publish a port."""
    places: list[dict[str, list[str]]] = [{"networks": ["front"]}, {"networks": ["back"]}] * 8
    places += [{"networks": ["front", "back"], "ports": [f"{port}:80"]} for port in range(8100, 8104)]
    services = {f"s{number}": {"image": IMAGE, "command": WAIT, **at} for number, at in enumerate(places)}
    network = {"driver": "plait", "ipam": {"driver": "plait"}} if on_plait else {}
    file = engine.host.directory / "compose.json"
    file.write_text(json.dumps({"services": services, "networks": {"front": network, "back": network}}))
    return file


@contextmanager
def ten_containers(name: str) -> Iterator[tuple[Lab, Engine]]:
    """Three hosts of a cluster, without the fast path. h1 has the containers, and one publishes a port."""
    with Lab.up(name, hosts=3, provider=True, cluster=True, fast_path=False) as lab:
        for host in lab.hosts.values():
            host.start_agent(docker=host.name == "h1", dns_upstreams=FAR_V4)
        lab.wait_ready(*lab.hosts)
        engine = start_engines([lab.host("h1")])["h1"]
        create_network("web", engine)
        engine.docker("run", "--detach", "--network=web", "-p8080:80", IMAGE, "httpd", "-f")
        for _ in range(9):
            engine.docker("run", "--detach", "--network=web", IMAGE, "sleep", "36000")
        yield lab, engine


def commits(lab: Lab) -> int:
    """Return the number of commits that have changed the store so far."""
    return lab.frontend.run(lambda intent: intent.store.get([keys.STORE_IDENTITY])).revision


def wake_ups(pid: int, *, with_grpc: bool = True) -> int:
    """Return how often the threads of a process have gone to sleep so far. Source: proc(5)."""
    statuses = (status.read_text() for status in Path(f"/proc/{pid}/task").glob("*/status"))
    counted = (status for status in statuses if with_grpc or not _OF_GRPC.match(status))
    return sum(int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[0]) for status in counted)
