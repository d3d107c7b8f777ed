"""Asks the containers of a site, each in its own network namespace, where no security group interferes."""

import http.client
import re
import ssl
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import cache, partial
from urllib.parse import quote

from msgspec.structs import replace

from plait.docker.deploy.judge import Answer
from plait.frontends.engines import labels
from plait.frontends.engines.labels import Site
from plait.model.checks import Invalid
from plait.model.engines.traefik import is_traefiks
from plait.net.devices import namespaces
from plait.net.docker import dockerd
from plait.net.docker.containers import Container

_TIMEOUT_S = 10


@cache
def daemon() -> dockerd.Dockerd:
    return dockerd.of_host() or dockerd.ABSENT


def sites_of(container: Container) -> Iterator[Site]:
    with suppress(Invalid):  # The move and the status report a wrong label.
        settings = replace(labels.read(container.labels), exposed=container.exposed_tcp_ports)
        for name, text in settings.of_features:
            yield from labels.feature_label(name).sites(text, settings)
    # Only Traefik knows what its labels mean in full, so just the usual ones count.
    text = "\n".join(f"{key}={value}" for key, value in container.labels.items() if is_traefiks(key)).lower()
    hosts = re.findall(r"http\.routers\..*\.rule=host\(`([\w.-]+)`\)$", text, re.MULTILINE)
    ports = re.findall(r"http\.services\..*\.server\.port=(\d+)$", text, re.MULTILINE)
    ports = ports or list(container.exposed_tcp_ports)
    if len(ports) == 1 and not re.search(r"enable=false|\.scheme=|\.service=.*@(?!docker)", text):
        yield from (Site(host, int(ports[0])) for host in sorted({*hosts}))


def address_of(container: Container) -> str:
    """Docker shows no address for `network_mode: host`."""
    return next(filter(None, (end.address or end.address_v6 for end in container.joined)), "127.0.0.1")


def answers(container: Container, ports: Iterable[Site] = ()) -> Iterator[Answer]:
    """`ports` are asked if it has no site."""
    for site in [*sites_of(container)] or ports:
        if site.protocol not in ("http", "https"):
            yield Answer(site.name, None, f"it speaks {site.protocol}")
            continue
        answer = Answer(site.name, None, "its network can't be entered")
        if key := container.network_settings.sandbox_key:
            with suppress(OSError):
                answer = namespaces.inside(daemon().path_of(key), partial(_get, site, address_of(container)))
        yield answer


def _get(site: Site, address: str) -> Answer:
    host = re.sub(r"^\*", "www", site.name.partition("/")[0])
    connection = http.client.HTTPConnection(address, site.port, timeout=_TIMEOUT_S)
    if site.protocol == "https":  # As for the proxy, a backend's certificate is its own affair.
        tls = ssl._create_unverified_context()
        connection = http.client.HTTPSConnection(address, site.port, timeout=_TIMEOUT_S, context=tls)
    headers = {"Host": host, "X-Forwarded-Proto": "https", "User-Agent": "plait-deploy"}
    try:
        with closing(connection):
            connection.request("GET", quote(site.path, safe="/%"), headers=headers)
            response = connection.getresponse()
            return Answer(site.name, response.status, has_retry_after="Retry-After" in response.headers)
    except (OSError, http.client.HTTPException) as error:
        return Answer(site.name, 0, f"port {site.port}: {getattr(error, 'strerror', None) or error}")
