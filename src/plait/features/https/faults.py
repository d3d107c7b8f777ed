"""The faults of sites and of proxies."""

from plait.features.https.settings import COMPONENT
from plait.model.health.fault_kinds import (
    HOST_FAILURES,
    SERVICE_DEAD,
    SERVICE_FAILED,
    SERVICE_RESTARTS,
    SERVICE_STOPPED,
    SERVICE_UNHEALTHY,
)
from plait.model.health.faults import FaultKind

JOURNAL = "'journalctl -u plait-proxy'"

LEFTOVERS = FaultKind(
    "proxy-leftovers", "the proxy is not removed whole ({error})", "run 'plait proxy remove' again"
)
PROXY_LOST = FaultKind(
    "proxy-lost",
    "its host is lost, so requests and the CA's challenges fail there",
    "remove that host's addresses from the DNS records of all host names",
    explained_by=HOST_FAILURES,
)
NO_PROXY = FaultKind(
    "site-no-proxy", "no proxy serves it", "run 'plait proxy setup' on the hosts that its DNS records name"
)
NO_PORT = FaultKind("site-no-port", "the service lacks the route's port", "choose one of its ports")
DENIED = FaultKind(
    "site-denied",
    "the proxy can't reach {backend} ({reason})",
    "allow group plait-proxy by a rule, and see 'plait why {question}'",
)
ORDERING = FaultKind(
    "certificate-pending",
    "{site} has no certificate yet",
    f"wait a moment, or see {JOURNAL}",
    spares_host=True,
)
ORDER_FAILED = FaultKind(
    "certificate-failed",
    "{site} {state} ({reason})",
    "let all its DNS records name hosts with a proxy, open port 80 to the CA, and run "
    "'systemctl restart plait-proxy'",
    explained_by=(PROXY_LOST.code,),
    spares_host=True,
)
RATE_LIMITED = FaultKind(
    "certificate-rate-limited",
    "{site} {state} ({reason})",
    "wait for the time that the CA names, because a restart does not help, and take this host out of the "
    "name's DNS records until then",
    spares_host=True,
)
OWN_EXPIRES = FaultKind(
    "certificate-expires", "{site} {state}", "renew {file}, which the proxy then reads again"
)
OWN_UNUSABLE = FaultKind(
    "certificate-unusable",
    "certificate {file} can't be used ({reason})",
    "give a chain and its key in PEM, in a folder like /etc/ssl that the agent can read",
)
OWN_REFUSED = FaultKind(
    "certificate-refused",
    "Caddy refuses certificate {file} ({reason})",
    "replace it with one for an ordinary RSA or ECDSA key",
)
OWN_ALONE = FaultKind(
    "certificate-without-chain",
    "certificate {file} lacks that of its issuer, so clients may be unable to verify it",
    "give the whole chain, like fullchain.pem, or append the CA's certificate",
    is_warning=True,
)
BACKEND_SILENT = FaultKind(
    "site-backend-silent",
    "{site} answers 502, because its backends accept no connection at port {port}",
    "name the port at which the server listens, like plait.http={host}:3000, and bind it to all addresses",
    explained_by=(DENIED.code, "service-dead"),
    subject="{site}",
    spares_host=True,
)
BACKEND_NO_TLS = FaultKind(
    "site-backend-no-tls",
    "{site} answers 502, because its backends speak no TLS at port {port}",
    "name their port for TLS, or remove plait.http.backend=https",
    spares_host=True,
)
BACKEND_NO_HTTP = FaultKind(
    "site-backend-no-http",
    "{site} answers 502, because its backends speak no plain HTTP at port {port}",
    "name their port for HTTP, or add plait.http.backend=https or grpc",
    is_warning=True,
    spares_host=True,
)
FAILING = FaultKind(
    "site-failing",
    "its backends answer its visitors with errors (5xx)",
    "see 'plait logs {containers} --tail 50{options}'",
    explained_by=tuple(
        kind.code for kind in (SERVICE_STOPPED, SERVICE_UNHEALTHY, SERVICE_RESTARTS, SERVICE_FAILED)
    ),
)
WITHOUT_BACKEND = (
    *(kind.code for kind in (SERVICE_DEAD, NO_PORT, BACKEND_SILENT, BACKEND_NO_HTTP)),
    COMPONENT,
)
"""The codes in a proxy's report by which no backend answers at all."""
SCHEME_HTTP = FaultKind(
    "site-scheme-http",
    "the scheme in plait.http={label!r} has no effect, because port 80 always redirects to HTTPS",
    "leave it out",
    is_warning=True,
)
SCHEME_HTTPS = FaultKind(
    "site-scheme-https",
    "the scheme in plait.http={label!r} has no effect",
    "leave it out, and add plait.http.backend=https if the container speaks TLS",
    is_warning=True,
)
NOT_PICKED = FaultKind(
    "site-not-sticky",
    "{site} is balanced by connection, because a backend is outside its service's network",
    "put all backends into that network",
    is_warning=True,
)
CUSTOM_REFUSED = FaultKind(
    "site-configuration-refused",
    "{site} answers 503, because Caddy refuses its own configuration ({reason})",
    "correct or remove that with 'plait proxy configure {site}'",
)
OPTIONS_DIFFER = FaultKind(
    "site-options-differ",
    "it is given different options, and only one set is in force",
    "give all its containers the same labels, and see 'plait http show {site}{options}'",
    is_warning=True,
)
STOPPED = FaultKind(
    "site-stopped",
    "none of its containers runs, and it keeps its name and its restrictions",
    "start one, or free the name with '{command}'",
    is_warning=True,
    is_notice=True,
)
RESTRICTION_KEPT = FaultKind(
    "site-restriction-kept",
    "it is restricted by the labels of a container that does not run",
    "to lift that, remove that container, or run '{command}'",
    is_warning=True,
    is_notice=True,
)
PATH_OPEN = FaultKind(
    "site-path-open",
    "it is open to everybody, although {enclosing} is restricted",
    "restrict it too, or confirm that with plait.http.allow=all",
    is_warning=True,
)
PATH_CLOSED = FaultKind(
    "site-path-closed",
    "it admits nobody, because a container's labels restrict it, and no container serves it",
    "start that container, or remove it to let {enclosing} answer for the path",
    is_warning=True,
    is_notice=True,
)
PATH_FOR_DEVICES = FaultKind(
    "site-path-for-devices",
    "devices don't reach it, because they resolve {host} to its public address",
    "allow devices for the whole host name, or give the path a host name of its own",
)
