"""The published ports that this host holds, by the process of `net/host_uplink/relay.py`.

Rule 1: DNAT applies only to held ports, so a published port never takes a program's clients.
Rule 2: a port that a program was using is taken only after it has been free for `FREE_FOR_S`, also after a
reboot. Otherwise a published port 22 would lock the operator out when sshd restarts.
Rule 3: podman holds its containers' ports itself, and fails if it can't: before Plait's turn, or after it.
Rule 4: each address and IP version of a published port is held by itself, so one that is taken ends no other.
"""

import errno
import json
import socket
import sys
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from plait.agent.host_uplink.desired import HostPort
from plait.model.routing.host_uplink import Listener
from plait.net.disk.files import write_secret
from plait.net.host_uplink import relay
from plait.net.processes import programs, reexec
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import Helper, ask_at
from plait.net.transport import sockets

FREE_FOR_S = 60.0
PID_FILE, EXEMPT_FILE = "host-ports.pid", "host-ports.exempt"
_CONTESTED = "host-ports.contested"
_MOST_INHERITED = 32
_ANSWERS_WITHIN_S = 60.0

Refusal = tuple[str, str]
"""The problem, and its remedy."""


class HeldPorts:
    """The client of the process that holds published ports. Calls block, and raise OSError.

    `control`: the process's socket. `own_ports`: the remedies for UDP ports that Plait has itself.
    """

    def __init__(self, control: Path, state_dir: Path, own_ports: dict[int, str]) -> None:
        self.held: Sequence[HostPort] = ()
        self.refused: dict[str, Refusal] = {}
        """The published ports (ids) that lack a port of the host."""
        self._control = control
        self.state_dir = state_dir
        self._own_ports = own_ports
        self._child: programs.Child | None = None
        self.helper = Helper(
            "the relay of published ports",
            partial(ask_at, control, b"\n"),  # A malformed request changes nothing.
            partial(ProcessId.read, state_dir / PID_FILE),
        )
        self._free_since: dict[str, float | None] = dict.fromkeys(self._read_contested())

    def hold(self, wanted: Sequence[HostPort], now: float) -> None:
        """Hold these ports as far as they are free, and no others. `now` is in monotonic seconds."""
        reasons: dict[HostPort, Refusal] = {}
        asked: dict[Listener, HostPort] = {}
        contested: dict[str, float | None] = {}
        for port in (port for port in wanted if not port.is_bound):
            if port.listener in asked:
                reasons[port] = "a container uses it", "choose another"
            elif (waiting := self._reason_to_wait(port, now, contested)) is not None:
                reasons[port] = waiting
            else:
                asked[port.listener] = port
        held = [port for port in wanted if port.is_bound]
        for port, code in zip(
            asked.values(), self._send_to_relay([port.relayed for port in asked.values()]), strict=True
        ):
            if not code:
                held.append(port)
                continue
            reasons[port] = self._bind_reason(port.listener, code)
            if code == errno.EADDRINUSE:
                contested[_key(port)] = None
        if contested.keys() != self._free_since.keys():
            write_secret(
                self.state_dir / _CONTESTED, "".join(f"{key}\n" for key in sorted(contested)).encode()
            )
        refused: dict[str, Refusal] = {}
        for port, reason in reasons.items():
            served = [other.listener for other in held if other.publication == port.publication]
            refused.setdefault(port.publication, _refusal(port.listener, *reason, served=served))
        self.held, self.refused, self._free_since = held, refused, contested

    def release(self, now: float) -> None:
        """Hold no port, which ends the process, and remove its files."""
        self.hold((), now)
        for file in (self._control, *(self.state_dir / name for name in (PID_FILE, _CONTESTED, EXEMPT_FILE))):
            with suppress(OSError):
                file.unlink()

    def refusal(self, listeners: Iterable[Listener], engines: Collection[str] = ()) -> Refusal | None:
        """Return why one of these ports can't be published; None if no program but `engines` has one."""
        ours = {port.listener for port in self.held}
        for listener in listeners:
            code = 0 if listener in ours else _try_bind(listener)
            if code == errno.EADDRINUSE:
                # The relay may hold a port for an earlier agent, or free it at this moment.
                users = sockets.users(listener.protocol, listener.number, listener.address)
                if users and all(
                    name in engines or sockets.is_port_holder(pid) for pid, name in users.items()
                ):
                    continue
                code = _try_bind(listener)
            if code and (code != errno.EAFNOSUPPORT or listener.address != "::"):
                return _refusal(listener, *self._bind_reason(listener, code))
        return None

    def is_alive(self) -> bool:
        """Return whether the process runs, or need not."""
        if all(port.is_bound for port in self.held):
            return True
        process = ProcessId.read(self.state_dir / PID_FILE)
        return process is not None and process.alive

    def _reason_to_wait(
        self, port: HostPort, now: float, contested: dict[str, float | None]
    ) -> Refusal | None:
        """Return why a recently used port is not taken yet, and note it in `contested` (rule 2)."""
        key = _key(port)
        if key not in self._free_since:
            return None
        if code := _try_bind(port.listener):
            contested[key] = None
            return self._bind_reason(port.listener, code)
        since = self._free_since[key] or now
        if now - since >= FREE_FOR_S:
            return None
        contested[key] = since
        return "a program was using it", f"it is published once it has been free for {FREE_FOR_S:g} s"

    def _bind_reason(self, listener: Listener, code: int) -> Refusal:
        if code == errno.EADDRINUSE and listener.protocol == "udp" and listener.number in self._own_ports:
            return "Plait uses it", self._own_ports[listener.number]
        return sockets.refusal(listener.protocol, listener.number, code, listener.address)

    def _send_to_relay(self, ports: Sequence[relay.Port]) -> list[int]:
        """Send the process all ports, and start it if need be; return an error number for each."""
        if self._child is not None:
            self._child.poll()
        elif ports and not self.held:  # The process is a previous agent's.
            reexec.renew(self.state_dir / PID_FILE)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_ANSWERS_WITHIN_S)
            try:
                connection.connect(str(self._control))
            except (FileNotFoundError, ConnectionRefusedError):
                if not ports:
                    return []
                if self._start_relay(ports):
                    return [0] * len(ports)
                connection.connect(str(self._control))
            connection.sendall(json.dumps(ports).encode() + b"\n")
            with connection.makefile("rb") as answer:
                line = answer.readline()
        if not line:
            raise ConnectionResetError(errno.ECONNRESET, "the process that holds published ports has ended")
        errors: list[int] = json.loads(line)
        return errors

    def _start_relay(self, ports: Sequence[relay.Port]) -> bool:
        """Start the process. Return whether it has inherited all ports, so that nobody waits for it."""
        self._control.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._control.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as control, ExitStack() as stack:
            inherited: dict[int, relay.Port] = {}
            with suppress(OSError):
                for port in ports[:_MOST_INHERITED]:
                    inherited[stack.enter_context(sockets.bound(*port[:3])).fileno()] = port
            control.bind(str(self._control))
            self._control.chmod(0o600)
            control.listen()
            self._child = programs.launch(
                sys.executable,
                "-m",
                sockets.PORT_HOLDER,
                str(control.fileno()),
                json.dumps(inherited),
                descriptors=[control.fileno(), *inherited],
            )
        with suppress(OSError):  # Without the file, each round of the host uplink asks the process.
            ProcessId.of_child(self._child.pid).write(self.state_dir / PID_FILE)
        return len(inherited) == len(ports)

    def _read_contested(self) -> list[str]:
        try:
            return (self.state_dir / _CONTESTED).read_text(errors="replace").splitlines()
        except OSError:
            return []


def _key(port: HostPort) -> str:
    return f"{port.publication} {port.listener.address}"


def _try_bind(listener: Listener) -> int:
    """Return the error number of an attempt to bind a port; 0 if it is free."""
    try:
        sockets.bound(*listener).close()
    except OSError as error:
        return error.errno or -1
    return 0


def _refusal(listener: Listener, reason: str, remedy: str, *, served: Collection[Listener] = ()) -> Refusal:
    """`served`: the listeners of the same published port that are held."""
    if not served:
        return f"port {listener} of this host can't be published, because {reason}", remedy
    others = " and ".join(other.place for other in served)
    port = f"port {listener.number}/{listener.protocol} of this host"
    return f"{port} is published only {others}, and not {listener.place}, because {reason}", remedy
