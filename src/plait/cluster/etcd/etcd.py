"""etcd on a manager, with an environment file that Plait writes.

It has its own unit, user and folder, so that another etcd can run beside it. Debian's unit runs an etcd that
`init` took over, or whose data is in `/var/lib/etcd/plait`. Such a cluster also keeps etcd's usual ports.
"""

import asyncio
import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path

from plait.cluster import membership, services
from plait.cluster.files import Files, write
from plait.cluster.machine.addresses import Addresses
from plait.cluster.membership import ANY_ADDRESS, OWN_DATA, USUAL_PORT, EtcdSettings
from plait.cluster.services import MachineError
from plait.model.messages import socket_text
from plait.net.processes import programs
from plait.runtime.tasks import closed_after
from plait.store.api import StoreError
from plait.store.etcd.admin import EtcdAdmin, Member
from plait.store.etcd.client import Tls
from plait.store.etcd.driver import EtcdStore

_DEBIANS_DATA = Path("/var/lib/etcd/plait")
PACKAGED = Path("/usr/lib/plait/etcd")
_USER = "plait-etcd"
LEAST_FREE_BYTES = 512 << 20
_LISTS_WITHIN_S = 3.0
_READY_WITHIN_S = 30.0
ONLY_MANAGERS = "ETCD_PEER_CERT_ALLOWED_HOSTNAME=127.0.0.1\n"
"""Roles don't apply between etcd's members. Only the managers' certificates name this address."""
_DROP_IN = """\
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
_UNIT = """\
# Written by 'plait cluster', which renews it. Add your own settings with 'systemctl edit plait-etcd'.
[Unit]
Description=Plait store: this manager's etcd
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0
Before=plait-agent.service plait-api.service plait-manager.service

[Service]
# With Type=notify, the boot would wait until most managers run.
Type=exec
ExecStart={program}
# etcd keeps this many changes in memory, and by default ten times as many.
Environment=ETCD_SNAPSHOT_COUNT=10000 ETCD_LOG_LEVEL=warn
# The heap grows by a third between collections, instead of doubling.
Environment=GOGC=33
EnvironmentFile={settings}
User={user}
StateDirectory=plait-etcd
StateDirectoryMode=0700
Restart=always
RestartSec=2
OOMScoreAdjust=-500
LimitNOFILE=65536
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateDevices=yes
PrivateTmp=yes

[Install]
WantedBy=multi-user.target
"""


def port(files: Files) -> int:
    """Return the port at which the managers of this host's cluster serve clients."""
    return files.read().etcd_port


def endpoint(files: Files, address: str = "127.0.0.1") -> str:
    return socket_text(address, port(files))


def peer_url(files: Files, address: str) -> str:
    return url(address, port(files) + 1)


def peer_urls(files: Files, own: Addresses) -> list[str]:
    return [peer_url(files, address) for address in own.for_peers]


def endpoints(files: Files, own: Addresses) -> list[str]:
    return sorted(endpoint(files, address) for address in own.advertised)


def url(address: str, port: int) -> str:
    return f"https://{socket_text(address, port)}"


def service(files: Files) -> str:
    """Return the unit that runs this host's etcd, or would."""
    return services.DEBIANS_ETCD if membership.read(files.folder).has_debians_etcd else services.ETCD


def data(files: Files) -> Path:
    return OWN_DATA if service(files) == services.ETCD else _DEBIANS_DATA


def program() -> str:
    """Return the package's etcd, or without the package the system's."""
    return str(PACKAGED) if PACKAGED.exists() else shutil.which("etcd") or "etcd"


def installed_version() -> str:
    output = programs.run(program(), "--version").stdout
    return version[0] if (version := re.search(r"\d+\.\d+\.\d+", output)) else ""


def settings(
    files: Files,
    name: str,
    own: Addresses,
    *,
    members: Mapping[str, Sequence[str]],
    is_first: bool,
    keeps_data: bool = False,
) -> str:
    """Return etcd's environment. `members`: the peer URLs of all members by name, this one included.

    `keeps_data`: it has run before, with the name and the folder that Debian gave it.
    """
    number = USUAL_PORT if keeps_data else port(files)
    tls = {
        "CERT_FILE": files.server.certificate,
        "KEY_FILE": files.server.key,
        "TRUSTED_CA_FILE": files.etcd_authorities,
        "CLIENT_CERT_AUTH": "true",
    }
    lines = {
        **({} if keeps_data else {"NAME": name, "DATA_DIR": OWN_DATA}),
        "INITIAL_CLUSTER": ",".join(f"{member}={at}" for member, urls in members.items() for at in urls),
        "INITIAL_CLUSTER_STATE": "new" if is_first else "existing",
        **_url_settings(own, number),
        "STRICT_RECONFIG_CHECK": "true",
        # Agents may compact only while etcd has no users.
        "AUTO_COMPACTION_RETENTION": "1h",
        **tls,
        **{f"PEER_{name}": value for name, value in tls.items()},
    }
    head = "# etcd on a manager of Plait's. Written by 'plait cluster'.\n"
    return head + "".join(f"ETCD_{name}={value}\n" for name, value in lines.items()) + ONLY_MANAGERS


def _url_settings(own: Addresses, port: int) -> dict[str, str]:
    anywhere = [ANY_ADDRESS]
    places = {
        "INITIAL_ADVERTISE_PEER_URLS": (own.for_peers, port + 1),
        "LISTEN_PEER_URLS": (own.bound or anywhere, port + 1),
        "LISTEN_CLIENT_URLS": ((*own.bound, "127.0.0.1") if own.bound else anywhere, port),
        "ADVERTISE_CLIENT_URLS": (own.advertised, port),
    }
    return {name: ",".join(url(address, number) for address in at) for name, (at, number) in places.items()}


def changed(text: str, lines: Mapping[str, str]) -> str:
    """Return etcd's environment with other values of some settings."""
    for name, value in lines.items():
        text = re.sub(f"(?m)(?<=^ETCD_{name}=).*", value, text)
    return text


def lack_of_room() -> str:
    """Return a message if the disk has too little free space for etcd, or else ""."""
    folder = next(folder for folder in (OWN_DATA, *OWN_DATA.parents) if os.path.exists(folder))
    free = shutil.disk_usage(folder).free
    if free >= LEAST_FREE_BYTES:
        return ""
    return f"{folder} has {free >> 20} MB of free space, and etcd needs {LEAST_FREE_BYTES >> 20} MB"


def give_keys(files: Files) -> None:
    """Give etcd the CA certificates, which it reads when it starts."""
    write(files.etcd_authorities, files.authorities.read_bytes())
    for folder in (files.pki, files.etcd):
        folder.chmod(0o755)


def start(files: Files, text: str) -> None:
    """Run etcd with these settings, from now on and at each boot."""
    give_keys(files)
    # Stop etcd first, so that even after an interruption a running etcd has read the settings on disk.
    is_own = EtcdSettings.parse(text).has_own_unit
    if is_own:
        _remove_unit(files)
        services.add_user(_USER)
        services.define(services.ETCD, own_unit(files))
    else:
        services.disable(services.DEBIANS_ETCD)
        services.override(services.DEBIANS_ETCD, drop_in(files))
    shutil.chown(files.server.key, _USER if is_own else "etcd")
    write(files.etcd_settings, text.encode())
    services.enable(service(files))


def own_unit(files: Files) -> str:
    return _UNIT.format(program=program(), settings=files.etcd_settings, user=_USER)


def drop_in(files: Files) -> str:
    """Return the additions to Debian's unit."""
    return _DROP_IN.format(settings=files.etcd_settings)


def _remove_unit(files: Files) -> None:
    services.disable(unit := service(files))
    (services.define if unit == services.ETCD else services.override)(unit, None)


def change_address(files: Files, own: Addresses) -> None:
    """Restart etcd at other addresses of this host, with its data."""
    start(files, changed(files.etcd_settings.read_text(), _url_settings(own, port(files))))


def switch_off(files: Files) -> None:
    """Undo `start`, and leave etcd off. Its data stays."""
    _remove_unit(files)
    for file in (files.etcd_settings, files.etcd_authorities):
        file.unlink(missing_ok=True)


def stop(files: Files) -> None:
    """Stop etcd, and remove its data."""
    _remove_unit(files)
    shutil.rmtree(data(files), ignore_errors=True)
    with suppress(OSError):  # It has data that was set aside.
        OWN_DATA.parent.rmdir()


def set_aside(files: Files) -> None:
    """Stop etcd, and rename the folder of its data to `NAME.before-DATE-…`."""
    _remove_unit(files)
    for folder in filter(Path.exists, {data(files), OWN_DATA}):
        folder.replace(tempfile.mkdtemp(dir=folder.parent, prefix=time.strftime(f"{folder.name}.before-%F-")))


def etcdctl(files: Files, arguments: Sequence[str]) -> list[str]:
    """Return the command by which `etcdctl` reaches this manager's etcd as its administrator."""
    administrator = files.administrator
    is_aimed = "ETCDCTL_ENDPOINTS" in os.environ or any(
        argument.startswith("--endpoints") for argument in arguments
    )
    return [
        *(
            "etcdctl",
            f"--cacert={files.authorities}",
            f"--cert={administrator.certificate}",
            f"--key={administrator.key}",
        ),
        *(() if is_aimed else (f"--endpoints={endpoint(files)}",)),
        *arguments,
    ]


def administration(files: Files, *endpoints: str) -> AbstractAsyncContextManager[EtcdAdmin]:
    """Lend a client for etcd's administration, connected to all managers unless some are named."""
    return closed_after(EtcdAdmin(endpoints or _servers(files), _tls(files)))


def store(files: Files, *endpoints: str) -> AbstractAsyncContextManager[EtcdStore]:
    """Lend the store with an administrator's rights, connected to all managers unless some are named."""
    return closed_after(EtcdStore(endpoints or _servers(files), tls=_tls(files)))


def _servers(files: Files) -> list[str]:
    """Return etcd's endpoints, or only the local one until this host is a member."""
    return [endpoint(files, manager) for manager in files.read().managers] or [endpoint(files)]


def _tls(files: Files) -> Tls:
    return Tls(files.authorities, files.administrator.certificate, files.administrator.key)


async def members_at(files: Files, address: str) -> list[Member]:
    """Return the members that one etcd knows, which needs no quorum; none if it does not answer."""
    with suppress(StoreError, TimeoutError):
        async with administration(files, endpoint(files, address)) as admin, asyncio.timeout(_LISTS_WITHIN_S):
            return await admin.members()
    return []


def is_one_cluster(members: Sequence[Member], others: Sequence[Member]) -> bool:
    """A member's id is a hash of its cluster's token, which each recovery changes."""
    return not {member.id for member in members}.isdisjoint(member.id for member in others)


async def voters(admin: EtcdAdmin) -> list[str]:
    """Return the client endpoints of all voting members, as `address:port`."""
    return sorted(at for voter in await by_voter(admin) for at in voter)


async def by_voter(admin: EtcdAdmin) -> list[list[str]]:
    """Return the client endpoints of each voting member."""
    return sorted(
        clients_of(member) for member in await admin.members() if member.client_urls and not member.is_learner
    )


async def running_versions(files: Files) -> list[str]:
    """Return the version that each voting member runs. Raises StoreError if one does not answer."""
    async with administration(files) as admin:
        members = await by_voter(admin)
    versions = []
    for member in members:
        async with administration(files, *member) as admin:
            versions.append(await admin.version())
    return versions


def clients_of(member: Member) -> list[str]:
    return sorted(client_url.removeprefix("https://") for client_url in member.client_urls)


async def announce(files: Files, admin: EtcdAdmin, own: Addresses) -> None:
    """Set the peer URLs of the member that serves clients at these addresses."""
    peers = peer_urls(files, own)
    for member in await admin.members():
        if clients_of(member) == endpoints(files, own) and set(member.peer_urls) != set(peers):
            await admin.move(member.id, *peers)


async def until_ready(files: Files, admin: EtcdAdmin, has_ended: Callable[[], bool] = lambda: False) -> None:
    """Wait for etcd. Raises MachineError if it does not answer in time, or `has_ended`."""
    deadline = asyncio.get_running_loop().time() + _READY_WITHIN_S
    while True:
        try:
            # A learner serves few other requests.
            await admin.version()
            return
        except StoreError as error:
            if asyncio.get_running_loop().time() > deadline or has_ended():
                raise MachineError(f"{error}; see 'journalctl -u {service(files)}' for details") from None
        await asyncio.sleep(0.2)
