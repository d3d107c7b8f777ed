"""The services behind a project's sites, which may run on another host than those.

Rule 1: a site uses the services that it depends on, and those that its variables or configuration name.
Rule 2: a used service is asked at the TCP ports of its `plait.service`, but not at those of a database.
"""

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.deploy import judge, services
from plait.frontends.engines import labels
from plait.frontends.engines.labels import SERVICE, Site
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.net.docker.containers import Container

_OF_DATABASES = (1433, 3306, 5432, 5672, 6033, 6379, 6432, 9042, 9092, 11211, 26379, 27017)
"""Also of their poolers, of caches and of brokers, which may have no data."""


def ports_of(container: Container) -> Iterator[Site]:
    """Apply rule 2. Each is named as its clients reach it."""
    with suppress(Invalid):  # The move and the status report a wrong label.
        settings = labels.read(container.labels)
        for port in settings.ports:
            if port.protocol is Protocol.TCP and {port.number, port.target}.isdisjoint(_OF_DATABASES):
                yield Site(f"{settings.service}:{port.number}", port.target)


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


def remembered(project: Project, front: str, names: Collection[str]) -> list[str]:
    """Return those of some services whose containers' addresses a site's nginx may keep."""
    text = _settings(project, front)
    is_nginx = "nginx" in project.config.services[front].image or re.search(r"\b(proxy|\w+gi)_pass\s", text)
    if not is_nginx or re.search(r"^[^#\n]*\bresolver\s", text, re.MULTILINE):
        return []
    used = used_by(project, front).intersection(names)
    return sorted(name for name in used if f"{_balancer(project, name)}.plait.internal" not in text)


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
