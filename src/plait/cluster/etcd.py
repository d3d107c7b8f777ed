"""etcd on a manager. Debian's own unit runs it, with an environment file that Plait writes."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from plait.cluster import local_faults, options, services
from plait.cluster.files import Files, write
from plait.cluster.services import MachineError
from plait.model.mesh import endpoint_text
from plait.store.api import StoreError
from plait.store.etcd.admin import EtcdAdmin
from plait.store.etcd.client import Tls
from plait.store.etcd.driver import EtcdStore

ETCD_PORT = 2379
PEER_PORT = 2380
DATA = Path("/var/lib/etcd/plait")
"""A separate data folder, because Debian starts etcd at installation, and the first start permanently sets
the member's name and address.
"""
LEAST_FREE_BYTES = 512 << 20
_READY_WITHIN_S = 30.0
LOCAL = f"127.0.0.1:{ETCD_PORT}"
_ONLY_MANAGERS = "ETCD_PEER_CERT_ALLOWED_HOSTNAME=127.0.0.1\n"
"""Roles don't apply between etcd's members. Only the managers' certificates name this address."""
_UNIT = """\
# Written by 'plait cluster', which renews it. Put your own settings into another file of this folder.
[Unit]
# etcd listens at this host's address, which DHCP may bring late, and fails without it.
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0
# So etcd stops last at a shutdown, when the containers have released their ports.
Before=plait-agent.service plait-api.service plait-manager.service

[Service]
EnvironmentFile=-{settings}
# With Debian's Type=notify, the boot and upgrades of etcd would wait until most managers run.
Type=exec
Restart=always
RestartSec=2
OOMScoreAdjust=-500
"""


def url(address: str, port: int) -> str:
    return f"https://{endpoint(address, port)}"


def endpoint(address: str, port: int = ETCD_PORT) -> str:
    return endpoint_text(address, port)


def settings(
    files: Files,
    name: str,
    address: str,
    *,
    members: dict[str, str],
    is_first: bool,
    keeps_data: bool = False,
) -> str:
    """Return etcd's environment. `members`: the peer URLs of all members by name, this one included.

    `keeps_data`: it has run before, with the name and the folder that Debian gave it.
    """
    own, peer = url(address, ETCD_PORT), url(address, PEER_PORT)
    tls = {
        "CERT_FILE": files.server.certificate,
        "KEY_FILE": files.server.key,
        "TRUSTED_CA_FILE": files.etcd_authorities,
        "CLIENT_CERT_AUTH": "true",
    }
    lines = {
        **({} if keeps_data else {"NAME": name, "DATA_DIR": DATA}),
        "INITIAL_CLUSTER": ",".join(f"{member}={at}" for member, at in members.items()),
        "INITIAL_CLUSTER_STATE": "new" if is_first else "existing",
        "INITIAL_ADVERTISE_PEER_URLS": peer,
        "LISTEN_PEER_URLS": peer,
        "LISTEN_CLIENT_URLS": f"{own},https://127.0.0.1:{ETCD_PORT}",
        "ADVERTISE_CLIENT_URLS": own,
        "STRICT_RECONFIG_CHECK": "true",
        # Agents may compact only while etcd has no users.
        "AUTO_COMPACTION_RETENTION": "1h",
        **tls,
        **{f"PEER_{name}": value for name, value in tls.items()},
    }
    head = "# etcd on a manager of Plait's. Written by 'plait cluster'.\n"
    return head + "".join(f"ETCD_{name}={value}\n" for name, value in lines.items()) + _ONLY_MANAGERS


def admits_any_peer(files: Files) -> bool:
    """Whether etcd's settings are from an earlier version, and accept any host's certificate as a peer's."""
    return files.etcd_settings.exists() and _ONLY_MANAGERS not in files.etcd_settings.read_text()


def limit_peers(files: Files) -> None:
    """Have etcd admit only managers as its members, from its next start on."""
    if admits_any_peer(files):
        write(files.etcd_settings, (files.etcd_settings.read_text() + _ONLY_MANAGERS).encode())


def lack_of_room() -> str:
    """Return a message if the disk has too little free space for etcd, or else ""."""
    folder = next(each for each in (DATA, *DATA.parents) if os.path.exists(each))
    free = shutil.disk_usage(folder).free
    if free >= LEAST_FREE_BYTES:
        return ""
    return f"{folder} has {free >> 20} MB of free space, and etcd needs {LEAST_FREE_BYTES >> 20} MB"


def give_keys(files: Files) -> None:
    """Give etcd its keys and the CA certificates, which it reads when it starts."""
    write(files.etcd_authorities, files.authorities.read_bytes())
    for folder in (files.pki, files.etcd):
        folder.chmod(0o755)
    shutil.chown(files.server.key, "etcd")


def unit(files: Files) -> str:
    """Return the drop-in for Debian's unit."""
    return _UNIT.format(settings=files.etcd_settings)


def start(files: Files, text: str) -> None:
    """Have Debian's unit run etcd with these settings, from now on and at each boot."""
    give_keys(files)
    # Stop etcd first, so that even after an interruption a running etcd has read the settings on disk.
    services.disable(services.ETCD)
    services.override(services.ETCD, unit(files))
    write(files.etcd_settings, text.encode())
    services.enable(services.ETCD)


def update_unit(files: Files) -> None:
    """Replace the drop-in of an earlier version. A running etcd is not restarted."""
    if files.etcd_settings.exists() and services.is_overridden_otherwise(services.ETCD, unit(files)):
        services.override(services.ETCD, unit(files))
        services.start_if_failed(services.ETCD)


def change_address(files: Files, address: str) -> None:
    """Restart etcd at another address of this host, with its data."""
    former = f"https://{endpoint(local_faults.etcd_address(files.folder) or address).rpartition(':')[0]}:"
    text = files.etcd_settings.read_text()
    start(files, text.replace(former, url(address, ETCD_PORT).removesuffix(str(ETCD_PORT))))


def has_earlier_data(files: Files) -> bool:
    """Whether this host's etcd was taken over, and so has its data in another folder than `DATA`."""
    return files.etcd_settings.exists() and "ETCD_DATA_DIR=" not in files.etcd_settings.read_text()


def switch_off(files: Files) -> None:
    """Undo `start`, and leave etcd off. Its data stays."""
    services.disable(services.ETCD)
    services.override(services.ETCD, None)
    for file in (files.etcd_settings, files.etcd_authorities):
        file.unlink(missing_ok=True)


def stop() -> None:
    """Stop etcd, and remove its data."""
    services.disable(services.ETCD)
    services.override(services.ETCD, None)
    shutil.rmtree(DATA, ignore_errors=True)


def etcdctl(files: Files) -> list[str]:
    """Return the command by which `etcdctl` reaches this manager's etcd as its administrator."""
    own = files.administrator
    return ["etcdctl", f"--cacert={files.authorities}", f"--cert={own.certificate}", f"--key={own.key}"]


@asynccontextmanager
async def administration(files: Files, *endpoints: str) -> AsyncIterator[EtcdAdmin]:
    """Yield a client for etcd's administration, connected to all managers unless some are named."""
    admin = EtcdAdmin(endpoints or _servers(files), _tls(files))
    try:
        yield admin
    finally:
        await admin.close()


@asynccontextmanager
async def store(files: Files) -> AsyncIterator[EtcdStore]:
    """Yield the store with an administrator's rights, connected to all managers."""
    store = EtcdStore(_servers(files), tls=_tls(files))
    try:
        yield store
    finally:
        await store.close()


def _servers(files: Files) -> list[str]:
    """Return etcd's endpoints, or only the local one until this host is a member."""
    return [endpoint(manager) for manager in options.managers(files)] or [LOCAL]


def _tls(files: Files) -> Tls:
    return Tls(files.authorities, files.administrator.certificate, files.administrator.key)


async def voters(admin: EtcdAdmin) -> list[str]:
    """Return the client endpoints of all voting members, as `address:port`."""
    urls = [url for each in await admin.members() if not each.is_learner for url in each.client_urls]
    return sorted(url.removeprefix("https://") for url in urls)


async def announce(admin: EtcdAdmin, address: str) -> None:
    """Set the peer URL of the member that serves clients at `address` to that address too."""
    peer = url(address, PEER_PORT)
    for each in await admin.members():
        if url(address, ETCD_PORT) in each.client_urls and each.peer_urls != (peer,):
            await admin.move(each.id, peer)


async def until_ready(admin: EtcdAdmin, has_ended: Callable[[], bool] = lambda: False) -> None:
    """Wait for etcd. Raises MachineError if it does not answer in time, or `has_ended`."""
    deadline = asyncio.get_running_loop().time() + _READY_WITHIN_S
    while True:
        try:
            # A learner serves few other requests.
            await admin.version()
            return
        except StoreError as error:
            if asyncio.get_running_loop().time() > deadline or has_ended():
                raise MachineError(f"{error}; see 'journalctl -u etcd' for details") from None
        await asyncio.sleep(0.2)
