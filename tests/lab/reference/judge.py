"""What a running shop does, in terms that depend on no network driver and no host."""

import socket
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.lab.reference.shop import PAYMENT_NAME, Shop, container_of
from tests.support.peers import neighbours, reference

from plait.lab.outside import FAR_V4
from plait.net.devices.namespaces import inside

Observed = dict[str, object]

_PORTS = {"web": 80, "api": 8000, "db": 5432, "cache": 6379}
_CONNECT_TIMEOUT_S = 3


def observe(shop: Shop) -> Observed:
    """Buy something, and try every name and every server from every container."""
    return _purchase(shop) | _requests(shop)


def observe_the_bridge(shop: Shop) -> Observed:
    """As `observe`, but repeat the requests until the bridge loses none. Raises PeerFailed."""
    networks = {service: shop.inspect(service)["NetworkSettings"]["Networks"] for service in shop.hosts}
    return _purchase(shop) | reference("Docker's bridge", partial(_requests, shop), partial(losses, networks))


def losses(networks: Mapping[str, Collection[str]], observed: Observed) -> Iterator[str]:
    """Yield the failed requests between services that share a network."""
    for client, server, network in neighbours(networks):
        if not observed[lookup := f"{client} resolves {server}"]:
            yield lookup
        if server in _PORTS and not observed[connection := f"{client} reaches {server} in {network}"]:
            yield connection


def _purchase(shop: Shop) -> Observed:
    order = shop.buy("tea")
    worker_s_host = shop.engine("worker").host
    observed: Observed = {
        "front page": shop.request("/"),
        "order": (order["item"], order["state"], order["client"]),
        "the payment comes from the worker's host": shop.servers.payers[-1:] == [worker_s_host.address],
    }
    for service in shop.hosts:
        shown = shop.inspect(service)
        observed[f"health of {service}"] = shown["State"].get("Health", {}).get("Status")
        observed[f"restarts of {service}"] = shown["RestartCount"]
    return observed


def _requests(shop: Shop) -> Observed:
    owners = {FAR_V4: ("the provider", "the internet")}
    for service in shop.hosts:
        for network, endpoint in shop.inspect(service)["NetworkSettings"]["Networks"].items():
            owners[endpoint["IPAddress"]] = service, network
    return _lookups(shop, owners) | _connections(shop, owners)


def _lookups(shop: Shop, owners: dict[str, tuple[str, str]]) -> Observed:
    names = [*shop.hosts, *map(container_of, shop.hosts), PAYMENT_NAME]
    script = 'for name; do echo "$name" $(getent ahostsv4 "$name") & done; wait'
    observed: Observed = {}
    with ThreadPoolExecutor(len(shop.hosts)) as pool:
        outputs = pool.map(lambda client: shop.run(client, "sh", "-c", script, "sh", *names), shop.hosts)
    for client, output in zip(shop.hosts, outputs, strict=True):
        for name, *answer in map(str.split, output.splitlines()):
            observed[f"{client} resolves {name}"] = owners[answer[0]][0] if answer else None
    return observed


def _connections(shop: Shop, owners: dict[str, tuple[str, str]]) -> Observed:
    ports = _PORTS | {"the provider": 80}
    attempts = {}
    for client in shop.hosts:
        namespace = shop.engine(client).namespaces()[container_of(client)]
        for address, (server, network) in owners.items():
            if server in ports:
                attempts[f"{client} reaches {server} in {network}"] = namespace, address, ports[server]
    for server, port in _PORTS.items():
        if server != "web":  # The proxy has port 80.
            far, address = shop.servers.lab.provider.far, shop.engine(server).host.address
            attempts[f"a visitor reaches {server}"] = far, address, port
    with ThreadPoolExecutor(len(attempts)) as pool:
        results = pool.map(lambda attempt: _connects(*attempt), attempts.values())
    return dict(zip(attempts, results, strict=True))


def _connects(namespace: Path | str, address: str, port: int) -> bool:
    with inside(namespace, socket.socket) as client:
        client.settimeout(_CONNECT_TIMEOUT_S)
        return client.connect_ex((address, port)) == 0
