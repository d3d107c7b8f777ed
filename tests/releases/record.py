"""Record a release in a folder beside this file: `python -m tests.releases.record COMMIT`. Needs root.

The release's own code builds a lab and writes everything:

    store.db.gz     the SQLite store, while the agents run
    view.gz         the state cache of host h1
    traffic.json    a recording of `plait suggest`
    answers.json    the fields that each reading command answers with
    export.yaml     its export after the command lines below
    dump.gz         its dump at the same time
    host/           a host with containers: see `record_host.py`
    cluster/        join tokens, a standby copy and options: see `record_cluster.py`
    relay/          a floating IP of a host without an uplink: see `record_relay.py`
    members.json    the files in /etc/plait of a manager and of a member
    readings.json   what it reads in these files, and in the labels of `inputs.py`: see `readings.py`

Only the last release keeps the files of the replay:

    surface.txt     its documented commands, flags, routes and Python names: see `surface.py`
    files.json      the manifests of `inputs.py`, and those of its own manual and examples
    commands.jsonl  the command lines that it accepted on that store, with their answers
    requests.jsonl  the requests that its API accepted, with their answers
    moves.jsonl     the answers of `plait docker move`: see `moves.py`
    plugin.txt      the source of its example of a plugin

The labs' files are recorded only once, so a second run, which adds new inputs, needs no root.
"""

import gzip
import json
import os
import re
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from tests.api import tour
from tests.earlier import unpack
from tests.releases import inputs, moves, rest
from tests.releases.answers import READING, answer_of, fields_of, without_chance
from tests.releases.readings import readings_of
from tests.releases.record_cluster import record_cluster, record_members
from tests.releases.record_host import record_host
from tests.releases.record_relay import record_relay

HERE = Path(__file__).parent
LAB = os.environ.get("PLAIT_LAB", "release")
LEASES_END_S = 30

WORLD = """
network create outside --external out
subnet create 203.0.113.0/24 --network outside --pool 203.0.113.100-203.0.113.199
subnet create 2001:db8:ffff::/64 --network outside --pool 2001:db8:ffff::100-2001:db8:ffff::1ff
network create web --subnet 10.1.0.0/24 --subnet fd00:1::/64
network create db --subnet 10.2.0.0/24 --transport geneve
network create office --subnet 10.3.0.0/24
subnet create 10.4.0.0/24 --network db --name spare
router create edge
router interface add edge --network web --network db
router set-gateway edge outside
router create branch
router interface add branch --network office
router set-gateway branch outside --via-host h1 --via-host h2
router peer add edge branch
router peer add branch edge
router route add edge 10.9.0.0/16 --next-hop 10.2.0.9
lab endpoint add web-1 --network web --host h1
lab endpoint add web-2 --network web --host h2
lab endpoint add db-1 --network db --host h1
lab endpoint add desk --network office --host h2
port create spare --network web
port address add db-1 10.2.0.77
group create servers
group create clients
group member add servers db-1
group member add clients web-1 web-2
addresses create office 192.0.2.0/25 2001:db8:1::/48
rule add servers --name sql --protocol tcp --port 5432 --group clients
rule add servers --name ssh --protocol tcp --port 22 --addresses office --log
rule add clients --name mail --egress --deny --protocol tcp --port 25 --cidr 0.0.0.0/0
connect web-2 desk
service create shop --network web --port 80:8080/tcp --alias store --health tcp
backend add shop web-1 web-2
floating create --network outside --name shop --port web-1
publish db-1 8080:80/tcp --name http --network outside
qos set port web-1 --egress 10mbit
port create firewall-in --network web
port create firewall-out --network web
function create firewall --member firewall-in:firewall-out
chain create inspect --from clients --to servers --port 443 --through firewall
mirror create watch --port web-1 --to web-2
metadata set web-1 --instance 7d2f6c1e-0b7a-4c55-9f2e-3a1d5b8c9e01
""".strip().splitlines()
"""The pinned outputs share these commands."""
UNPINNED = (
    "rule add clients --name api --egress --domain api.example.com --port 443",
    "group set clients --container shop/web",
    "backend add shop 192.0.2.80",
)


class Release:
    """The command `plait` of a commit."""

    def __init__(self, commit: str, folder: Path) -> None:
        self.commit, self.folder = commit, folder
        (folder / "plait.toml").touch()
        self.source = unpack(commit, folder)
        self.env = os.environ | {
            "PYTHONPATH": str(self.source),
            "PLAIT_CONFIG": str(folder / "plait.toml"),
            "PLAIT_SOCKET": str(folder / "no-agent.sock"),
            "PLAIT_LAB": LAB,
        }

    def surface(self) -> str:
        return self._python(str(HERE / "surface.py")).stdout

    def run(self, line: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self._python("-m", "plait.cli.main", *line.split(), check=check)

    def manifests(self) -> Iterator[str]:
        """Yield the YAML of its manual and its examples."""
        for name in _git("ls-tree", "-r", "--name-only", self.commit, "docs", "examples").split():
            if name.endswith((".md", ".yaml")) and not name.startswith("docs/design/"):
                text = _git("show", f"{self.commit}:{name}")
                yield from [text] if name.endswith(".yaml") else re.findall(r"(?ms)^```yaml\n(.*?)^```", text)

    def _python(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, *args]
        return subprocess.run(
            command, env=self.env, cwd=self.folder, stdout=subprocess.PIPE, text=True, check=check
        )


def _git(*args: str) -> str:
    return subprocess.check_output(["git", "-C", str(HERE.parents[1]), *args], text=True)


def build(release: Release, copy: Path) -> bytes:
    """Build the world in a lab and copy its store. Return the last view of h1."""
    release.run(f"lab up --name {LAB} --hosts 2 --outside")
    try:
        (lab,) = (each for each in json.loads(release.run("lab list -o json").stdout) if each["name"] == LAB)
        release.env["PLAIT_STORE"] = lab["store"]
        for line in (*WORLD, *UNPINNED):
            release.run(line)
        record_traffic(release)
        release.run("audit")
        store = Path(lab["store"].removeprefix("sqlite://"))
        with closing(sqlite3.connect(store)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
        (view,) = store.parent.glob("**/h1/state/view")
        return view.read_bytes()
    finally:
        release.run(f"lab down --name {LAB}")


def record_traffic(release: Release) -> None:
    address = json.loads(release.run("port show db-1 -o json").stdout)["addresses"][0]
    for name, gateway in (("web-1", "10.1.0.1"), ("db-1", "10.2.0.1")):
        release.run(f"lab exec {name} -- ip route replace default via {gateway}")
    with ThreadPoolExecutor() as pool:
        watching = pool.submit(
            release.run, f"suggest --for 15s --record {HERE / release.commit}/traffic.json"
        )
        while not watching.done():
            release.run(f"lab exec web-1 -- timeout 2 bash -c :>/dev/tcp/{address}/5432", check=False)
        watching.result()


def record_lab(release: Release, folder: Path) -> None:
    store = release.folder / "store.db"
    view = build(release, store)
    (folder / "store.db.gz").write_bytes(gzip.compress(store.read_bytes(), mtime=0))
    (folder / "view.gz").write_bytes(gzip.compress(view, mtime=0))
    # Tests read the store when its hosts are dead, so the answers are those of dead hosts, too.
    time.sleep(LEASES_END_S)
    release.env["PLAIT_STORE"] = f"sqlite://{store}"
    answers = {}
    for line in READING:
        done = release.run(f"{line} -o json", check=False)
        fields = sorted(set(fields_of(json.loads(done.stdout))))
        answers[line] = {"code": done.returncode, "fields": " ".join(fields)}
    (folder / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")


def record_commands(release: Release, folder: Path) -> None:
    own = {f"own-{index}.yaml": text for index, text in enumerate(release.manifests())}
    inputs.write_files(inputs.FILES | own, release.folder)
    accepted = []

    def offer(line: str) -> bool:
        if (done := release.run(line, check=False)).returncode == 0:
            accepted.append((line, answer_of(line, done.stdout)))
        return done.returncode == 0

    for line in inputs.LINES:
        offer(line)
    files = dict(inputs.FILES)
    for name, text in own.items():
        if offer(f"apply -f {name} -p {Path(name).stem}"):
            offer(f"export -p {Path(name).stem} -o json")
            files[name] = text
    (folder / "files.json").write_text(json.dumps(files, indent=1) + "\n")
    _write_lines(folder / "commands.jsonl", accepted)
    (folder / "export.yaml").write_text(release.run("export").stdout)
    release.run("store dump dump")
    (folder / "dump.gz").write_bytes(gzip.compress((release.folder / "dump").read_bytes(), mtime=0))


def record_requests(release: Release, folder: Path) -> None:
    outside = {"name": "outside", "physical": "wan", "subnets": ["198.51.100.0/24"]}
    steps = [each.send(lambda method, path, body: (method, f"tour/{path}", body)) for each in tour.BUILD]
    requests = [("POST", "/api/v1/projects/provider/networks", outside)]
    requests += (
        (method, f"/api/v1/projects/{path}", body) for method, path, body in (*steps, *inputs.REQUESTS)
    )
    with rest.serving(release.env) as send:
        answered = [(each, *send(*each)) for each in requests]
    accepted = ((each, status, without_chance(answer)) for each, status, answer in answered if status < 300)
    _write_lines(folder / "requests.jsonl", accepted)


def record_hosts(release: Release, folder: Path) -> None:
    if not (folder / "members.json").exists():
        (folder / "members.json").write_text(record_members(release.source, release.folder / "members"))
    for name, part in {"host": record_host, "cluster": record_cluster, "relay": record_relay}.items():
        if not (folder / name).exists():
            files = part(release.source, release.folder / name)
            (folder / name).mkdir()
            for file, content in files.items():
                packed = gzip.compress(content, mtime=0) if file.endswith(".gz") else content
                (folder / name / file).write_bytes(packed)
    if not (folder / "moves.jsonl").exists():
        with patch.dict(os.environ, PYTHONPATH=str(release.source)):
            _write_lines(folder / "moves.jsonl", moves.play(moves.LINES, release.folder / "moves"))


def _write_lines(file: Path, values: Iterable[Any]) -> None:
    file.write_text("".join(json.dumps(each) + "\n" for each in values))


def record(commit: str, scratch: Path) -> None:
    release, folder = Release(commit, scratch), HERE / commit
    folder.mkdir(exist_ok=True)
    if not (folder / "answers.json").exists():
        record_lab(release, folder)
    (folder / "surface.txt").write_text(release.surface())
    for part in (record_commands, record_requests):
        store = scratch / f"{part.__name__}.db"
        store.write_bytes(gzip.decompress((folder / "store.db.gz").read_bytes()))
        release.env["PLAIT_STORE"] = f"sqlite://{store}"
        part(release, folder)
    record_hosts(release, folder)
    (folder / "plugin.txt").write_text(_git("show", f"{commit}:examples/plugin/plait_blocklist.py"))
    (folder / "readings.json").write_text(json.dumps(readings_of(release.source, folder), indent=1) + "\n")


if __name__ == "__main__":
    # Not in TMPDIR, which may be /dev/shm: Plait takes a folder below /dev for no data.
    with TemporaryDirectory(dir="/tmp") as scratch:
        record(sys.argv[1], Path(scratch))
