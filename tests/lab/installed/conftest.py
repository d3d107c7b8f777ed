"""Plait as a user has it: installed from its wheel, on a machine that the commands may change."""

import os
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

# The machine has no network, no systemd and no Docker, and forgets what is written to its system folders.
_ISOLATE = """
set -e
mount -t tmpfs tmpfs /run
for folder in /etc /opt /usr /var/lib; do
    mkdir -p /run/layers$folder/upper /run/layers$folder/work
    mount -t overlay -o lowerdir=$folder,upperdir=/run/layers$folder/upper,workdir=/run/layers$folder/work \\
        overlay $folder
done
rm -rf /etc/plait /etc/docker/* /usr/lib/plait /var/lib/plait
ip link set lo up
echo ready
cat
"""


@dataclass(frozen=True)
class Machine:
    """Namespaces that the process `pid` keeps. Commands run in `folder`, whose `.venv` has the wheel."""

    pid: int
    folder: Path

    def run(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        of = f"/proc/{self.pid}/ns"
        namespaces = (f"--mount={of}/mnt", f"--net={of}/net", f"--pid={of}/pid_for_children")
        env = {name: text for name, text in os.environ.items() if not name.startswith(("PLAIT_", "DOCKER_"))}
        return subprocess.run(
            ["nsenter", *namespaces, f"--wdns={self.folder}", *command],
            env={**env, "PATH": f"/run/bin:{self.folder}/.venv/bin:{env['PATH']}", "PYTHONPATH": ""},
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )

    def shell(self, script: str) -> str:
        """Return both outputs of a script, which has to succeed."""
        done = self.run("bash", "-ec", f"exec 2>&1\n{script}")
        assert done.returncode == 0, done.stdout[-2000:]
        return done.stdout

    def path(self, inside: str) -> Path:
        return Path(f"/proc/{self.pid}/root{inside}")


@contextmanager
def booted(folder: Path) -> Iterator[Machine]:
    """A fresh machine. All its processes end with the block."""
    namespaces = ("--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
    command = ["unshare", *namespaces, "sh", "-c", _ISOLATE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as keeper:
        assert keeper.stdout is not None
        assert keeper.stdout.readline() == "ready\n"
        yield Machine(keeper.pid, folder)


@pytest.fixture
def machine(installed: Path) -> Iterator[Machine]:
    with booted(installed) as made:
        yield made


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a `.venv` that has the wheel, and without the source."""
    folder = tmp_path_factory.mktemp("installed")
    venv.create(folder / ".venv", symlinks=True)
    pip = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
    offline = ("--no-deps", "--no-index")
    subprocess.run([*pip, "wheel", *offline, "--no-build-isolation", "--wheel-dir", folder, ROOT], check=True)
    into = ("--python", folder / ".venv/bin/python")
    subprocess.run([*pip, *into, "install", *offline, *folder.glob("*.whl")], check=True)
    # The libraries are those of the tests. Python reads no .pth file there, such as the one to the source.
    (packages,) = folder.glob(".venv/lib/*/site-packages")
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    where = (folder / ".venv/bin/python", "-I", "-c", "import plait; print(plait.__file__)")
    assert subprocess.check_output(where, text=True).startswith(str(packages))
    return folder
