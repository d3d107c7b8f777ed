"""The services behind a project's sites, which may run on another host than those.

Rule 1: a site uses the services that it depends on, and those that its variables or configuration name. A
service with `ports` may be a site without a label, so it counts as one, and as used.
Rule 2: a used service is asked at the TCP ports of its `plait.service`, or else at those where it listens,
but not at those of a database.
Rule 3: a service whose addresses an nginx on another host keeps is not rolled. A container that is replaced
under its name gets its former address (`driver/endpoints.py`), unlike one that starts beside it.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.deploy import judge, services, sites
from plait.frontends.engines import labels
from plait.frontends.engines.labels import SERVICE, Site
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.net.containers.listeners import listeners_in
from plait.net.docker.containers import Container

_OF_DATABASES = (1433, 3306, 5432, 5672, 6033, 6379, 6432, 9042, 9092, 11211, 26379, 27017)
"""Also of their poolers, of caches and of brokers, which may have no data."""
_PASS = r"\b(?:proxy|\w+gi|grpc|memcached)_pass\s+"


def ports_of(container: Container) -> Iterator[Site]:
    """Apply rule 2. Each is named as its clients reach it."""
    with suppress(Invalid):  # The move and the status report a wrong label.
        if not (settings := labels.read(container.labels)).ports:
            name = container.origin.service
            yield from (Site(f"{name}:{n}", n) for n in _listening(container) if n not in _OF_DATABASES)
        for port in settings.ports:
            if port.protocol is Protocol.TCP and {port.number, port.target}.isdisjoint(_OF_DATABASES):
                yield Site(f"{settings.service}:{port.number}", port.target)


def _listening(container: Container) -> list[int]:
    """A container in the host's namespace, or in another one's, has no address and so no ports."""
    address, key = sites.address_of(container), container.network_settings.sandbox_key
    ends = key and address != "127.0.0.1" and listeners_in(sites.daemon().path_of(key), address)
    return sorted({end.port for end in ends or () if end.address in (address, "0.0.0.0", "::")})


def used(project: Project) -> set[str]:
    """Apply rule 1 to all sites."""
    published = {name for name, service in project.config.services.items() if service.ports}
    return published.union(*(used_by(project, front) for front in {*published, *fronts(project)}))


def fronts(project: Project) -> list[str]:
    """Return the services that have a site."""
    return sorted(name for name, one in project.config.services.items() if judge.has_site(one.labels))


def used_by(project: Project, front: str) -> set[str]:
    """Apply rule 1."""
    words = set(judge.HOST_NAME.findall(_settings(project, front)))
    named = {name for name in project.config.services if {name, _balancer(project, name)} & words}
    return (named | services.needs(project.config, {front, *named})) - {front}


def unasked(project: Project, cluster: ClusterFacts, deployed: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the `fronts` with each host on which they run outside a deployment of some services."""
    for front in fronts(project):
        here = [cluster.host] if front in project.running and front not in deployed else []
        yield from ((front, host) for host in sorted({*cluster.live_hosts(front), *here}))


def remembered(project: Project, cluster: ClusterFacts, name: str, own: Collection[Container]) -> str:
    """Return why another host needs the present addresses of a service's containers; "" if none does.

    There, a load balancer's name has the load balancer's address (`features/dns/resolver/docker_search.py`).
    """
    aliases = (
        a for end in project.config.services[name].networks.values() for a in (end or {}).get("aliases", ())
    )
    balancers = {c.labels.get(SERVICE, "").partition(":")[0] for c in own}
    names = {name, *aliases} - balancers
    for front in sorted(project.config.services.keys() - {name}):
        if (hosts := cluster.live_hosts(front)) and (used := names & _resolved_once(project, front)):
            return f"the nginx of {front} on {', '.join(sorted(hosts))} resolves {min(used)!r} only once"
    return ""


def _resolved_once(project: Project, front: str) -> set[str]:
    """Return the names that an nginx resolves only when it reads its configuration.

    Source: nginx.org/en/docs/http, `proxy_pass` and `server`. If that is in its image, its variables and its
    `depends_on` count. The official image fills its templates from the container's variables.
    """
    text, service = re.sub("#.*", "", _settings(project, front)), project.config.services[front]
    if re.search(_PASS, text):
        text = re.sub(r"\$\{?(\w+)\}?", lambda found: service.environment.get(found[1]) or found[0], text)
        passed = {*re.findall(_PASS + r"(?:\w+://)?([\w.-]+)[^;$]*;", text)}
        servers = re.findall(r"\bserver\s+([\w.-]+)(?![^;]*\bresolve\b)", text)
        return _own_names(
            project, {*servers, *passed.difference(re.findall(r"\bupstream\s+([\w.-]+)", text))}
        )
    is_official = re.fullmatch(r"(.*library/)?nginx([:@].*)?", service.image)
    includes = any("mime." not in file for file in re.findall(r"\binclude\s+(\S+)", text))
    is_static = is_official and re.search(r"\blocation\s[^;]*\{", text) and not includes
    if is_static or "nginx" not in service.image:
        return set()
    return {*service.depends_on, *_own_names(project, re.findall(judge.HOST_NAME.pattern + r"[\w.-]*", text))}


def _own_names(project: Project, hosts: Iterable[str]) -> set[str]:
    """Return the `api` of `api`, `api.NETWORK` and `api.plait.internal`, but not of `api.example.com`."""
    domains = project.dns_zone, "internal", *(network.name for network in project.config.networks.values())
    endings = tuple(f".{domain.rstrip('.')}" for domain in domains)
    names = (host.rstrip(".") for host in hosts)
    return {name.partition(".")[0] for name in names if "." not in name or name.endswith(endings)}


def _balancer(project: Project, name: str) -> str:
    return project.config.services[name].labels.get(SERVICE, name).partition(":")[0]


def _settings(project: Project, name: str) -> str:
    """Return a service's variables, and the start of its mounted files. In a folder, only some count."""
    texts = [value or "" for value in project.config.services[name].environment.values()]
    for path in (Path(mount.location) for mount in project.mounts(name) if mount.location.startswith("/")):
        with suppress(OSError):
            for file in filter(Path.is_file, (path, *path.glob("*.conf*"))):
                with file.open(errors="replace") as text:
                    texts.append(text.read(1 << 16))
    return "\n".join(texts)
