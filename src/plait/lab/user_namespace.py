"""Labs without root: each runs in a user namespace of its own, where the user is root (user_namespaces(7)).

The command that creates a lab runs again in a new user, mount and network namespace. One process of the lab
keeps these, and later commands run again beside it. Files and pids are the machine's, so that `plait` reaches
the lab's store and agents from any shell, and so that ending its processes removes all its namespaces.
"""

import os
import shutil
import socket
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NoReturn

from plait.lab.errors import LabError
from plait.net.processes import programs
from plait.net.processes.process_id import ProcessId

KEEPER = "user namespace"
"""The journal's name of the process that keeps the namespaces."""
UNPACKED = Path(sys.prefix, "programs")
"""The root of the packages that scripts/setup could not install."""
TUN = Path("/dev/net/tun")

_INSIDE = "PLAIT_LAB_USER_NAMESPACE"
_ENTRANCE = "PLAIT_LAB_ENTRANCE"
_APPARMOR = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
_UNSHARE = ("unshare", "--user", "--map-root-user", "--net", "--mount")
# Named namespaces and WireGuard's sockets need a writable /run. $0 lists the entries that stay visible.
_PREPARE = """
exec 9</run
mount -n -t tmpfs -o mode=755 tmpfs /run
for entry in $0; do
    mkdir /run/$entry
    mount -n --no-canonicalize --rbind /proc/self/fd/9/$entry /run/$entry
done
exec 9<&-
mount -n -t sysfs sysfs /sys
echo 0 >/proc/sys/net/ipv4/ip_forward
exec "$@"
"""


def is_inside() -> bool:
    """Return whether this process runs in a lab's user namespace."""
    return _INSIDE in os.environ


def is_new() -> bool:
    """Return whether this user namespace was created for this command, and has no lab yet."""
    return _ENTRANCE in os.environ


def is_beside(process: ProcessId) -> bool:
    """Return whether another process is in the user namespace of this one."""
    return _namespace_of(process) == os.readlink("/proc/self/ns/user")


def outer_remedy() -> str:
    """Return how the user of this user namespace gets root's rights: inside, every user looks like root."""
    return os.environ[_INSIDE]


def missing_tun() -> str:
    """Return why the userspace datapath can't create its devices; "" if it can."""
    try:
        os.close(os.open(TUN, os.O_RDWR | os.O_CLOEXEC))
    except FileNotFoundError:
        return f"there is no {TUN}"
    except OSError as error:
        return f"{TUN} can't be opened ({error.strerror})"
    return ""


def obstacle() -> str:
    """Return why no lab can run in a user namespace here, whatever is installed; "" if one can.

    It makes the attempt, because seccomp, AppArmor, sysctls and a container's mounts may each forbid it.
    """
    if reason := missing_tun():
        return reason
    if not shutil.which("unshare"):
        return "unshare of util-linux is not installed"
    attempt = programs.run(*_prepared("true"), env={**os.environ, "LC_ALL": "C"})
    if not attempt.returncode:
        return ""
    # AppArmor allows the namespace itself, and denies the steps after it.
    is_created = not attempt.stderr.startswith("unshare: unshare failed")
    if is_created and _APPARMOR.exists() and _APPARMOR.read_text().strip() == "1":
        return "AppArmor restricts user namespaces"
    if attempt.stderr.startswith("unshare:"):
        return "user namespaces are forbidden"
    first_error = attempt.stderr.strip().partition("\n")[0]
    return f"a user namespace can't be set up ({first_error})"


def use_unpacked_programs() -> None:
    """Let this process and its children find the programs in sbin, and those that were unpacked."""
    folders = [Path("/usr/sbin"), Path("/sbin")]
    if UNPACKED.is_dir():
        folders += (UNPACKED / each for each in ("usr/sbin", "usr/bin", "sbin", "bin"))
        system = sysconfig.get_config_var("MULTIARCH") or f"{os.uname().machine}-linux-gnu"
        _append("LD_LIBRARY_PATH", [UNPACKED / each / system for each in ("usr/lib", "lib")])
        for variable, folder in (
            ("OVS_PKGDATADIR", UNPACKED / "usr/share/openvswitch"),
            ("XTABLES_LIBDIR", UNPACKED / "usr/lib" / system / "xtables"),
        ):
            if folder.is_dir():
                os.environ.setdefault(variable, str(folder))
    _append("PATH", folders)


def run_again_in_new(labs: Path, remedy: str) -> NoReturn:
    """Replace this process by the same command in new namespaces, with `labs` as the folder of labs."""
    # The relay to a lab's store has to listen where the user's shell is.
    entrance = socket.create_server(("127.0.0.1", 0))
    entrance.set_inheritable(True)
    os.environ[_ENTRANCE] = str(entrance.fileno())
    _run_again(_prepared("sh", "-c", 'ip link set lo up && exec "$@"', "sh", labs=labs), labs, remedy)


def run_again_beside(keeper: ProcessId, labs: Path, remedy: str) -> NoReturn:
    """Replace this process by the same command in the namespaces of a lab's keeper."""
    namespaces = ("--user", "--mount", "--net", "--preserve-credentials")
    # `nsenter --wd` would open the folder among the machine's mounts, from where it has no path.
    in_folder = ("sh", "-c", 'cd "$0" 2>/dev/null; exec "$@"', _working_folder())
    _run_again(["nsenter", f"--target={keeper.pid}", *namespaces, *in_folder], labs, remedy)


def members(witnesses: Iterable[ProcessId]) -> list[ProcessId]:
    """Return all processes in the user namespaces of the witnesses, unless this process shares one."""
    namespaces = set(map(_namespace_of, witnesses)) - {"", os.readlink("/proc/self/ns/user")}
    processes = (ProcessId.of(int(path.name)) for path in Path("/proc").glob("[0-9]*"))
    return [process for process in processes if process and _namespace_of(process) in namespaces]


def _namespace_of(process: ProcessId) -> str:
    """Return the identity of a process's user namespace; "" if it has ended, or is another user's."""
    try:
        namespace = os.readlink(f"/proc/{process.pid}/ns/user")
    except OSError:
        return ""
    return namespace if process.alive else ""


@contextmanager
def entrances() -> Iterator[list[socket.socket]]:
    """Yield sockets that listen at one free port of 127.0.0.1: here, and outside of the user namespace."""
    with ExitStack() as stack:
        inherited = os.environ.pop(_ENTRANCE, "")
        outer = [stack.enter_context(socket.socket(fileno=int(inherited)))] if inherited else []
        port = outer[0].getsockname()[1] if outer else 0
        yield [stack.enter_context(socket.create_server(("127.0.0.1", port))), *outer]


def _run_again(prefix: list[str], labs: Path, remedy: str) -> NoReturn:
    sys.stdout.flush()
    variables = {**os.environ, _INSIDE: remedy, "PLAIT_LAB_DIR": str(labs.absolute())}
    try:
        os.execvpe(prefix[0], [*prefix, sys.executable, *sys.orig_argv[1:]], variables)
    except OSError as error:
        raise LabError(f"{prefix[0]} can't be run ({error.strerror}): apt-get install util-linux") from None


def _prepared(*command: str, labs: Path = Path("/")) -> list[str]:
    """Return a command line that runs `command` in new namespaces."""
    needed = (str(labs), _working_folder(), sys.prefix, __file__, *os.get_exec_path())
    paths = (Path(form(path)) for path in needed for form in (os.path.abspath, os.path.realpath))
    below_run = {path.parts[2] for path in paths if Path("/run") in path.parents}
    entries = (entry for entry in below_run if os.path.isdir(f"/run/{entry}"))
    return [*_UNSHARE, "sh", "-ec", _PREPARE, " ".join(sorted(entries)), *command]


def _working_folder() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:
        return "/"


def _append(variable: str, folders: list[Path]) -> None:
    known = filter(None, os.environ.get(variable, "").split(os.pathsep))
    os.environ[variable] = os.pathsep.join(dict.fromkeys([*known, *map(str, folders)]))


if __name__ == "__main__":
    sys.exit(obstacle() or 0)  # scripts/demo fetches a lab's programs only if they can run.
