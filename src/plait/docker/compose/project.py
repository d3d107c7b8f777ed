"""A Compose project, as far as its networks go.

Rule 1: each file is checked before it is merged, so that an error names its line. Other fields are Compose's.
Rule 2: values that are copied into an override file keep their variables, which Compose replaces at each run.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from plait.docker.compose.files import STANDARD_INPUT, ComposeSources, interpolated, text_of
from plait.fields.table import TRUTHS
from plait.manifest.text.nodes import MAX_DEPTH, Node, Position, YamlParser
from plait.model.checks import Invalid

DEFAULT = "default"
"""The network of the services that name none."""
_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
_NOTHING = Node(None, 0)
COMPOSE_TRUTHS = TRUTHS | {"y": True, "n": False}

RESET, OVERRIDE = "!reset", "!override"


@dataclass(frozen=True, slots=True)
class ComposeNetwork:
    """`name` is the one in Docker. A driver is "" if the files name none.

    `pool_keys`: the keys in the entries of `ipam.config`.
    """

    name: str
    is_external: bool
    driver: str
    ipam_driver: str
    options: Mapping[str, str]
    has_ipv4: bool
    pool_keys: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class ComposeService:
    """`networks` is empty with a `network_mode`. `dns`: each server as it is written, and its address."""

    networks: tuple[str, ...]
    dns: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class ComposeProject:
    """Networks and services by their keys in the files; with those of all profiles."""

    name: str
    networks: Mapping[str, ComposeNetwork]
    services: Mapping[str, ComposeService]


def read(sources: ComposeSources, name: str | None = None) -> ComposeProject:
    """Return the project; `name` is Compose's `--project-name`. Raises Invalid."""
    return _ProjectReader(sources).project(name or sources.variables.get(_NAME_VARIABLE))


class _ProjectReader:
    def __init__(self, sources: ComposeSources) -> None:
        self._sources = sources
        self._variables = dict(sources.variables)
        self._parser = YamlParser(own_tags=(RESET, OVERRIDE))
        self._documents: dict[Path, list[Node]] = {}

    def project(self, given: str | None) -> ComposeProject:
        documents = [(file, each) for file in self._sources.files for each in self._parsed(file)]
        name = self._variables[_NAME_VARIABLE] = self._name(given, documents)
        services = networks = _NOTHING
        for file, document in documents:
            place, sections = _place(file, document), fields_of(document)
            if (include := sections.get("include", _NOTHING)).value:
                raise place.below("include", include).error(
                    "other projects are not read",
                    "run \"docker compose --profile '*' config | plait docker override -f -\"",
                )
            own = self._section(document, "services", place)
            extended = {key: self._extended(file, document, key, depth=0) for key in fields_of(own)}
            present = {key: node for key, node in extended.items() if fields_of(own)[key].tag != RESET}
            services = joined(cleared(services, own), Node({} if own.tag == RESET else present, 0))
            networks = merged(networks, self._networks(document, place))
        return self._assembled(name, fields_of(services), fields_of(networks))

    def _parsed(self, file: Path) -> list[Node]:
        if file not in self._documents:
            self._documents[file] = self._parser.documents(_shown(file), text_of(file))
            for document in self._documents[file]:
                _mapping(document, _place(file, document))
        return self._documents[file]

    def _name(self, given: str | None, documents: list[tuple[Path, Node]]) -> str:
        if given and given != _normalized(given):
            raise Invalid(
                f"project name {given!r} is not Compose's", "use lower-case letters, digits, '-' and '_'"
            )
        written = [self._field(document, "name", _place(file, document)) for file, document in documents]
        names = [self._value(each) for each in written if each.tag != RESET]
        last = next((each for each in reversed(names) if each), "")
        if name := given or _normalized(last) or _normalized(self._sources.folder.name):
            return name
        raise Invalid(f"the folder {str(self._sources.folder)!r} gives no project name", "say --project-name")

    def _section(self, document: Node, name: str, place: Position) -> Node:
        section = fields_of(document).get(name, _NOTHING)
        place = place.below(name, section)
        for key, node in _mapping(section, place).items():
            _mapping(node, place.below(key, node))
        return section

    def _extended(self, file: Path, document: Node, key: str, *, depth: int) -> Node:
        """Return a service over the one that it extends."""
        service = fields_of(fields_of(document)["services"])[key]
        place = Position(_shown(file), service.line, f"services.{key}")
        own, extends = self._service(service, place), _mapping(service, place).get("extends", _NOTHING)
        if extends.value is None or extends.tag == RESET:
            return merged(_NOTHING, own)
        place = place.below("extends", extends)
        if depth > MAX_DEPTH:
            raise place.error("services extend each other in a circle", "remove one 'extends'")
        if not isinstance(extends.value, dict):
            extends = Node({"service": extends}, extends.line)
        base, other = (self._value(self._field(extends, each, place)) for each in ("service", "file"))
        if other:
            file = Path(os.path.normpath((file.parent if depth else self._sources.folder) / other))
        for candidate in self._parsed(file) if other else [document]:
            if base in fields_of(fields_of(candidate).get("services", _NOTHING)):
                return merged(self._extended(file, candidate, base, depth=depth + 1), own)
        raise place.error(f"{_shown(file)} has no service {base!r}", "correct the name")

    def _service(self, service: Node, place: Position) -> Node:
        """Return the fields about networks, each in the one form in which it is merged."""
        dns, networks = (fields_of(service).get(each, _NOTHING) for each in ("dns", "networks"))
        servers = dns.value if isinstance(dns.value, list) else [dns][: dns.value is not None]
        checked = [self._text(each, place.below("dns", each)) for each in servers]
        place_of_networks = place.below("networks", networks)
        if isinstance(networks.value, list):
            listed = (self._text(each, place_of_networks) for each in networks.value)
            keys = {self._value(each): _NOTHING for each in listed if each.tag != RESET}
        else:
            keys = {
                key: _NOTHING._replace(tag=node.tag)
                for key, node in _mapping(networks, place_of_networks).items()
            }
        fields = {
            "dns": dns._replace(value=checked),
            "networks": networks._replace(value=keys),
            "network_mode": self._field(service, "network_mode", place),
        }
        return service._replace(value=fields)

    def _networks(self, document: Node, place: Position) -> Node:
        section = self._section(document, "networks", place)
        for key, network in fields_of(section).items():
            at = Position(place.file, network.line, f"networks.{key}")
            ipam, options, external = (
                fields_of(network).get(each, _NOTHING) for each in ("ipam", "driver_opts", "external")
            )
            for each in ("name", "driver", "enable_ipv4"):
                self._field(network, each, at)
            _mapping(ipam, at.below("ipam", ipam))
            self._field(ipam, "driver", at.below("ipam", ipam))
            for each in _mapping(options, at.below("driver_opts", options)):
                self._field(options, each, at.below("driver_opts", options))
            if not isinstance(external.value, dict):
                truth = self._value(self._field(network, "external", at))
                if (
                    external.value is not None
                    and external.tag != RESET
                    and truth.lower() not in COMPOSE_TRUTHS
                ):
                    raise at.below("external", external).error(f"{truth!r} is neither true nor false")
        return section

    def _field(self, of: Node, name: str, place: Position) -> Node:
        node = fields_of(of).get(name, _NOTHING)
        return self._text(node, place.below(name, node))

    def _text(self, node: Node, place: Position) -> Node:
        """Return a node that is a text whose variables have values. Raises Misstated."""
        if node.tag == RESET:
            return node._replace(value=None)
        if isinstance(node.value, list | dict):
            raise place.error("this is a list or a mapping", "write a text")
        try:
            self._value(node)
        except Invalid as error:
            raise place.error(error) from None
        return node

    def _value(self, node: Node) -> str:
        return interpolated(_written(node), self._variables)

    def _assembled(
        self, name: str, services: Mapping[str, Node], networks: Mapping[str, Node]
    ) -> ComposeProject:
        found = {}
        for key, service in services.items():
            fields = fields_of(service)
            named = tuple(fields_of(fields.get("networks", _NOTHING)))
            has_mode = bool(self._value(fields.get("network_mode", _NOTHING)))
            servers = fields.get("dns", _NOTHING).value
            dns = {_written(each): self._value(each) for each in servers} if isinstance(servers, list) else {}
            found[key] = ComposeService(() if has_mode else named or (DEFAULT,), dns)
            if unknown := sorted({*named} - {DEFAULT, *networks}):
                raise Invalid(
                    f"service {key!r} is in network {unknown[0]!r}, which no file declares", "add one by -f"
                )
        if not found:
            raise Invalid(
                f"{', '.join(map(_shown, self._sources.files))}: there are no services", "name a compose file"
            )
        if any(DEFAULT in each.networks for each in found.values()):
            networks = {DEFAULT: _NOTHING, **networks}
        return ComposeProject(
            name, {key: self._network(f"{name}_{key}", node) for key, node in networks.items()}, found
        )

    def _network(self, default_name: str, network: Node) -> ComposeNetwork:
        name, driver, ipam, options, external = (
            fields_of(network).get(each, _NOTHING)
            for each in ("name", "driver", "ipam", "driver_opts", "external")
        )
        pools = fields_of(ipam).get("config", _NOTHING).value
        return ComposeNetwork(
            name=self._value(name) or default_name,
            is_external=isinstance(external.value, dict)
            or COMPOSE_TRUTHS.get(self._value(external).lower(), False),
            driver=self._value(driver),
            ipam_driver=self._value(fields_of(ipam).get("driver", _NOTHING)),
            options={key: _written(node) for key, node in fields_of(options).items()},
            has_ipv4=COMPOSE_TRUTHS.get(
                self._value(fields_of(network).get("enable_ipv4", _NOTHING)).lower(), True
            ),
            pool_keys=frozenset(
                key for pool in (pools if isinstance(pools, list) else ()) for key in fields_of(pool)
            ),
        )


def _normalized(name: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _shown(file: Path) -> str:
    return "<stdin>" if file == STANDARD_INPUT else str(file)


def _place(file: Path, document: Node) -> Position:
    return Position(_shown(file), document.line)


def _written(node: Node) -> str:
    return node.value if isinstance(node.value, str) else ""


def fields_of(node: Node) -> dict[str, Node]:
    return node.value if isinstance(node.value, dict) else {}


def _mapping(node: Node, place: Position) -> dict[str, Node]:
    """Return the fields of a node that has to be a mapping, or nothing. Raises Misstated."""
    if node.tag != RESET and not isinstance(node.value, dict | None):
        raise place.error(
            "this is a text or a list", "write a mapping, with a line 'NAME: ...' for each entry"
        )
    return fields_of(node)


def merged(former: Node, later: Node) -> Node:
    """Return the file `later` over `former`, without tags (Compose Specification, "Merge and override").

    Mappings are merged, lists are joined, and any other value replaces the former one; `null` does not.
    `!override` replaces the former value whole, and `!reset` removes it.
    """
    return joined(cleared(former, later), _untagged(later))


def cleared(former: Node, later: Node) -> Node:
    """Return `former` without the values that `later` has a tag for."""
    if later.tag:
        return Node(None, former.line)
    if not isinstance(former.value, dict) or not isinstance(later.value, dict):
        return former
    kept = {
        key: cleared(node, later.value[key]) if key in later.value else node
        for key, node in former.value.items()
        if key not in later.value or not later.value[key].tag
    }
    return former._replace(value=kept)


def joined(former: Node, later: Node) -> Node:
    """Return two values without tags as one."""
    if isinstance(former.value, dict) and isinstance(later.value, dict):
        both = {
            key: joined(node, later.value[key]) for key, node in former.value.items() if key in later.value
        }
        return later._replace(value=former.value | later.value | both)
    if isinstance(former.value, list) and isinstance(later.value, list):
        return later._replace(value=former.value + later.value)
    return former if later.value is None else later


def _untagged(node: Node) -> Node:
    if node.tag == RESET:
        return Node(None, node.line)
    if isinstance(node.value, dict):
        return Node(
            {key: _untagged(each) for key, each in node.value.items() if each.tag != RESET}, node.line
        )
    if isinstance(node.value, list):
        return Node([_untagged(each) for each in node.value if each.tag != RESET], node.line)
    return Node(node.value, node.line)
