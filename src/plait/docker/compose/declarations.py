"""The label `plait.no-data`, and the other facts about volumes that a move stores. Pure."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from posixpath import normpath

from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.request import Request
from plait.manifest.text.yaml_text import to_yaml
from plait.model.compose.applications import Application, DataMount
from plait.model.compose.volume_files import MountInFiles, VolumeFacts
from plait.model.compose.volumes import NO_DATA
from plait.model.messages import Message

_SEPARATOR = re.compile(r"[,\n]|\s+(?=\.?/)")
_OF_A_DATABASE = re.compile(
    r"/(var/lib|bitnami)/(postgresql|mysql|mariadb|mongodb|clickhouse)(/|$)|/data/db$"
)


def entries(text: str) -> list[str]:
    """Return the paths and volumes in the label's value. SOURCE:PATH, as in `volumes`, means its path."""
    items = filter(None, (item.strip() for item in _SEPARATOR.split(text)))
    return [normpath(re.sub(r"^[^:]*:(/[^:]*)(:\w+)?$", r"\1", item)) for item in items]


def label_line(project: Project, service: str, paths: Iterable[str]) -> str:
    """Return the line for a service's `labels` that declares these paths, too."""
    before = entries(project.config.services[service].labels.get(NO_DATA, ""))
    value = ",".join(dict.fromkeys((*before, *(path.replace("$", "$$") for path in paths))))
    return to_yaml({NO_DATA: value})


def offer(project: Project, service: str, paths: Iterable[str], *, before: str = "", after: str = "") -> str:
    """Return the label as a remedy between two others. It is none for a database's files."""
    paths = [path for path in paths if not _OF_A_DATABASE.match(path)]
    label = f"if it is no data, give {service!r} the label '{label_line(project, service, paths)}'"
    return "; ".join(filter(None, (before, label if paths else "", after)))


def _declared(project: Project, service: str) -> list[str]:
    """Return the label's paths. A volume's name or a folder stands for the path at which it is mounted."""
    config, paths = project.config, dict[str, str]()
    keys = {volume.name: key for key, volume in config.volumes.items()}
    for mount in project.mounts(service):
        target = mount.path[mount.path.find("/") :]  # That of a hook has a prefix.
        for name in (normpath(mount.source), mount.location, keys.get(mount.location, ""), target):
            paths.setdefault(name, mount.path)
        paths[mount.path] = mount.path
    text = config.services[service].labels.get(NO_DATA, "").replace("$$", "$")
    return [paths.get(entry, entry) for entry in entries(text)]


def warnings(project: Project) -> Iterator[str]:
    """Yield the entries that name no mount. Services may share the label by a YAML anchor."""
    services = project.config.services
    texts = {name: service.labels[NO_DATA] for name, service in services.items() if NO_DATA in service.labels}
    for text in sorted({*texts.values()}):
        names = sorted(name for name in texts if texts[name] == text)
        known = {normpath(mount.target) for name in names for mount in services[name].mounts}
        known.update(*map(project.image_volumes, names))
        for entry, *others in list(zip(*(_declared(project, name) for name in names), strict=True)) or [
            ("",)
        ]:
            may_be_of_image = entry.startswith("/") and not project.images.keys() >= {*names}
            if known.isdisjoint((entry, *others)) and not may_be_of_image:
                choice = f"choose from {', '.join(sorted(known))}" if known else "remove it"
                yield Message(f"service {names[0]!r} has no mount {entry!r} for its label {NO_DATA}", choice)


def _mounts(project: Project, service: str) -> Iterator[MountInFiles]:
    declared, of_image = _declared(project, service), project.image_volumes(service)
    mounts = [mount.recorded for mount in project.mounts(service) if mount.is_writable]
    declared += (mount.path for mount in project.mounts(service) if mount.location in project.volatile)
    in_files = {normpath(mount.target) for mount in project.config.services[service].mounts}
    mounts += (DataMount(path=p) for p in sorted({*of_image, *declared} - in_files) if p.startswith("/"))
    for mount in mounts:
        is_of_image = mount.path in of_image if service in project.images else None
        yield MountInFiles(service, mount, mount.path in declared, is_of_image)


def volume_facts(project: Project, cluster: ClusterFacts, request: Request) -> VolumeFacts:
    """Return the facts that need no measuring."""
    services = project.config.services
    mounts = [mount for name in sorted(services) for mount in _mounts(project, name)]
    elsewhere = {name for name, hosts in cluster.runs_on.items() if hosts}
    return VolumeFacts(
        machine=project.machine(cluster.host),
        services=frozenset(services),
        mounts=mounts,
        settled=project.running & cluster.stored.services_of(cluster.host),
        running=elsewhere,
        accepted={mount.volume for mount in mounts if mount.service in request.accepted_data},
    )


def measured(project: Project, placed: Application, facts: VolumeFacts) -> VolumeFacts:
    """Add the contents of the few volumes whose records depend on them."""
    names, here = set[str](), placed.services_of(facts.machine.host)
    for volume in (volume for volume in placed.volumes if not (volume.is_anonymous or volume.is_no_data)):
        is_shared = any(holder.host != facts.machine.host for holder in volume.current)
        if any(holder.is_on(facts.machine) and not holder.services for holder in volume.holders) or (
            is_shared and here.intersection(volume.services or ()) and not volume.accepted
        ):
            names.add(volume.name)
    contents = {name: project.contents(project.location_of(name)) for name in names}
    return replace(facts, contents=contents)
