"""Caddy's configuration, as the JSON of its admin API, in which a host name is only ever a string. Pure.

Each proxy has its own account, keys and certificates. The CA may send a challenge to any host that has the
name in the DNS. Caddy answers the HTTP challenges of its own orders before any route (certmagic,
httphandlers.go), so a route passes all others to each proxy in turn. A TLS-ALPN challenge can't be passed on,
and is disabled. Caddy's own solution, a shared storage, would put the keys on the network.

Source: https://caddyserver.com/docs/json/
"""

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, NamedTuple

from plait.features.https.model import HTTP_PORT, HTTPS_PORT, PLAIN, BackendProtocol, RouteOptions
from plait.features.https.proxy.addresses import PROXIES
from plait.features.https.settings import ProxySettings
from plait.features.https.syntax import DEVICES, split_name
from plait.model.messages import socket_text

Json = dict[str, Any]

ADMIN_HOST = "engine"
"""The header Host of the agent's requests, which Caddy 2.6 checks even on a unix socket."""
STREAMS_OUTLIVE_RELOAD = "stream_close_delay"
"""A field that Caddy knows since 2.7. Without it, each reload closes all WebSockets."""
FINDS_CLIENTS = "trusted_proxies_strict"
"""A field that Caddy knows since 2.8. Without it, a client behind a trusted proxy can forge its address."""
_ACCESS_LOG, _ERROR_LOG = "http.log.access", "http.log.error"
_WITHOUT_REQUEST = {
    "format": "filter",
    "wrap": {"format": "json"},
    "fields": {"request": {"filter": "delete"}},
}
"""Caddy encodes each request in advance for each log that might get a line about it."""
_CHALLENGES_PORT = 8080
"""Caddy answers only its own challenges here, so none is passed on twice. It is not published."""
_FAIL = {"handle": [{"handler": "static_response", "status_code": "{http.error.status_code}"}]}
"""An error that a site's own routes don't answer keeps its status."""
_UNAVAILABLE = {
    "match": [{"vars": {"{http.error.status_code}": ["502", "503", "504"]}}],
    "handle": [
        {
            "handler": "static_response",
            "status_code": "{http.error.status_code}",
            "headers": {"Content-Type": ["text/plain; charset=utf-8"], "Cache-Control": ["no-store"]},
            "body": "This site is not available at the moment (error {http.error.status_code}). "
            "Please try again later.\n",
        }
    ],
}
"""The text for visitors if no backend answers. Caddy's own is empty."""
_FORGEABLE = [
    "forwarded",
    # CGI and WSGI read "_" as "-". Caddy replaces the usual spellings itself.
    *(f"x{a}forwarded{b}{word}" for a, b in ("_-", "-_", "__") for word in ("for", "host", "proto")),
    *(f"x{a}real{b}ip" for a, b in product("-_", repeat=2) if "_" in a + b),
]
_CANONICAL = ["-".join(map(str.capitalize, name.split("-"))) for name in _FORGEABLE]
"""As Go spells them, because Caddy would convert them for each request."""
_DELETE_FORGEABLE: Json = {
    "match": [{"not": [{"header": dict.fromkeys(_CANONICAL)}]}],
    "handle": [{"handler": "headers", "request": {"delete": _FORGEABLE}}],
}
"""To look for these headers costs much less than to delete them."""
_KEEP_REAL_IP: Json = {
    "match": [{"header_regexp": {"Connection": {"pattern": "(?i)x-real-ip"}}}],
    "handle": [
        {
            "handler": "headers",
            "request": {"replace": {"Connection": [{"search_regexp": "(?i)x-real-ip", "replace": "close"}]}},
        }
    ],
}
"""Caddy removes the headers that a client lists in Connection, after Plait has set this one."""
_REPEATABLE = {"method": ["GET", "HEAD"], "header": {"Content-Length": None}}
"""The requests that are sent again if a backend closes a reused connection (Go's `Request.isReplayable`)."""
_HOLD_SMALL_BODY = {
    "match": [{"header_regexp": {"Content-Length": {"pattern": "^[1-9][0-9]{0,4}$"}}}],
    "handle": [{"handler": "vars", "plait_body": "{http.request.body}"}],
}
"""A refused connection closes a request's body, so the next try would fail. This placeholder replaces the
body by a copy that can't be closed. Caddy's own `buffer_requests` would hand the buffer to another request.
"""
_POOL = "{plait_pool}"
_CHOOSE_POOL = {
    "handler": "map",
    "source": "{time.now.unix}",
    "destinations": [_POOL],
    "mappings": [{"input_regexp": "^.{9}(.)$", "outputs": ["${1}"]}],
}
"""The last digit of the second. The pools must be few, because Go may keep a request of each for ever."""
_KEEP_ALIVE = {"idle_timeout": "500ms", "max_idle_conns_per_host": 1024}
"""A pool is empty long before its next turn, and before a backend's own timeout."""


class OwnCertificate(NamedTuple):
    """`chain` and `key` are in PEM. `lacks_issuer`: the chain is one certificate that another signed."""

    file: str
    names: frozenset[str]
    chain: str
    key: str
    lacks_issuer: bool = False

    def covers(self, host: str) -> bool:
        """A wildcard stands for one label. Source: RFC 6125, section 6.4.3."""
        return not self.names.isdisjoint((host, f"*.{host.partition('.')[2]}"))


def tag_of(file: str) -> str:
    """Return the name of a certificate's file in the configuration. A path might have a placeholder."""
    return hashlib.sha256(file.encode()).hexdigest()[:16]


class Target(NamedTuple):
    """A service's alias, and the port that Caddy dials there."""

    alias: str
    port: int

    def __str__(self) -> str:
        return socket_text(self.alias, self.port)

    @property
    def pooled(self) -> str:
        """The address with the current pool as its zone. Go pools by this text; the kernel ignores zones."""
        return f"[{'' if ':' in self.alias else '::ffff:'}{self.alias}%pool{_POOL}]:{self.port}"


class Route(NamedTuple):
    """`backends`: those that Caddy picks from, instead of the service. `devices`: the admitted aliases."""

    target: Target
    options: RouteOptions = PLAIN
    backends: tuple[Target, ...] = ()
    devices: tuple[str, ...] = ()

    @property
    def alias(self) -> str:
        return self.target.alias


Sites = Mapping[str, Route]
"""Routes by NAME or NAME/PATH."""


def host_names(sites: Sites) -> list[str]:
    """Return the names that need a certificate."""
    return sorted(
        {host for name, route in sites.items() for host in (split_name(name)[0], *route.options.redirects)}
    )


def idle(settings: ProxySettings) -> Json:
    """Return the configuration that Caddy starts with. It serves nothing, and contacts no CA."""
    failures = {
        "writer": {
            "output": "file",
            "filename": str(settings.failure_log),
            "roll_size_mb": 1,
            "roll_keep": 1,
        },
        "encoder": _WITHOUT_REQUEST,
        # The logger that has the CA's reasons has another name in each release.
        "exclude": ["admin", "http.log", "http.handlers", "http.authentication", "http.stdlib"],
        "level": "ERROR",
    }
    # Caddy logs each poll of the agent at INFO, and ignores `exclude` there (its pull request 6995).
    logs: Json = {
        "default": {"level": "WARN", "exclude": ["admin.api", _ACCESS_LOG, _ERROR_LOG]},
        "orders": failures,
    }
    # Caddy logs an error at DEBUG if a route has answered it, as `_UNAVAILABLE` does.
    logs["errors"] = {"level": "DEBUG", "include": [_ERROR_LOG]}
    if settings.has_access_log:
        logs["access"] = {
            "writer": {"output": "stdout"},
            "encoder": {"format": "json"},
            "include": [_ACCESS_LOG],
        }
    return {
        "admin": {"listen": f"unix/{settings.admin_socket}", "origins": [ADMIN_HOST]},
        "logging": {"logs": logs},
    }


@dataclass(frozen=True)
class Configuration:
    """`fields`: the newer ones that this Caddy knows. `closed`: sites whose own directives it refuses."""

    settings: ProxySettings
    sites: Sites
    certificates: Sequence[OwnCertificate] = ()
    fields: Collection[str] = ()
    closed: Collection[str] = ()

    def json(self) -> Json:
        names, routes = host_names(self.sites), list(self._routes())
        trusted = list(self.settings.trusted_proxies)
        plain = [{"match": [{"path": ["/.well-known/acme-challenge/*"]}], "handle": _ask_all_proxies()}]
        public: Json = {"logs": {}} if self.settings.has_access_log else {}
        public["errors"] = {"routes": [_UNAVAILABLE]}
        if trusted:
            was_secure = {"remote_ip": {"ranges": trusted}, "header": {"X-Forwarded-Proto": ["https"]}}
            plain.append(_when(was_secure, _subroute(*routes), _answer(404)))
        if self._finds_clients:
            public |= {"trusted_proxies": {"source": "static", "ranges": trusted}, FINDS_CLIENTS: 1}
        if names:
            plain.append(_when({"host": names}, _redirect("{http.request.host}")))
        servers = {
            "https": _server(HTTPS_PORT, *routes) | public | {"tls_connection_policies": [{}]},
            "http": _server(HTTP_PORT, *plain) | public,
            "challenges": _server(_CHALLENGES_PORT),
        }
        certificates = {
            "automate": [name for name in names if not any(own.covers(name) for own in self.certificates)],
            "load_pem": [
                {"certificate": own.chain, "key": own.key, "tags": [tag_of(own.file)]}
                for own in self.certificates
            ],
        }
        tls = {"certificates": certificates, "automation": {"policies": [{"issuers": [_ca(self.settings)]}]}}
        whole: Json = idle(self.settings) | {"apps": {"http": {"servers": servers}, "tls": tls}}
        if STREAMS_OUTLIVE_RELOAD not in self.fields:  # Only newer releases name a request in their warnings.
            whole["logging"]["logs"]["default"]["encoder"] = _WITHOUT_REQUEST
        return whole

    @property
    def _finds_clients(self) -> bool:
        return bool(self.settings.trusted_proxies) and FINDS_CLIENTS in self.fields

    def _routes(self) -> Iterator[Json]:
        """The reversed order puts each path before those that enclose it."""
        for name in sorted(self.sites, reverse=True):
            (host, path), route = split_name(name), self.sites[name]
            matcher = {"host": [host]} | ({"path": [path, f"{path}/*"]} if path else {})
            yield _when(matcher, *self._guards(name, route), self._site(name, route))
            if route.options.redirects:
                yield _when({"host": list(route.options.redirects)}, _redirect(host))

    def _guards(self, name: str, route: Route) -> Iterator[Json]:
        if route.options.limits_clients:
            admitted = list(self._clients(route))
            yield _subroute(_when({"not": admitted}, _answer(403))) if admitted else _answer(403)
        if route.options.users:
            accounts = [
                dict(zip(("username", "password"), user.split(":"), strict=True))
                for user in route.options.users
            ]
            basic = {"accounts": accounts, "realm": name, "hash": {"algorithm": "bcrypt"}, "hash_cache": {}}
            yield {"handler": "authentication", "providers": {"http_basic": basic}}

    def _clients(self, route: Route) -> Iterator[Json]:
        """Yield a matcher for each kind of admitted clients. An old Caddy admits none behind a proxy."""
        if route.devices:
            yield {"remote_ip": {"ranges": list(route.devices)}}
        if prefixes := [client for client in route.options.allow if client != DEVICES]:
            proxies = {"remote_ip": {"ranges": list(self.settings.trusted_proxies)}}
            direct = {"remote_ip": {"ranges": prefixes}, "not": [proxies]}
            yield {"client_ip": {"ranges": prefixes}} if self._finds_clients else direct

    def _site(self, name: str, route: Route) -> Json:
        host, path = split_name(name)
        if host in self.closed:
            return _answer(503)
        strip = [{"handler": "rewrite", "strip_path_prefix": path}] if path and route.options.strip else []
        headers = _DELETE_FORGEABLE, _KEEP_REAL_IP, {"handle": [*strip, self._real_ip()]}
        forward: list[Json] = [*headers, *self._forwards(name, route)]
        if (custom := self.settings.custom.get(host)) is None:
            return _subroute(_HOLD_SMALL_BODY, *forward)
        upstream = {"handle": [{"handler": "vars", "upstream": str(route.target)}]}
        errors = (
            {"errors": {"routes": [*custom.error_routes, _UNAVAILABLE, _FAIL]}} if custom.error_routes else {}
        )
        return _subroute(_HOLD_SMALL_BODY, upstream, *custom.routes, *forward) | errors

    def _real_ip(self) -> Json:
        """The handler `reverse_proxy` would copy all headers once more to set one."""
        client = "{http.vars.client_ip}" if self._finds_clients else "{http.request.remote.host}"
        return {"handler": "headers", "request": {"set": {"X-Real-Ip": [client]}}}

    def _forwards(self, name: str, route: Route) -> Iterator[Json]:
        """Yield the routes to the backends; see docs/design/access.md, "Connections to backends"."""
        dials = [str(target) for target in route.backends or (route.target,)]
        transport: Json = {"protocol": "http", "dial_timeout": "2500ms"}
        if route.options.backend is BackendProtocol.GRPC:
            yield {"handle": [self._forward(name, route, dials, transport | {"versions": ["h2c", "2"]})]}
            return
        if route.options.backend is BackendProtocol.HTTPS:
            # The switch already decides who has the backend's address.
            transport["tls"] = {"insecure_skip_verify": True, "server_name": split_name(name)[0]}
        # One open stream would keep a connection of HTTP/2 in its pool.
        reusing = transport | {"keep_alive": _KEEP_ALIVE, "versions": ["1.1"]}
        choose, pooled = ([], dials) if route.backends else ([_CHOOSE_POOL], [route.target.pooled])
        yield {"match": [_REPEATABLE], "handle": [*choose, self._forward(name, route, pooled, reusing)]}
        yield {"handle": [self._forward(name, route, dials, transport | {"keep_alive": {"enabled": False}})]}

    def _forward(self, name: str, route: Route, dials: Sequence[str], transport: Json) -> Json:
        """While two releases have different ports, half the backends may refuse, and a try takes a second."""
        handler: Json = {
            "handler": "reverse_proxy",
            "upstreams": [{"dial": dial} for dial in dials],
            "transport": transport,
            "load_balancing": {"try_duration": "10s"},
            "trusted_proxies": list(self.settings.trusted_proxies),
        }
        if "tls" in transport:  # Newer releases would send the backend's address.
            handler["headers"] = {"request": {"set": {"Host": ["{http.request.hostport}"]}}}
        if len(route.backends) > 1:
            handler["health_checks"] = {"passive": {"fail_duration": "5s", "max_fails": 2}}
        if route.options.sticky and route.backends:
            cookie = f"plait-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
            handler["load_balancing"]["selection_policy"] = {"policy": "cookie", "name": cookie}
        if STREAMS_OUTLIVE_RELOAD in self.fields:
            handler[STREAMS_OUTLIVE_RELOAD] = "24h"
        return handler


def _ca(settings: ProxySettings) -> Json:
    """Return the only issuer. Caddy's default would fall back on a second CA."""
    issuer: Json = {"module": "acme", "ca": settings.ca, "challenges": {"tls-alpn": {"disabled": True}}}
    if settings.email is not None:
        issuer["email"] = settings.email
    if settings.ca_file is not None:
        issuer["trusted_roots_pem_files"] = [settings.ca_file]
    return issuer


def _server(port: int, *routes: Json) -> Json:
    return {
        "listen": [f":{port}"],
        "protocols": ["h1", "h2"],
        "read_header_timeout": "30s",
        "automatic_https": {"disable": True},
        "routes": [*routes, {"handle": [_answer(404)]}],
    }


def _when(matcher: Json, *handlers: Json) -> Json:
    return {"match": [matcher], "handle": list(handlers), "terminal": True}


def _subroute(*routes: Json) -> Json:
    return {"handler": "subroute", "routes": list(routes)}


def _redirect(host: str) -> Json:
    return _answer(308) | {"headers": {"Location": [f"https://{host}{{http.request.uri}}"]}}


def _answer(status: int) -> Json:
    return {"handler": "static_response", "status_code": status}


def _ask_all_proxies() -> list[Json]:
    """Return handlers that ask one proxy after the other, until one knows the challenge.

    They name every possible address, so a new proxy needs no reload. Unused addresses have no route.
    """
    go_on = [{"handle": [{"handler": "vars"}]}]

    def ask(address: str) -> Json:
        relay = {
            "handler": "reverse_proxy",
            "upstreams": [{"dial": f"{address}:{_CHALLENGES_PORT}"}],
            "transport": {
                "protocol": "http",
                "dial_timeout": "1500ms",
                "response_header_timeout": "2s",
                "keep_alive": {"enabled": False},
            },
            "handle_response": [{"match": {"status_code": [4, 5]}, "routes": go_on}],
        }
        return {"handler": "subroute", "routes": [{"handle": [relay]}], "errors": {"routes": go_on}}

    return [*map(ask, PROXIES), _answer(404)]
