"""The configuration that Traefik's Docker provider would build if all containers were on its host. Pure.

Rule 1: replicas share a service. Other definitions of one name must be equal, or none of them counts.
Rule 2: a name that none of these containers defines is left to the Docker provider.
Source: Traefik 3.7, pkg/provider/docker/config.go, pkg/provider/configuration.go and merge.go.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from plait.docker.traefik.decoding import LONGEST_NAME, Tree, decode
from plait.docker.traefik.options import NEWEST
from plait.model.checks import Invalid
from plait.model.engines.traefik import TraefikLabels, Version
from plait.model.messages import socket_text

USUAL_RULE = "Host(`{{ normalize .Name }}`)"
_NAME_IN_RULE = re.compile(r"\{\{ *(?:normalize +\.Name|\.Name *\| *normalize) *\}\}")
_NOT_YAML = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
"""Traefik reads JSON as YAML, in which these need an escape. YAML has no escapes for surrogate pairs."""


class Name(NamedTuple):
    """The place of a definition in the configuration, like `http.routers.blog`."""

    protocol: str
    kind: str
    name: str

    def __str__(self) -> str:
        return ".".join(("traefik", *self))


class Server(NamedTuple):
    """A ready container."""

    labels: TraefikLabels
    address: str
    host: str = ""


class Dialect(NamedTuple):
    """The version of the Traefik that gets the routes, and its Docker provider's `defaultRule`."""

    version: Version = NEWEST
    default_rule: str = USUAL_RULE


_USUAL = Dialect()


class Configuration(NamedTuple):
    """`conflicts`: the names that it lacks by rule 1, with the containers that define them."""

    document: bytes
    conflicts: dict[Name, list[str]]


def refusals(labels: TraefikLabels, dialect: Dialect = _USUAL) -> list[Invalid]:
    """Return why a container's routes, or some of them, are left out."""
    of_routers: list[Invalid] = []
    try:
        _definitions(Server(labels, ""), dialect, of_routers)
    except Invalid as error:
        return [error]
    return of_routers


def configuration(servers: Iterable[Server], dialect: Dialect = _USUAL) -> Configuration:
    """Return the routes to these containers, without those that have `refusals`."""
    defined: dict[Name, list[tuple[Server, Tree]]] = {}
    for server in servers:
        with suppress(Invalid):
            for name, options in _definitions(server, dialect, []).items():
                defined.setdefault(name, []).append((server, options))
    document: Tree = {}
    conflicts = {}
    for name, versions in defined.items():
        if (merged := _merged([options for _, options in versions])) is None:
            conflicts[name] = sorted({f"{server.labels.name!r} on {server.host}" for server, _ in versions})
            continue
        _link(merged, name.protocol, defined)
        document.setdefault(name.protocol, {}).setdefault(name.kind, {})[name.name] = merged
    text = msgspec.json.encode(document, order="sorted").decode()
    return Configuration(_NOT_YAML.sub(lambda match: f"\\u{ord(match[0]):04x}", text).encode(), conflicts)


def _definitions(server: Server, dialect: Dialect, refused: list[Invalid]) -> dict[Name, Tree]:
    """Return a container's definitions, and add its refused routers to `refused`. Raises Invalid."""
    labels, tree = server.labels, decode(server.labels.labels, dialect.version)
    if not re.fullmatch(rf"[\w-]{{1,{LONGEST_NAME}}}", labels.name):
        raise Invalid("its name is unfit for a router", f"choose one of at most {LONGEST_NAME} letters")
    for name, middleware in tree.get("http", {}).get("middlewares", {}).items():
        # Traefik 3.7.1 panics for it, and then applies no further change of any route.
        if "basicauth" in middleware and not any(map(middleware["basicauth"].get, ("users", "usersfile"))):
            label = f"{Name('http', 'middlewares', name)}.basicauth.users"
            raise Invalid(f"middleware {name!r} has no users", f"give the label {label} a value")
    served = [
        protocol for protocol in ("tcp", "udp") if {"routers", "services"} & set(tree.get(protocol, ()))
    ]
    if "http" in tree or not served:
        served.append("http")
    for protocol in served:
        section = tree.setdefault(protocol, {})
        for name, service in section.setdefault("services", {labels.name: {"loadbalancer": {}}}).items():
            _add_server(Name(protocol, "services", name), service, server)
        try:
            section["routers"] = dict(_routers(protocol, section, labels, dialect, refused))
        except Invalid as error:  # The missing router may guard a part of another one's site.
            section["routers"] = {}
            refused.append(error)
    return {
        Name(protocol, kind, name): options
        for protocol, section in tree.items()
        for kind, entries in section.items()
        for name, options in entries.items()
    }


def _add_server(name: Name, service: Tree, server: Server) -> None:
    label = f"{name}.loadbalancer.server"
    options = service.get("loadbalancer", {}).pop("server", {})
    port, scheme = options.pop("port", ""), options.pop("scheme", "")
    if not options.get("url"):
        if "loadbalancer" not in service or not (port := port or server.labels.port):
            raise Invalid(f"service {name.name!r} has no port", f"add the label {label}.port")
        at = socket_text(server.address, port)
        options |= {"url": f"{scheme or 'http'}://{at}"} if name.protocol == "http" else {"address": at}
    elif port or scheme:
        raise Invalid(f"label {label}.url excludes a port and a scheme", "remove these")
    service["loadbalancer"]["servers"] = [options]


def _routers(
    protocol: str, section: Tree, labels: TraefikLabels, dialect: Dialect, refused: list[Invalid]
) -> Iterator[tuple[str, Tree]]:
    first, *others = section["services"]
    # Only in its own providers does Traefik stop a default rule that leads back to Traefik.
    has_default = protocol == "http" and not labels.is_proxy
    for name, router in section.get(
        "routers", {labels.name: {}} if has_default and not others else {}
    ).items():
        if has_default and not router.get("rule"):
            router["rule"] = _NAME_IN_RULE.sub(lambda _: labels.name, dialect.default_rule)
            if "{{" in router["rule"]:
                remedy = f"add the label {Name(protocol, 'routers', name)}.rule"
                raise Invalid("Plait can't fill in the Docker provider's defaultRule", remedy)
        if not others and not router.get("service"):
            router["service"] = first
        needed = ("service",) if protocol == "udp" else ("rule", "service")
        if missing := next((option for option in needed if not router.get(option)), None):
            remedy = f"add the label {Name(protocol, 'routers', name)}.{missing}"
            refused.append(Invalid(f"router {name!r} has no {missing}", remedy))
        else:
            yield name, router


def _merged(versions: Sequence[Tree]) -> Tree | None:
    """Return the one definition with the servers of all; None if they differ otherwise."""
    servers = {
        server.get("url") or server["address"]: server
        for options in versions
        for server in options.get("loadbalancer", {}).pop("servers", ())
    }
    if any(options != versions[0] for options in versions):
        return None
    if servers:
        versions[0]["loadbalancer"]["servers"] = [servers[at] for at in sorted(servers)]
    return versions[0]


def _link(definition: Tree, protocol: str, defined: Collection[Name]) -> None:
    """Give the references in a definition their provider (rule 2)."""

    def linked(kind: str, reference: str) -> str:
        name = reference.removesuffix("@docker")
        return name if "@" in name or Name(protocol, kind, name) in defined else f"{name}@docker"

    for options in (definition, definition.get("chain", {}), definition.get("errors", {})):
        if options.get("service"):
            options["service"] = linked("services", options["service"])
        if options.get("middlewares"):
            options["middlewares"] = [linked("middlewares", name) for name in options["middlewares"]]
