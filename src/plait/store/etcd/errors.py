"""Errors of etcd and gRPC in an operator's words, and which of them prove that nothing was committed.

Source: etcd `api/v3rpc/rpctypes/error.go`. The texts are part of the API: clients have nothing else to
compare.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from plait.store import certificate_errors
from plait.store.api import StoreDenied, StoreError, StoreUnavailable, StoreUntrusted
from plait.store.etcd.quiet_grpc import grpc

_RENEW_LOGIN = ("invalid auth token", "revision of auth store is old", "user name is empty")
_NOT_DONE = (
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: too many requests",
    # Its users changed while the request was in flight; with certificates there is no login to renew.
    "etcdserver: revision of auth store is old",
)
_REASONS = (
    (r"timed out|tcp handshaker shutdown|Handshake read failed \(Endpoint closing", "no answer"),
    (r"CERTIFICATE_VERIFY_FAILED.*certificate has expired", certificate_errors.EXPIRED),
    (r"CERTIFICATE_VERIFY_FAILED.*not yet valid", certificate_errors.NOT_YET_VALID),
    (r"CERTIFICATE_VERIFY_FAILED", certificate_errors.UNKNOWN_CA),
    (r"Hostname Verification", certificate_errors.OTHER_NAME),
    (r"Unwrap failed|DATA_CORRUPTED|alert", certificate_errors.REFUSES_OURS),
    (r"Handshake read failed|WRONG_VERSION", "it does not use TLS: use etcd:// instead of etcds://"),
    (r"(?i)handshake|ssl|tls", "the TLS handshake failed: check ca, cert and key"),
    (r"Connection refused", "connection refused"),
    (r"No route to host|Network is unreachable", "no route to it"),
    (r"(?i)errors resolving|dns|getaddrinfo|Domain name not found", "its name can't be resolved"),
    (r"(?i)http1|http/1|HTTP2 client preface", "it is not an etcd server"),
    (r"Socket closed", "it hangs up: with TLS use etcds:// instead of etcd://"),
    (r"(?i)connection reset|EOF|GOAWAY|closed", "the connection was lost"),
)

ON_MANAGERS = "on a manager, `plait cluster etcdctl` adds the certificates"
FULL = (
    "has used up its quota and refuses writes: compact and defragment it, then run `etcdctl alarm disarm` "
    f"({ON_MANAGERS})"
)

WAY_OUT = "check that etcd runs and that the store URL is right"


def short(details: str | None) -> str:
    """Return the cause in gRPC's long `details`, in a few words and without control characters."""
    text = details or "no reason given"
    for pattern, reason in _REASONS:
        if re.search(pattern, text) and not text.startswith("etcdserver:"):
            return reason
    return re.sub(r"[^\x20-\x7e]+", " ", text)[:200]


def unavailable(problem: str) -> StoreUnavailable:
    """Return the error for a problem that quotes reasons of `short`, with the remedy that fits them."""
    remedy = certificate_errors.certificate_remedy(problem)
    return StoreUntrusted(problem, remedy) if remedy else StoreUnavailable(problem, WAY_OUT)


def wants_new_login(details: str | None) -> bool:
    """Whether the request was refused before it ran, because its token has expired or is outdated."""
    return any(text in (details or "") for text in _RENEW_LOGIN)


def is_surely_not_done(error: grpc.aio.AioRpcError) -> bool:
    """Whether no server has begun the request, so that even a write may be sent to another one."""
    details = error.details() or ""
    return details in _NOT_DONE or details.startswith("failed to connect to all addresses")


def is_elsewhere_better(error: grpc.aio.AioRpcError) -> bool:
    """Whether another endpoint, or the same one a little later, is likely to answer."""
    return (
        error.code()
        in (
            grpc.StatusCode.UNAVAILABLE,
            grpc.StatusCode.DEADLINE_EXCEEDED,
            grpc.StatusCode.CANCELLED,
            grpc.StatusCode.UNKNOWN,
            # gRPC raises this when a connection ends while a call begins; etcd never returns it.
            grpc.StatusCode.INTERNAL,
        )
        or (error.details() or "") in _NOT_DONE
    )


def explain(error: grpc.aio.AioRpcError, endpoint: str, user: str | None) -> StoreError:
    """The error of a request that `endpoint` refused, or did not answer."""
    details = error.details() or ""
    if "authentication failed" in details:
        return StoreError(
            f"etcd {endpoint} refuses user {user!r}: wrong name or password", "check the store URL's login"
        )
    if "user name is empty" in details:
        return StoreError(
            f"etcd {endpoint} requires a login", "name a user (etcd://user:password@…) and its password"
        )
    if "permission denied" in details or error.code() is grpc.StatusCode.PERMISSION_DENIED:
        # Without a login the user is the one that the client's certificate names.
        way_out = "grant a role with readwrite plait/"
        if user is None:
            way_out = f"run this on a manager of the cluster; in an etcd of your own, {way_out}"
        who = "our certificate's user" if user is None else f"user {user!r}"
        return StoreDenied(f"etcd {endpoint} denies {who} these keys", way_out)
    if "database space exceeded" in details:
        return StoreUnavailable(f"etcd {endpoint} {FULL}")
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return StoreError(f"etcd {endpoint} does not know the request", "etcd 3.4 or newer is needed")
    if is_elsewhere_better(error):
        return unavailable(f"etcd {endpoint}: {short(details)}")
    return StoreError(f"etcd {endpoint}: {short(details)}")


@contextmanager
def expecting(code: grpc.StatusCode) -> Iterator[None]:
    """Leave the block quietly if a request ends with this status."""
    try:
        yield
    except grpc.aio.AioRpcError as error:
        if error.code() is not code:
            raise
