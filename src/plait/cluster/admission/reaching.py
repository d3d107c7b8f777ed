"""The address at which this host reaches each manager: the best one that answers, private before public.

The store's URL has one address for each manager, so no request waits for an address of another site. Each
renewal chooses again, and an agent whose store fails starts one.
"""

import asyncio
import ssl
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from plait.cluster import options
from plait.cluster.files import Files
from plait.model.messages import socket_text
from plait.model.security.domains import is_public
from plait.model.underlay.mesh import endpoint
from plait.net.ip import own_addresses
from plait.net.ip.netlink import all_addresses, device_with_address
from plait.runtime.input_file import load_key_pair

ANSWERS_WITHIN_S = 5.0
GRACE_S = 1.5
"""How long a better address may take longer than a worse one. It includes one lost SYN (RFC 6298)."""


def candidates(addresses: Sequence[str]) -> list[str]:
    """Return those of a manager's addresses that may work from here, the best first."""
    if len(addresses) == 1:
        return list(addresses)
    remote = own_addresses.worth_trying(addresses, all_addresses())
    return [*filter(device_with_address, addresses), *sorted(remote, key=is_public)]


async def best(addresses: Sequence[str], answers: Callable[[str], Coroutine[Any, Any, bool]]) -> str | None:
    """Try a manager's addresses at once, and return the best that `answers`."""
    async with asyncio.TaskGroup() as group:
        tries = {address: group.create_task(answers(address)) for address in candidates(addresses)}
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWERS_WITHIN_S) as limit:
                for attempt in asyncio.as_completed(tries.values()):
                    if await attempt:
                        break
                limit.reschedule(asyncio.get_running_loop().time() + GRACE_S)
                for task in tries.values():
                    if await asyncio.shield(task):
                        break
        answered = next((address for address, task in tries.items() if task.done() and task.result()), None)
        for task in tries.values():
            task.cancel()
    return answered


async def choose(files: Files, managers: Sequence[Sequence[str]], *, trusted: str = "") -> list[str]:
    """Return one of the etcd endpoints of each manager. One that is down keeps its present endpoint."""

    async def one_of(endpoints: Sequence[str]) -> str:
        if len(endpoints) == 1:
            return endpoints[0]
        addresses, port = [endpoint(server)[0] for server in endpoints], endpoint(endpoints[0])[1]
        present = (address for address in files.read().managers if address in addresses)
        guess = next(present, None) or (candidates(addresses) or addresses)[-1]
        return socket_text(await answering(files, endpoints, trusted=trusted) or guess, port)

    return sorted(await asyncio.gather(*map(one_of, managers)))


async def answering(files: Files, endpoints: Sequence[str], *, trusted: str = "") -> str | None:
    """Return the best address at which the etcd with these endpoints shows its certificate.

    `trusted`: other CAs than this host's. In TLS 1.3, that works even if etcd refuses this host.
    """
    addresses, port = [endpoint(server)[0] for server in endpoints], endpoint(endpoints[0])[1]
    context = ssl.create_default_context(cadata=trusted or files.authorities.read_text())
    with suppress(OSError, ValueError):
        load_key_pair(context, files.host.certificate, files.host.key)

    async def answers(address: str) -> bool:
        with suppress(OSError):
            _, writer = await asyncio.open_connection(address, port, ssl=context)
            shown = writer.get_extra_info("peercert")["subjectAltName"]
            writer.transport.abort()
            # Managers at two sites may have the same private address.
            return set(addresses) <= {str(ip_address(name)) for kind, name in shown if kind == "IP Address"}
        return False

    return await best(addresses, answers)


async def follow(files: Files, managers: Sequence[Sequence[str]], *, trusted: str = "") -> bool:
    """Point this member at the managers with these etcd endpoints; return whether its options changed."""
    url = options.store_url(files, await choose(files, managers, trusted=trusted))
    options.note_managers(files, managers)
    return options.change(files, {"store": url})
