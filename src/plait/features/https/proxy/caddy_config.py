"""Caddy's configuration, as the JSON of its admin API, in which a host name is only ever a string. Pure.

Each proxy has its own account, keys and certificates. The CA may send a challenge to any host that has the
name in the DNS. Caddy answers the HTTP challenges of its own orders before any route (certmagic,
httphandlers.go), so a route passes all others to each proxy in turn. A TLS-ALPN challenge can't be passed on,
and is disabled. Caddy's own solution, a shared storage, would put the keys on the network.

Source: https://caddyserver.com/docs/json/
"""

from collections.abc import Mapping
from itertools import product
from typing import Any, NamedTuple

from plait.features.https.model import HTTP_PORT, HTTPS_PORT
from plait.features.https.proxy.addresses import PROXIES
from plait.features.https.settings import ProxySettings

Json = dict[str, Any]

ADMIN_HOST = "engine"
"""The header Host of the agent's requests, which Caddy 2.6 checks even on a unix socket."""
STREAMS_OUTLIVE_RELOAD = "stream_close_delay"
"""A field that Caddy knows since 2.7. Without it, each reload closes all WebSockets."""
_CHALLENGES_PORT = 8080
"""Caddy answers only its own challenges here, so none is passed on twice. It is not published."""
_FORGEABLE = [
    "Forwarded",
    # CGI and WSGI read "_" as "-". Caddy replaces the usual spellings itself.
    *(f"X{a}Forwarded{b}{word}" for a, b in ("_-", "-_", "__") for word in ("For", "Host", "Proto")),
    *(f"X{a}Real{b}Ip" for a, b in product("-_", repeat=2) if "_" in a + b),
]


class Target(NamedTuple):
    """A service's alias, and the port that Caddy dials there."""

    alias: str
    port: int

    def __str__(self) -> str:
        return f"[{self.alias}]:{self.port}" if ":" in self.alias else f"{self.alias}:{self.port}"


Sites = Mapping[str, Target]
"""Targets by host name."""


def idle(settings: ProxySettings) -> Json:
    """Return the configuration that Caddy starts with. It serves nothing, and contacts no CA."""
    failures = {
        "writer": {
            "output": "file",
            "filename": str(settings.failure_log),
            "roll_size_mb": 1,
            "roll_keep": 1,
        },
        "encoder": {"format": "json"},
        "include": ["tls.obtain", "tls.renew"],
        "level": "ERROR",
    }
    return {
        "admin": {"listen": f"unix/{settings.admin_socket}", "origins": [ADMIN_HOST]},
        # Caddy logs each poll of the agent at INFO, and ignores `exclude` there (its pull request 6995).
        "logging": {"logs": {"default": {"level": "WARN", "exclude": ["admin.api"]}, "orders": failures}},
    }


def serving(settings: ProxySettings, sites: Sites, *, keeps_streams: bool) -> Json:
    """Return the configuration that serves these sites."""
    names = sorted(sites)
    forwarded = [_for([name], _forward(sites[name], keeps_streams=keeps_streams)) for name in names]
    to_https = _answer(308) | {"headers": {"Location": ["https://{http.request.host}{http.request.uri}"]}}
    challenges = {"match": [{"path": ["/.well-known/acme-challenge/*"]}], "handle": _ask_all_proxies()}
    servers = {
        "https": _server(HTTPS_PORT, *forwarded) | {"tls_connection_policies": [{}]},
        "http": _server(HTTP_PORT, challenges, *([_for(names, to_https)] if names else [])),
        "challenges": _server(_CHALLENGES_PORT),
    }
    tls = {"certificates": {"automate": names}, "automation": {"policies": [{"issuers": [_ca(settings)]}]}}
    return idle(settings) | {"apps": {"http": {"servers": servers}, "tls": tls}}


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


def _for(names: list[str], handler: Json) -> Json:
    return {"match": [{"host": names}], "handle": [handler], "terminal": True}


def _answer(status: int) -> Json:
    return {"handler": "static_response", "status_code": status}


def _forward(target: Target, *, keeps_streams: bool) -> Json:
    """The switch balances connections, so one that is kept alive would send requests to a drained backend.

    While two releases have different ports, half of the backends may refuse, and each try takes a second.
    """
    return {
        "handler": "reverse_proxy",
        "upstreams": [{"dial": str(target)}],
        "transport": {"protocol": "http", "dial_timeout": "2500ms", "keep_alive": {"enabled": False}},
        "load_balancing": {"try_duration": "10s"},
        "headers": {"request": {"set": {"X-Real-Ip": ["{http.request.remote.host}"]}, "delete": _FORGEABLE}},
    } | ({STREAMS_OUTLIVE_RELOAD: "24h"} if keeps_streams else {})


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
