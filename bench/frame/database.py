"""PostgreSQL with one small table, for the machine of `emulated`."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.lab.load.scene import DATABASE_PORT, serve

from frame.counting import PROGRAM
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

_FILES = PROGRAM.with_name("database")
_TABLE = (
    "create table products (id int primary key, state text);"
    " insert into products select generate_series(1, 1000), 'in stock'"
)
_AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"


def program(name: str) -> str:
    return str(max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}")))


def create() -> None:
    """Create the database's files once, outside the emulated machine, where that would take minutes."""
    if _FILES.exists():
        return
    script = f"""{_AS_NOBODY} {program("initdb")} -N -A trust -U postgres --wal-segsize 1 --locale C .
        echo "{_TABLE}" | {_AS_NOBODY} {program("postgres")} --single -D . -c log_checkpoints=off postgres
        echo host all all all trust >>pg_hba.conf"""
    with tempfile.TemporaryDirectory() as folder:
        shutil.chown(folder, "nobody")
        subprocess.run(["sh", "-ec", script], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        _FILES.parent.mkdir(exist_ok=True)
        subprocess.run(["cp", "-aT", folder, _FILES], check=True)


def start(lab: Lab, namespace: str) -> None:
    """Run a server with a copy of these files until the lab ends. The copy ends with the machine."""
    folder = Path(tempfile.mkdtemp())
    subprocess.run(["cp", "-aT", _FILES, folder], check=True)
    options = (
        f"-D {folder} -k {folder} -h 0.0.0.0 -F -B 1MB -c autovacuum=off -c dynamic_shared_memory_type=mmap"
    )
    serve(lab, namespace, DATABASE_PORT, f"{_AS_NOBODY} {program('postgres')} {options}".split())
    wait_until(lambda: "ready" in (folder / "postmaster.pid").read_text(), "PostgreSQL is ready", every_s=0.1)
