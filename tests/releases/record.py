"""Record a release in a folder beside this file: `python -m tests.releases.record COMMIT`. Needs root.

The release's own code builds a lab and writes everything:

    store.db.gz   the SQLite store, while the agents run
    view.gz       the last view of host h1
    answers.json  the fields that each reading command answers with
    surface.txt   its commands, flags, routes and public Python names
"""

import gzip
import json
import os
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.earlier import unpack
from tests.releases.answers import READING, fields_of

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
"""A release runs those of the commands that it has."""


class Release:
    """The command `plait` of a commit."""

    def __init__(self, commit: str, folder: Path) -> None:
        (folder / "plait.toml").touch()
        self.env = os.environ | {
            "PYTHONPATH": str(unpack(commit, folder)),
            "PLAIT_CONFIG": str(folder / "plait.toml"),
            "PLAIT_SOCKET": str(folder / "no-agent.sock"),
            "PLAIT_LAB": LAB,
        }
        self.surface = self._python(str(HERE / "surface.py")).stdout

    def has(self, line: str) -> bool:
        return f"command plait {line.split()[0]}\n" in self.surface

    def run(self, line: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self._python("-m", "plait.cli.main", *line.split(), check=check)

    def _python(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, *args]
        return subprocess.run(command, env=self.env, stdout=subprocess.PIPE, text=True, check=check)


def build(release: Release, copy: Path) -> bytes:
    """Build the world in a lab and copy its store. Return the last view of h1."""
    release.run(f"lab up --name {LAB} --hosts 2 --outside")
    try:
        (lab,) = (each for each in json.loads(release.run("lab list -o json").stdout) if each["name"] == LAB)
        release.env["PLAIT_STORE"] = lab["store"]
        for line in filter(release.has, WORLD):
            release.run(line)
        release.run("audit")
        store = Path(lab["store"].removeprefix("sqlite://"))
        with closing(sqlite3.connect(store)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
        (view,) = store.parent.glob("**/h1/state/view")
        return view.read_bytes()
    finally:
        release.run(f"lab down --name {LAB}")


def record(commit: str, scratch: Path) -> None:
    release, store, folder = Release(commit, scratch), scratch / "store.db", HERE / commit
    view = build(release, store)
    folder.mkdir(exist_ok=True)
    (folder / "store.db.gz").write_bytes(gzip.compress(store.read_bytes(), mtime=0))
    (folder / "view.gz").write_bytes(gzip.compress(view, mtime=0))
    (folder / "surface.txt").write_text(release.surface)
    # Tests read the store when its hosts are dead, so the answers are those of dead hosts, too.
    time.sleep(LEASES_END_S)
    release.env["PLAIT_STORE"] = f"sqlite://{store}"
    answers = {}
    for line in filter(release.has, READING):
        done = release.run(f"{line} -o json", check=False)
        fields = sorted(set(fields_of(json.loads(done.stdout))))
        answers[line] = {"code": done.returncode, "fields": " ".join(fields)}
    (folder / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        record(sys.argv[1], Path(scratch))
