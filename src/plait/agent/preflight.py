"""Checks of the agent's prerequisites. They change nothing, so they may run beside a running agent."""

import asyncio
import os
import socket
from collections.abc import Awaitable
from pathlib import Path
from typing import TypedDict
from urllib.parse import unquote

from plait.agent.options.config import Config
from plait.agent.switch.underlay import underlay_address
from plait.model.messages import Message
from plait.net.ovs.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.transport.stream import Unreachable
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import StoreError, split_notices
from plait.store.open import open_store, split_url, without_password
from plait.wire.ovsdb.operations import OvsdbError

TIMEOUT_S = 15.0


class Finding(TypedDict):
    """The result of one check: what was found, or the problem and its remedy."""

    check: str
    ok: bool
    detail: str


class _Problem(Exception):
    """A check failed."""


async def findings(config: Config) -> list[Finding]:
    """Run all checks at once."""
    checks: dict[str, Awaitable[str]] = {
        "store": _check_store(config.store),
        "switch": _check_switch(config),
        "underlay": asyncio.to_thread(_check_underlay, config),
        "state_dir": asyncio.to_thread(_check_writable, config.state_dir),
        "socket": asyncio.to_thread(_check_writable, Path(config.socket).parent),
    }
    options = Finding(check="options", ok=True, detail=f"valid, for host {config.host}")
    return [options, *await asyncio.gather(*(_run_check(name, check) for name, check in checks.items()))]


async def _run_check(name: str, check: Awaitable[str]) -> Finding:
    try:
        return Finding(check=name, ok=True, detail=await asyncio.wait_for(check, TIMEOUT_S))
    except TimeoutError:
        return Finding(
            check=name, ok=False, detail=f"no answer within {TIMEOUT_S:g} s: check that it is running"
        )
    except (_Problem, StoreError, Unreachable, ConnectionLost, OvsdbError, OSError) as error:
        return Finding(check=name, ok=False, detail=str(error))


async def _check_store(url: str) -> str:
    async with closed_after(open_store(url)) as store:
        if url.startswith("sqlite:") and not _has_file(url):
            return f"{url} will be created"
        await store.get([keys.STORE_IDENTITY])
        problems, _ = split_notices(await store.problems())
        if problems:
            raise _Problem("; ".join(problems))
    return f"{without_password(url).partition('?')[0]} answers"


async def _check_switch(config: Config) -> str:
    async with closed_after(await OvsdbConnection.connect(config.ovsdb, config.tls)) as database:
        (bridges,) = await database.call(
            "transact", "Open_vSwitch", {"op": "select", "table": "Bridge", "where": [], "columns": ["name"]}
        )
    missing = {mapping.bridge for mapping in config.bridge_mappings} - {
        row["name"] for row in bridges.get("rows", ())
    }
    if missing:
        raise _Problem(
            f"a mapped bridge is missing, {', '.join(sorted(missing))}: create it with 'ovs-vsctl add-br'"
        )
    return f"its database answers at {config.ovsdb}"


def _check_underlay(config: Config) -> str:
    address = underlay_address(config.underlay_address, config.store)
    if not config.ovsdb.startswith("unix:"):
        return f"{address}, not checked because the switch may be on another machine"
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        raise _Problem(f"no interface has {address}: correct underlay_address") from None
    return f"this host has {address}"


def _has_file(url: str) -> bool:
    path = Path(unquote(split_url(url).path))
    _check_writable(path.parent)
    if path.exists() and not os.access(path, os.W_OK):
        raise _Problem(f"{path} can't be written: run the agent as its owner")
    return path.exists()


def _check_writable(folder: Path) -> str:
    if problem := unwritable(folder):
        raise _Problem(problem)
    return f"{folder} {'can be written' if folder.exists() else 'will be made'}"


def unwritable(folder: Path) -> str:
    """Return why a folder can't be written or created, and the remedy; "" if it can."""
    nearest = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    if not nearest.is_dir() or not os.access(nearest, os.W_OK | os.X_OK):
        return Message(
            f"{nearest} is not a folder that this user can write to", "choose another, or run as root"
        )
    return ""
