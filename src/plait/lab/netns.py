"""Network namespaces: making them, entering them with one thread, configuring their inside.

All is done with as few processes as possible: `ip -batch` for links and addresses, the rest in a thread that
has entered the namespace (setns(2) moves one thread, and sockets stay where they were opened).
"""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TypeVar

from plait.lab.errors import CommandError, LabError
from plait.lab.processes import recorded
from plait.net.devices import namespaces
from plait.net.devices.offloads import checksum_offload_off
from plait.net.processes import programs

T = TypeVar("T")

RUN_NETNS = Path("/run/netns")


def exists(namespace: str) -> bool:
    return (RUN_NETNS / namespace).exists()


def ip_batch(commands: Iterable[str], *, namespace: str | None = None, journal: Path | None = None) -> None:
    """Run lines of `ip` in one process. Raises CommandError with the kernel's error and the line at fault.

    With `journal` the process is on record, so that cleaning up ends it if it outlives this one.
    """
    lines = list(commands)
    if not lines:
        return
    command = ["ip", *(["-n", namespace] if namespace else []), "-batch", "-"]
    if journal is not None:
        command = recorded(command, name="ip", journal=journal)
    result = programs.run(*command, stdin="\n".join(lines) + "\n", timeout_s=600)
    if result.returncode:
        output = result.stderr.strip()
        number = output.rpartition("-:")[2]
        at = f": {lines[int(number) - 1]}" if number.isdecimal() and int(number) <= len(lines) else ""
        raise CommandError(f"ip in {namespace or 'this namespace'}: {output}{at}", result.returncode)


def inside(namespace: str, work: Callable[[], T]) -> T:
    """Return the result of `work`, run by a thread of its own in `namespace`; the caller's stays out."""
    try:
        return namespaces.inside(namespace, work)
    except namespaces.NoSuchNamespace:
        raise LabError(
            f"network namespace {namespace} does not exist: see `ip netns` and `plait lab list`"
        ) from None


def configure(namespace: str, sysctls: Mapping[str, int | str], *, checksums_off: Iterable[str] = ()) -> None:
    """Set sysctls (paths below /proc/sys/net) and switch off checksum offload of devices in `namespace`.

    The userspace datapath takes frames as they are: with offload on, the checksum is not yet in them, and TCP
    carries nothing while ping works. A sysctl that this kernel lacks is left out.
    """

    def work() -> None:
        for path, value in sysctls.items():
            file = Path("/proc/sys/net", path)
            if file.exists():
                file.write_text(str(value))
        for device in checksums_off:
            checksum_offload_off(device)

    inside(namespace, work)
