"""Add a host to the pool: its certificate, its record, and the commands that connect its switch."""

import shlex
import time
from collections.abc import Collection
from pathlib import Path

from msgspec.structs import replace

from plait.cluster import files
from plait.cluster.pki import certificates
from plait.controller.certificates import PoolCA
from plait.controller.driven_host import config_of
from plait.intent.cluster.host_states import read_pool
from plait.intent.cluster.hosts import add_host
from plait.intent.errors import IntentError
from plait.model.checks import Invalid
from plait.model.pool import AgentlessHost, Controller
from plait.store.api import Store

KEY, CERTIFICATE, AUTHORITY = "host.key", "host.crt", "ca.crt"
"""A host's files, in the order of `ovs-vsctl set-ssl`."""
ON_HOST = Path("/etc/openvswitch/plait")
_PROBE = "--inactivity-probe=10000"
"""Probes are all that an idle controller works for. These are half as many as by default, and still find a
controller whose machine has rebooted before its grace period ends."""


async def enrol(
    store: Store,
    authority: PoolCA,
    host: AgentlessHost,
    *,
    folder: Path,
    replaces: bool = False,
) -> list[Controller]:
    """Add `host` with a new certificate, and write its files into `folder`; return the live controllers.

    Raises IntentError, Invalid, StoreError; then store and files are as they were.
    """
    config_of(host)
    if folder.resolve() == authority.folder.resolve():
        raise Invalid(f"folder {folder} holds the CA's key, which no host may have", "choose another")
    controllers = list((await read_pool(store)).controllers.values())
    if not controllers:
        raise IntentError(
            "no controller is running, so the host could not connect to any", "start 'plait controller' first"
        )
    authority.refuse_other(controllers)
    identity = authority.issue(host.name, time.time())
    contents = {
        KEY: identity.key,
        CERTIFICATE: identity.certificate,
        AUTHORITY: authority.identity.certificate,
    }
    try:
        files.Files(folder).check_room()
        pinned = replace(host, certificate=certificates.fingerprint(identity.certificate))
        await add_host(store, pinned, replaces=replaces)
        for name, content in contents.items():
            files.write(folder / name, content, mode=0o600 if name == KEY else 0o644)
    except OSError as error:
        raise Invalid(f"{folder} can't be written: {error.strerror}", "choose another folder") from None
    return controllers


def commands(host: AgentlessHost, controllers: Collection[Controller], folder: Path = ON_HOST) -> list[str]:
    """Return the commands that connect a host's switch to the pool. Its files are in `folder` there."""
    ordered = sorted(controllers, key=lambda each: each.name)
    identity = [str(folder / name) for name in (KEY, CERTIFICATE, AUTHORITY)]
    database = ["set-ssl", *identity, "--", _PROBE, "set-manager", *(each.ovsdb_target for each in ordered)]
    # Without `secure` a switch floods while no controller answers.
    settings = f"datapath_type={host.datapath}", "fail_mode=secure", "other_config:disable-in-band=true"
    bridge = [
        *("--may-exist", "add-br", host.bridge, "--", "set", "bridge", host.bridge, *settings),
        *("--", _PROBE, "set-controller", host.bridge, *(each.openflow_target for each in ordered)),
    ]
    return [shlex.join(["ovs-vsctl", *words]) for words in (database, bridge)]
