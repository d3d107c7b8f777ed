"""systemd services and their packages. Each function raises MachineError with a one-line message."""

import os
import pwd
import re
import shutil
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from plait.cluster.files import write
from plait.net.processes import programs

AGENT = "plait-agent.service"
API = "plait-api.service"
MANAGER = "plait-manager.service"
RENEWAL = "plait-renew.timer"
RENEWAL_RUN = "plait-renew.service"
ETCD = "plait-etcd.service"
DEBIANS_ETCD = "etcd.service"
_DROP_INS = Path("/etc/systemd/system")
_STOP_ATTEMPTS = 5
_TIMEOUT_S = 3600
"""A last resort: apt and systemd have timeouts of their own, and explain them better."""
_APT_LOCK_WAIT_S = 1200
_APT_VARIABLES = {
    "DEBIAN_FRONTEND": "noninteractive",
    "NEEDRESTART_SUSPEND": "1",  # needrestart would restart other programs' services.
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
}


class MachineError(Exception):
    """Something on this machine is missing or has failed. The message is one line with the remedy."""


def enable(*units: str) -> None:
    """Start services now and at each boot; returns when they are ready."""
    _systemctl("enable", "--quiet", *units)
    _systemctl("start", *units)


def enable_anew(*units: str) -> None:
    """Like `enable`, but restart the services that are running."""
    _systemctl("enable", "--quiet", *units)
    _systemctl("restart", *units)


def disable(*units: str) -> None:
    """Stop and disable services. Their failures are cleared, or systemd would stay `degraded`."""
    present = [unit for unit in units if _is_known(unit)]
    if present:
        _stop_by("disable", "--quiet", "--now", *present)
        _clear_failures(*present)


def stop(unit: str) -> None:
    if _is_known(unit):
        _stop_by("stop", unit)


def begin(unit: str) -> None:
    """Start a service, and don't wait for it."""
    _systemctl("start", "--no-block", unit)


def run_after(processes: Iterable[int], command: str, *, unit: str) -> None:
    """Run a shell command once these processes have ended, unless that transient unit waits already."""
    if missing({"systemd": "systemd-run"}) or is_active(unit):
        return
    waits = "".join(f"tail --pid={pid} -f /dev/null; " for pid in processes)
    options = "--quiet", "--collect", f"--unit={unit}", f"--description=Waits to run: {command}"
    if (done := programs.run("systemd-run", *options, "sh", "-c", waits + command)).returncode:
        raise MachineError(f"{unit} does not start ({done.last_error}): run '{command}' later")


def restart(*units: str) -> None:
    _systemctl("restart", *units)


def restart_running(*units: str) -> None:
    """Restart the services that are running, and leave the others stopped."""
    _systemctl("try-restart", *units)


def log_restart(reason: str, *units: str) -> None:
    """Print the reason for a restart that nobody has asked for. A timer's output goes to the journal."""
    print(f"restarting {', '.join(units)}, because {reason}", flush=True)


def restart_because(reason: str, *units: str) -> None:
    """As `restart_running`, and log the reason."""
    log_restart(reason, *units)
    restart_running(*units)


def is_active(unit: str) -> bool:
    return programs.run("systemctl", "is-active", "--quiet", unit).returncode == 0


def override(unit: str, text: str | None) -> None:
    """Write a unit's drop-in, or remove it (None)."""
    file = _DROP_INS / f"{unit}.d" / "plait.conf"
    if text is None:
        file.unlink(missing_ok=True)
        with suppress(OSError):  # The operator has other settings there.
            file.parent.rmdir()
    else:
        write(file, text.encode())
    _systemctl("daemon-reload")


def define(unit: str, text: str | None) -> bool:
    """Write a unit's own file, or remove it (None). Return whether that changed it."""
    file = _DROP_INS / unit
    if text == (file.read_text() if file.exists() else None):
        return False
    if text is None:
        file.unlink()
    else:
        write(file, text.encode())
    _systemctl("daemon-reload")
    return True


def is_overridden_otherwise(unit: str, text: str) -> bool:
    """Whether `override` has written other settings than these."""
    file = _DROP_INS / f"{unit}.d" / "plait.conf"
    return file.exists() and file.read_text() != text


def start_if_failed(unit: str) -> None:
    """Start a service that has failed. A service that the operator has stopped stays stopped."""
    if programs.run("systemctl", "is-failed", "--quiet", unit).returncode == 0:
        _systemctl("start", unit)


def start_switch() -> None:
    """Start the distribution's Open vSwitch, unless the operator has masked it to run another."""
    for unit in ("openvswitch-switch.service", "openvswitch.service"):
        if _is_known(unit) and not (_DROP_INS / unit).is_symlink():
            _clear_failures("ovs-vswitchd")
            _systemctl("start", unit)
            return


def missing(packages: Mapping[str, str]) -> list[str]:
    """Return the packages whose program is not installed."""
    return [package for package, program in packages.items() if shutil.which(program) is None]


@contextmanager
def kept_off(unit: str) -> Iterator[None]:
    """Keep the package that the block installs from starting its service, now and at the next boot."""
    _systemctl("mask", "--quiet", unit)
    try:
        yield
    finally:
        _systemctl("unmask", "--quiet", unit)
        disable(unit)


def install(packages: Mapping[str, str]) -> None:
    """Install those of Debian's packages whose program is missing."""
    names = missing(packages)
    if shutil.which("apt-get") is None:
        raise MachineError(f"{', '.join(packages[package] for package in names)} is missing: install it")
    done = _apt_get("install", "--yes", "--quiet", "--no-install-recommends", "--no-remove", *names)
    if done.returncode:
        reason = done.last_error or "no reason given"
        raise MachineError(
            f"{', '.join(names)} can't be installed ({reason}): install it, then repeat this command"
        )


def _apt_get(*arguments: str) -> programs.Result:
    """Run apt-get as soon as no other program holds its locks; a new server first updates itself.

    apt's own DPkg::Lock::Timeout does not cover the lock of its downloads.
    """
    env = {name: value for name, value in os.environ.items() if name.endswith("_proxy")} | _APT_VARIABLES
    deadline, has_waited = time.monotonic() + _APT_LOCK_WAIT_S, False
    while True:
        done = programs.run("apt-get", *arguments, env=env, timeout_s=_TIMEOUT_S)
        lock = re.search(r"^E: Could not get lock (.*)", done.stderr, re.MULTILINE)
        if lock is None or time.monotonic() > deadline:
            return done
        if not has_waited:
            print(f"waiting for another program to release {lock[1]}", file=sys.stderr)
        has_waited = True
        time.sleep(3)


def add_user(name: str) -> None:
    """Create a system user for a service, unless it exists."""
    with suppress(KeyError):
        pwd.getpwnam(name)
        return
    command = ["useradd", "--system", "--home-dir=/nonexistent", "--shell=/usr/sbin/nologin", name]
    done = programs.run(*command)
    if done.returncode:
        reason = " ".join(done.stderr.split())
        raise MachineError(f"user {name} can't be created ({reason}): create it, then repeat this command")


def has_module(name: str) -> bool:
    """Whether the kernel has a module, loaded or not."""
    if Path("/sys/module", name).exists():
        return True
    try:
        return programs.run("modprobe", "--dry-run", name).returncode == 0
    except FileNotFoundError:
        return False


def _systemctl(*arguments: str) -> None:
    done = programs.run("systemctl", *arguments, timeout_s=_TIMEOUT_S)
    if done.returncode:
        unit = arguments[-1]
        reason = (done.stderr.strip().splitlines() or [""])[0]
        raise MachineError(f"{unit} does not {arguments[0]} ({reason}): see 'journalctl -u {unit}'")


def _stop_by(*arguments: str) -> None:
    """Repeat a stop that fails. systemd cancels it if the agent or a timer starts the unit meanwhile."""
    for _ in range(_STOP_ATTEMPTS - 1):
        with suppress(MachineError):
            return _systemctl(*arguments)
    return _systemctl(*arguments)


def _clear_failures(*units: str) -> None:
    # The command fails for a unit that is not loaded, and such a unit has no failure.
    programs.run("systemctl", "reset-failed", *units)


def _is_known(unit: str) -> bool:
    process = programs.run("systemctl", "cat", unit)
    return process.returncode == 0
