"""Record a cluster of two machines that a release has founded.

tokens.json   a join token with one address, and one with several
standby.gz    the standby copy of the member h2
options.json  the operator's `plait.toml` on h2, and the release's copy of its last valid options
"""

import json
import sys
from pathlib import Path

from tests.lab.installed.conftest import Machine
from tests.lab.installed.test_membership import INIT, one_link
from tests.lab.installed.test_recovery import CURRENT, KEEP_COPY
from tests.releases.inputs import OPTIONS

JOIN = "plait cluster join --no-docker --name"
OPTIONS_FILE = "/etc/plait/plait.toml"
# These machines run no agent, so this script loads the options as a starting agent does.
_LOAD_OPTIONS = """STATE_DIRECTORY=/var/lib/plait python -c 'if 1:
    from plait.agent.options.last_valid import load_or_last_valid
    load_or_last_valid({}, file=None)'
"""


def installation(folder: Path) -> Path:
    """Return a folder for `one_link`, whose machines run any source with this Python."""
    folder.mkdir()
    (folder / ".venv").symlink_to(sys.prefix)
    return folder


def shell(machine: Machine, source: Path, script: str) -> str:
    """Run a script in which `plait` and its services have this source."""
    return machine.shell(f"export PYTHONPATH={source}\n{script}")


def token_of(manager: Machine, source: Path) -> str:
    return shell(manager, source, "plait cluster token -q").split()[0]


def record_members(source: Path, scratch: Path) -> str:
    """Return /etc/plait of a manager, a member and a recovered manager as JSON, without the keys' content."""

    def files_of(machine: Machine) -> dict[str, str]:
        folder = machine.path("/etc/plait")
        files = sorted(file for file in (*folder.glob("*"), *folder.glob("pki/*")) if file.is_file())
        return {
            str(file.relative_to(folder)): "" if file.suffix in (".key", ".crt") else file.read_text()
            for file in files
        }

    with one_link(installation(scratch)) as boot:
        h1, h2 = boot(), boot()
        shell(h1, source, f"{INIT} --address 192.0.2.1")
        shell(h2, source, f"{JOIN} h2 --address 192.0.2.2 {token_of(h1, source)}")
        folders = {"manager": files_of(h1), "member": files_of(h2)}
        shell(h2, source, f"{KEEP_COPY} plait cluster recover --force")
        folders["recovered"] = files_of(h2)
    return json.dumps(folders, indent=1) + "\n"


def record_cluster(source: Path, scratch: Path) -> dict[str, bytes]:
    """Return the files by name. `source`: the release's."""
    with one_link(installation(scratch)) as boot:
        h1, h2 = boot(), boot()
        shell(h1, source, f"{INIT} --address 192.0.2.1")
        tokens = [token_of(h1, source)]
        h1.shell("ip address add 198.51.100.1/24 dev eth0; ip address add 2001:db8::1/64 dev eth0 nodad")
        shell(h1, source, "plait cluster set-address 192.0.2.1 198.51.100.1 2001:db8::1")
        tokens.append(token_of(h1, source))
        h2.path(OPTIONS_FILE).write_text(OPTIONS)
        shell(h2, source, f"{JOIN} h2 {tokens[1]}; plait network create web --subnet 10.1.0.0/24")
        shell(h2, source, KEEP_COPY + _LOAD_OPTIONS)
        files = map(h2.path, (OPTIONS_FILE, "/var/lib/plait/last-valid-options"))
        options = {file.name: file.read_text() for file in files}
        return {
            "tokens.json": json.dumps(tokens, indent=1).encode() + b"\n",
            "options.json": json.dumps(options, indent=1).encode() + b"\n",
            "standby.gz": h2.path(CURRENT).read_bytes(),
        }
