"""A real libvirtd on a host of a lab, with emulated QEMU, and a shell in its guests.

`scripts/libvirt` provides the programs and the guest. Each daemon has its own mounts, host name and
processes, so its guests end with it. Its /etc and /var are in the host's folder, and survive a reboot.
"""

import os
import re
import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import md5
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from random import Random
from socketserver import TCPServer
from threading import Thread

from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.host import LabHost, plait_command
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import queued_s_by_thread, wait_until

ROOT = Path(os.environ.get("PLAIT_LIBVIRT", "/nonexistent"))
KERNEL, INITRD = ROOT / "kernel", ROOT / "initrd"
COMMAND_LINE = "console=ttyS0 quiet no_timer_check mitigations=off cryptomgr.notests tsc_early_khz=2500000"
"""On a busy machine, the kernel would measure a frequency that is many times too low."""
BOOT_S = 240
DEBIAN_INITRD = ROOT / "debian-initrd"

_START = """set -e
hostname "$1"
mount -t overlay overlay -o "lowerdir=$2/usr:/usr" /usr
cd "$3"
mount --bind etc /etc
for folder in lib log cache; do mount --bind "var/$folder" "/var/$folder"; done
mount -t tmpfs tmpfs /run
# The lab may be below /run, and Nova has its instances there.
mount --no-canonicalize --bind --mkdir ../.. "${3%/*/*}"
# QEMU must not load the modules of this system's QEMU.
mount --bind "$2/usr/lib/x86_64-linux-gnu/qemu" /usr/lib/x86_64-linux-gnu/qemu
virtlogd --daemon
libvirtd --listen &
wait
"""
_QEMU_CONF = """user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
cgroup_controllers = []
namespaces = []
"""
_LINUX = f"<kernel>{KERNEL}</kernel><initrd>{INITRD}</initrd><cmdline>{COMMAND_LINE}</cmdline>"
_DOMAIN = """<domain type='qemu'>
  <name>{name}</name>
  <memory unit='MiB'>160</memory>
  <os><type arch='x86_64'>hvm</type>{boot}</os>
  <features><acpi/></features>
  <devices>{interface}<controller type='usb' model='none'/><memballoon model='none'/></devices>
</domain>"""


class Libvirt:
    """The daemon of one host. It listens only at the host's address in the lab."""

    def __init__(self, host: LabHost) -> None:
        self.host = host
        self.directory = host.directory / "libvirt"
        self.uri = f"qemu+tcp://{host.address}/system"
        self._log = host.directory / "libvirtd.log"
        for folder in (
            "etc/libvirt",
            "etc/mdevctl.d/scripts.d/callouts",
            "etc/mdevctl.d/scripts.d/notifiers",
            "etc/ssl/certs",
            "var/lib",
            "var/log/libvirt",
            "var/cache",
        ):
            (self.directory / folder).mkdir(parents=True)
        files = {
            # virt-install reads them when it starts.
            "ssl/certs/ca-certificates.crt": Path("/etc/ssl/certs/ca-certificates.crt").read_text(),
            "passwd": "root:x:0:0::/var/lib:/bin/sh\nlibvirt-qemu:x:64055:64055::/:/bin/false\n",
            "group": "root:x:0:\nlibvirt-qemu:x:64055:\n",
            "hosts": f"127.0.0.1 localhost\n{host.address} {host.name}\n",
            "libvirt/qemu.conf": f'{_QEMU_CONF}migration_host = "{host.address}"\n'
            f'shared_filesystems = ["{host.directory.parent}"]\n',
            "libvirt/libvirtd.conf": f'listen_tls = 0\nlisten_tcp = 1\nlisten_addr = "{host.address}"\n'
            f'auth_tcp = "none"\nhost_uuid = "{uuid.uuid4()}"\n',
        }
        for name, text in files.items():
            (self.directory / "etc" / name).write_text(text)

    def start(self) -> None:
        """Start the daemon, which starts the guests that have `autostart`."""
        host = self.host
        alone = ("unshare", "--uts", "--pid", "--mount-proc", "--kill-child")
        self._process = spawn(
            [*alone, "sh", "-c", _START, "sh", host.name, str(ROOT), str(self.directory)],
            name=f"{host.name}/libvirtd",
            journal=host.journal.path,
            log=self._log,
            namespace=host.namespace,
            env=host.switch.env,
        )

        def listens() -> bool:
            if not self._process.alive:
                raise LabError(f"libvirtd has ended: {self._log.read_text()}")
            return accepts(host.namespace, host.address, 16509)

        wait_until(listens, "libvirtd listens", timeout_s=60)

    def virsh(self, *words: str) -> str:
        """Return the output of `virsh`. Raises CommandError."""
        return run([*self._inside, "virsh", *words], timeout_s=BOOT_S)

    def define(self, name: str, interface: str = "", *, boot: str = _LINUX) -> None:
        """Define a guest with these elements of XML."""
        file = self.directory / "domain.xml"
        file.write_text(_DOMAIN.format(name=name, interface=interface, boot=boot))
        self.virsh("define", str(file))

    def follow(self, commands: str, *, initrd: Path = INITRD, memory_mib: int = 160) -> str:
        """Run a guide's commands, with a guest without a disk, and NICs for the userspace datapath."""
        guest = (
            f"--memory {memory_mib} --boot 'kernel={KERNEL},initrd={initrd},cmdline={COMMAND_LINE}' "
            "--virt-type qemu --machine pc --cpu qemu64 --vcpus 1 --disk none --controller usb,model=none "
            f"--import --graphics none --memballoon none --rng none --channel none "
            f"--serial file,path=/var/log/{uuid.uuid4()}"
        )
        commands = re.sub(r"--memory \d+ --import --disk \S+", guest, commands)
        commands = re.sub(r"network=plait,\S+", r"\g<0>,model=e1000", commands)
        inside = " ".join(self._inside)
        commands = re.sub(r"(?m)^(?=vir)", f"{inside} ", commands)
        commands = re.sub(r"(?m)^plait", plait_command(), commands)
        shell = "ip", "netns", "exec", self.host.namespace, "sh", "-ec", f"cd {self.directory}\n{commands}"
        return run(shell, env=self.host.env, timeout_s=BOOT_S)

    @property
    def _inside(self) -> tuple[str, ...]:
        enter = "nsenter", f"--target={self._process.id.pid}", "--mount", "--net"
        settings = f"LIBVIRT_DEFAULT_URI={self.uri}", "HOME=/var/lib", "PATH=/usr/bin"
        return *enter, "env", f"--chdir={self.directory}", *settings


def blocks(guide: str, kind: str) -> list[str]:
    """Return the code blocks of a how-to whose first line names this kind."""
    text = (Path(__file__).parents[3] / "docs/how-to" / guide).read_text()
    return re.findall(rf"^```{kind}\n(.*?)^```", text, re.M | re.S)


def accepts(namespace: str, address: str, port: int) -> bool:
    """Return whether a TCP connection opens from a namespace."""
    with netns.inside(namespace, socket.socket) as client:
        client.settimeout(2)
        return client.connect_ex((address, port)) == 0


def _starved_minutes() -> int:
    """Return the longest time that a guest has waited for a processor. libvirt detaches QEMU from the lab."""
    queued_s = [0.0]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process may end at any time.
            if f"-kernel\0{KERNEL}\0".encode() in (process / "cmdline").read_bytes():
                queued_s += queued_s_by_thread(int(process.name)).values()
    return int(max(queued_s) / 60)


class Shell:
    """One TCP connection from a namespace to a guest's shell, once the guest has booted."""

    def __init__(self, namespace: str, address: str, port: int = 22) -> None:
        wait_until(
            lambda: accepts(namespace, address, port),
            "the guest answers",
            timeout_s=BOOT_S,
            every_s=1,
            state=_starved_minutes,
        )
        self._socket = netns.inside(namespace, lambda: socket.create_connection((address, port), 120))

    def __enter__(self) -> "Shell":
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def run(self, command: str) -> str:
        """Return a command's output."""
        self._socket.sendall(f"({command}) </dev/null 2>&1; printf '\\0'\n".encode())
        output = b""
        while not output.endswith(b"\0"):
            more = self._socket.recv(65536)
            assert more, "the guest has closed the connection"
            output += more
        return output[:-1].decode().strip()

    def downloads(self, namespace: str, address: str) -> bool:
        """Return whether the guest receives 10 MB unchanged from a server at an address of a namespace."""
        data = Random(0).randbytes(10_000_000)
        with _serving(namespace, address, data) as url:
            return self.run(f"wget -qO- {url} | md5sum").split()[0] == md5(data).hexdigest()


@contextmanager
def _serving(namespace: str, address: str, data: bytes) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        timeout = 120

        def do_GET(self) -> None:
            with suppress(OSError):
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + data)

    with netns.inside(namespace, lambda: TCPServer((address, 0), Handler)) as server:
        Thread(target=server.handle_request, daemon=True).start()
        yield f"http://{address}:{server.server_address[1]}/"
