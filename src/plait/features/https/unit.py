"""Caddy as a service of systemd, in the proxy's network namespace. Calls raise MachineError, OSError.

It runs as a user of its own without capabilities. Only that user and root can open its admin socket.
"""

import hashlib
import shutil
from contextlib import nullcontext
from pathlib import Path

import msgspec

from plait.cluster import services
from plait.cluster.files import write
from plait.cluster.steps import Say
from plait.features.https.proxy import caddy_config
from plait.features.https.settings import ProxySettings
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.devices import namespaces

UNIT = "plait-proxy.service"
CONFIGURATION = Path("/etc/plait-proxy")
RUN_DIR = Path("/run/plait-proxy")
CERTIFICATES = Path("/var/lib/plait-proxy")
_PACKAGES = {"caddy": "caddy", "ca-certificates": "update-ca-certificates"}

_TEXT = """\
# Written by 'plait proxy setup'. The agent loads Caddy's configuration.
# The digest of the program, so that a set-up restarts an upgraded Caddy: {digest}
[Unit]
Description=Plait proxy: Caddy, which serves host names by HTTPS
After=plait-agent.service
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={caddy} run --resume --config {configuration}/caddy.json
Restart=always
RestartSec=1
OOMScoreAdjust=-500
TimeoutStopSec=15
LimitNOFILE=1048576
NetworkNamespacePath={namespace}
DynamicUser=yes
StateDirectory=plait-proxy
StateDirectoryMode=0700
# Caddy resumes its last configuration from here, so it can restart without the agent.
RuntimeDirectory=plait-proxy
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
Environment=HOME=%S/plait-proxy XDG_DATA_HOME=%S/plait-proxy XDG_CONFIG_HOME=%t/plait-proxy
# A mount on the host's own resolv.conf would end as soon as a DHCP client replaces that file.
TemporaryFileSystem=/etc:ro
BindReadOnlyPaths=/etc/ssl {configuration} {configuration}/resolv.conf:/etc/resolv.conf
CapabilityBoundingSet=
PrivateDevices=yes
ProtectHome=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6

[Install]
WantedBy=multi-user.target
"""
_BY_HAND = 'mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@"'


def has_systemd() -> bool:
    return Path("/run/systemd/system").exists()


def install_caddy(say: Say) -> None:
    """Install Debian's Caddy if the machine has none. Its own service would take port 80, and stays off."""
    if missing := services.missing(_PACKAGES):
        say(f"install {', '.join(missing)}")
        with services.kept_off("caddy.service") if "caddy" in missing else nullcontext():
            services.install(_PACKAGES)


def ca_file(folder: Path, certificate: bytes) -> Path:
    """Return the file for a CA's certificate. Another one has another name, so that Caddy is reloaded."""
    return folder / f"ca-{hashlib.sha256(certificate).hexdigest()[:8]}.pem"


def write_files(folder: Path, settings: ProxySettings, certificate: bytes | None) -> None:
    """Write the files that Caddy starts with. None of them is secret."""
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o755 if folder == CONFIGURATION else 0o700)
    files = {
        folder / "caddy.json": msgspec.json.encode(caddy_config.idle(settings)),
        folder / "resolv.conf": f"nameserver {LINK_LOCAL_V4}\n".encode(),
    }
    if certificate is not None:
        files[ca_file(folder, certificate)] = certificate
    for file, content in files.items():
        write(file, content, mode=0o644)


def start(namespace: str) -> None:
    """Start Caddy now and at each boot. One that runs is restarted only if it or its unit changes."""
    caddy = shutil.which("caddy") or "/usr/bin/caddy"
    digest = hashlib.sha256(Path(caddy).read_bytes()).hexdigest()[:16]
    text = _TEXT.format(
        caddy=caddy, digest=digest, configuration=CONFIGURATION, namespace=namespaces.NAMED / namespace
    )
    is_changed = services.define(UNIT, text)
    if is_changed or not services.is_active(UNIT):
        # Another Caddy may not understand the configuration that the last one saved.
        (RUN_DIR / "caddy/autosave.json").unlink(missing_ok=True)
        services.enable_anew(UNIT)
    else:
        services.enable(UNIT)


def command(folder: Path, namespace: str) -> list[str]:
    """Return the command that runs Caddy without systemd, with all its files in one folder."""
    return [
        *("ip", "netns", "exec", namespace, "sh", "-c", _BY_HAND, str(folder)),
        *("env", f"XDG_DATA_HOME={folder}", f"XDG_CONFIG_HOME={folder}"),
        *("caddy", "run", "--resume", "--config", str(folder / "caddy.json")),
    ]


def remove() -> None:
    """Stop Caddy, and remove its unit and its files, except the certificates."""
    if has_systemd():
        services.disable(UNIT)
        services.define(UNIT, None)
        _delete(CONFIGURATION)
        _delete(RUN_DIR)


def delete_certificates() -> None:
    _delete(CERTIFICATES)


def _delete(folder: Path) -> None:
    """systemd keeps the folders of a dynamic user below `private`, behind a link."""
    if folder.is_symlink():
        folder.unlink()
    for each in (folder, folder.parent / "private" / folder.name):
        if each.is_dir():
            shutil.rmtree(each)
