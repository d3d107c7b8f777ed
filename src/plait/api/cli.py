"""`plait api`, and its tokens."""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict
from urllib.parse import urlsplit

import click

from plait.api.access import tokens
from plait.api.access.tokens import Caller, Role, Token
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import SECONDS, OneOf, Written
from plait.cli.remote.client import DEFAULT_PORT, is_loopback
from plait.cli.rendering.output import Columns
from plait.cli.session import DEFAULT_PROJECT, Session, shared_options, socket_option
from plait.intent.cluster.silent_hosts import utc_text
from plait.model.checks import Invalid
from plait.store import keys
from plait.store.api import Reader

if TYPE_CHECKING:
    from plait.api.server import Listener
    from plait.intent import Intent

_LONGEST_S = 3650 * 86400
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
    raise Invalid(f"{text!r} is no address: write it like 192.0.2.1:{DEFAULT_PORT} or [::]:{DEFAULT_PORT}")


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
@click.option("--tls-cert", type=_PATH, help="TLS certificate in PEM format [default: a self-signed one].")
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
    help="Folder for the self-signed certificate and the audit log.",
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
        ctx.obj.wait(serve(ctx.obj, unix=unix, listener=listener, audit=audit, rate=rate))


def _with_tls(
    host: str, port: int, certificate: Path | None, key: Path | None, state_dir: Path
) -> "Listener":
    from plait.api import tls
    from plait.api.server import Listener

    if certificate is None:
        if key is not None:
            raise click.UsageError("--tls-key needs --tls-cert")
        certificate, key = tls.own_certificate(state_dir, host)
    return Listener(host, port, tls.context(certificate, key or certificate), certificate)


class TokenRow(TypedDict):
    """A token. `scope` is its project; null means all projects and the cluster."""

    name: str
    role: str
    scope: str | None
    expires: str | None


class NewToken(TokenRow):
    """A new token with its secret, which is shown only once."""

    token: str


@api.group()
def token() -> None:
    """Manage API tokens. Every request to the API's TCP port needs one."""


@token.command(
    epilog=examples(
        "plait api token create ci --role member --project shop --lasts 90d",
        "plait api token create wall --role reader --all-projects",
    )
)
@shared_options
@click.argument("name")
@click.option(
    "--role",
    type=OneOf(Role),
    required=True,
    help="An admin may do everything, a member may change one project, and a reader may read it.",
)
@click.option("-A", "--all-projects", is_flag=True, help="Let a reader see all projects, and the hosts.")
@click.option(
    "--lasts",
    "lasts_s",
    type=SECONDS,
    help="Lifetime of the token, like 12h or 90d [default: until deleted].",
)
@answers(NewToken)
@click.pass_obj
def create(session: Session, name: str, *, role: str, all_projects: bool, lasts_s: float | None) -> None:
    """Create a token, and print it. The store keeps only its hash."""
    if all_projects and role == Role.MEMBER:
        raise click.UsageError("a member has one project: leave --all-projects out, or choose --role admin")
    if role == Role.ADMIN and session.project != DEFAULT_PROJECT and not all_projects:
        raise click.UsageError(
            f"an admin has all projects, not only {session.project!r}: "
            "choose --role member, or add --all-projects"
        )
    if lasts_s is not None and not 0 < lasts_s <= _LONGEST_S:
        raise click.UsageError(f"a token can't last {lasts_s:g} s: choose 1s to 3650d, or leave --lasts out")
    caller = Caller(name, Role(role), None if all_projects or role == Role.ADMIN else session.project)
    expires_at = None if lasts_s is None else time.time() + lasts_s
    made, text = session.run(lambda intent: tokens.create(intent.store, caller, expires_at=expires_at))
    session.printer.answer(NewToken(**_row(made), token=text), [text], of="token")


@token.command(name="list", epilog=examples("plait api token list"))
@shared_options
@list_options(
    ListOf(
        TokenRow,
        Columns(("name", "role", "scope", "expires")),
        key=("name",),
        in_short=lambda row: {**row, "scope": row["scope"] or "(all projects)"},
    )
)
def list_(listed: Listing) -> None:
    """List all tokens."""

    async def work(store: Reader, _: str | None) -> list[TokenRow]:
        return [_row(each) for each in await tokens.every(store)]

    async def of_page(_: "Intent", some: Sequence[Token]) -> list[TokenRow]:
        return [_row(each) for each in some]

    listed.pages = Pages(lambda walk: walk.records(Token, keys.API_TOKENS), of_page)
    listed.read(work)


@token.command(epilog=examples("plait api token delete ci"))
@shared_options
@click.argument("name")
@answers(list[TokenRow])
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a token. Its streams end at once."""
    session.printer.deleted("token", [_row(session.run(lambda intent: tokens.delete(intent.store, name)))])


def _row(token: Token) -> TokenRow:
    return TokenRow(
        name=token.name, role=str(token.role), scope=token.project, expires=utc_text(token.expires_at)
    )
