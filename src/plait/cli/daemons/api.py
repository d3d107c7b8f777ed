"""`plait api`, which starts the server."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from plait.api.token_operations import token
from plait.cli.remote.client import DEFAULT_PORT, is_loopback
from plait.cli.session import shared_options, socket_option
from plait.model.checks import Invalid
from plait.operations.operation import examples
from plait.operations.parameters import Written

if TYPE_CHECKING:
    from plait.api.server import Listener

_PATH = click.Path(path_type=Path, readable=False)


def host_and_port(text: str) -> tuple[str, int]:
    """Split `HOST:PORT`, `HOST`, `:PORT` (all addresses) or `PORT` (loopback). Raises Invalid."""
    written = text.strip().removeprefix("https://").rstrip("/")
    if written.count(":") > 1 and "[" not in written:
        written = f"[{written}]"
    with suppress(ValueError):
        url = urlsplit(f"//127.0.0.1:{written}" if written.isdigit() else f"//{written}")
        if written and url.netloc.endswith(written) and url.username is None:
            host = (url.hostname or "0.0.0.0").encode("idna").decode()
            return host, DEFAULT_PORT if url.port is None else url.port
    raise Invalid(f"{text!r} is no address", f"write it like 192.0.2.1:{DEFAULT_PORT} or [::]:{DEFAULT_PORT}")


@click.group(
    invoke_without_command=True,
    epilog=examples(
        "plait api", "plait api --listen 192.0.2.1", "plait api --listen 127.0.0.1:8080 --no-tls"
    ),
)
@shared_options
@socket_option
@click.option(
    "--unix",
    type=_PATH,
    default="/run/plait-api/api.sock",
    show_default=True,
    help="Unix socket on which requests need no token.",
)
@click.option(
    "--listen",
    type=Written("address", host_and_port),
    metavar="HOST[:PORT]",
    help=f"Also listen on a TCP port, with TLS and tokens [default port: {DEFAULT_PORT}].",
)
@click.option(
    "--tls-cert", type=_PATH, help="TLS certificate in PEM format [default: one from the API's own CA]."
)
@click.option("--tls-key", type=_PATH, help="Private key [default: in the certificate's file].")
@click.option(
    "--no-tls",
    is_flag=True,
    help="Plain HTTP, only on loopback: behind a proxy or an SSH tunnel. "
    "X-Forwarded-For and -Proto are trusted.",
)
@click.option(
    "--state-dir",
    type=_PATH,
    default="/var/lib/plait-api",
    show_default=True,
    help="Folder for the API's own certificates and the audit log.",
)
@click.option("--audit-log", type=_PATH, help="Audit log [default: audit.log in --state-dir].")
@click.option(
    "--rate",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    metavar="N",
    help="Rate limit for each token, in requests per second.",
)
@click.pass_context
def api(
    ctx: click.Context,
    *,
    unix: Path,
    listen: tuple[str, int] | None,
    tls_cert: Path | None,
    tls_key: Path | None,
    no_tls: bool,
    state_dir: Path,
    audit_log: Path | None,
    rate: int,
) -> None:
    """Serve the REST API and the web UI until SIGTERM. Commands use it when PLAIT_SERVER names it."""
    if ctx.invoked_subcommand is not None:
        return
    from plait.agent import log
    from plait.api.access.audit import AuditLog
    from plait.api.server import Listener, serve
    from plait.cli.remote.terminal import RemoteTerminal

    if listen is None and (tls_cert or tls_key or no_tls):
        raise click.UsageError("the TLS options need a TCP port: add --listen")
    if no_tls and (tls_cert or tls_key):
        raise click.UsageError("--no-tls excludes --tls-cert and --tls-key")
    if listen is not None and no_tls and not is_loopback(listen[0]):
        raise click.UsageError(
            f"tokens would reach {listen[0]} in the clear: leave --no-tls out, or listen on 127.0.0.1"
        )
    log.configure()
    listener = None
    if listen is not None:
        listener = Listener(*listen) if no_tls else _with_tls(*listen, tls_cert, tls_key, state_dir)
    audit = AuditLog(audit_log or state_dir / "audit.log")
    os.close(audit.open())
    with suppress(KeyboardInterrupt):
        ctx.obj.wait(serve(ctx.obj, RemoteTerminal, unix=unix, listener=listener, audit=audit, rate=rate))


def _with_tls(
    host: str, port: int, certificate: Path | None, key: Path | None, state_dir: Path
) -> "Listener":
    from plait.api import tls
    from plait.api.server import Listener
    from plait.cluster.files import Paths

    if certificate is None and key is not None:
        raise click.UsageError("--tls-key needs --tls-cert")
    served = (
        tls.OwnCertificate(state_dir, host, time.time())
        if certificate is None
        else tls.SuppliedCertificate(Paths(certificate, key or certificate))
    )
    return Listener(host, port, tls.following(served), served)


api.add_command(token)
