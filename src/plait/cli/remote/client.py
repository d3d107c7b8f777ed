"""Sends a command line to the API's server, and prints its output as if the command had run here."""

import os
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple
from urllib.parse import SplitResult, urlsplit

import click
import msgspec

from plait.api.protocol import FOLDER, HEARTBEAT_S, PATH, Call, Exit, Output
from plait.cli.commands import OperationCommand, check_options
from plait.cli.session import Session
from plait.operations.parameters import File
from plait.runtime.input_file import read_text

DEFAULT_PORT = 7951
CONNECT_S = 10.0
_LONGEST_PROBLEM = 1 << 16


class CommandLine(NamedTuple):
    """A command line, read up to its command. `name` is the command's own: "port list" for `port ls`."""

    name: str
    command: click.Command
    parent: click.Context | None
    rest: list[str]

    def parse(self) -> click.Context:
        """Read the command's options, and the files that they name. Raises UsageError, Exit after --help."""
        return self.command.make_context(self.name.rpartition(" ")[2], list(self.rest), self.parent)


def find_command(root: click.Group, args: Sequence[str], session: Session) -> CommandLine:
    """Return the command that `args` name, without running anything. Raises UsageError, Exit after --help."""
    check_options(click.Context(root, None, "plait", obj=session), args)
    line = CommandLine("", root, None, list(args))
    while isinstance(group := line.command, click.Group):
        word = line.name.rpartition(" ")[2] or "plait"
        ctx = group.context_class(group, line.parent, word, obj=session, **group.context_settings)
        # A group's own `parse_args` keeps the next word to itself.
        with ctx.scope(cleanup=False):
            rest = click.Command.parse_args(group, ctx, list(line.rest))
        if not rest:
            break
        _, command, rest = group.resolve_command(ctx, rest)
        assert command is not None
        line = CommandLine(f"{line.name} {command.name}".strip(), command, ctx, rest)
    return line


def forward(root: click.Group, args: Sequence[str], session: Session) -> int | None:
    """Run an operation on the server and return its exit code; None for others. Raises ClickException."""
    try:
        line = find_command(root, args, session)
        if not isinstance(line.command, OperationCommand):
            return None
        ctx = line.parse()
    except click.exceptions.Exit as helped:
        return helped.exit_code
    if not session.uses_server:
        return None

    def call(words: Sequence[str] = args, take: Callable[[Output], None] = _print) -> int:
        files = dict(session.files.named)
        if files and (folder := session.files.folder) is not None:
            files[FOLDER] = [File(folder, b"")]
        with session.progress(ctx):
            return _answer(Call(list(words), files, session.chosen_project, session.width), take)

    return line.command.forward(ctx, call)


def _print(output: Output) -> None:
    click.echo(output.data, nl=False, err=output.is_error)


def _answer(call: Call, take: Callable[[Output], None]) -> int:
    for frame in send(call):
        if isinstance(frame, Output):
            take(frame)
        elif frame.error is not None:
            is_usage = frame.code == click.UsageError.exit_code
            raise click.UsageError(frame.error) if is_usage else click.ClickException(frame.error)
        else:
            return frame.code
    raise _broken()


def listed(command: str, project: str | None) -> list[str]:
    """Return the names that `plait COMMAND list` has on the server. Raises ClickException."""
    frames = send(Call([command, "list", "--quiet"], project=project))
    return b"".join(each.data for each in frames if isinstance(each, Output)).decode().split()


def send(call: Call) -> Iterator[Output | Exit]:
    """Yield the server's answer to a call. Raises ClickException."""
    try:
        body = msgspec.json.encode(call)
    except UnicodeEncodeError as error:
        raise click.UsageError(f"{error.object!r} is not UTF-8: correct it") from None
    url = server_url()
    headers = {"Content-Type": "application/json", **authorization()}
    with closing(connect(url)) as connection:
        try:
            # A server that refuses a large request closes early; its response has the reason.
            with suppress(BrokenPipeError):
                connection.request("POST", path_at(url, PATH), body, headers)
            response = connection.getresponse()
            if response.headers.get_content_type() != "application/x-ndjson":
                raise refusal(response.status, response.read(_LONGEST_PROBLEM))
            for line in filter(bytes.strip, response):
                yield msgspec.json.decode(line, type=Output | Exit)
        except (OSError, HTTPException, msgspec.DecodeError):
            raise _broken() from None


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _server() -> str:
    return os.environ["PLAIT_SERVER"].strip()


def server_url() -> SplitResult:
    """Return the server's URL. A path is a unix socket; a bare host has TLS, and the API's own port."""
    text = _server()
    with suppress(ValueError):
        url = urlsplit(text if "://" in text or text.startswith(("/", "unix:")) else f"//{text}")
        if url.scheme in ("", "unix") and url.path and not url.netloc:
            return url._replace(scheme="unix")
        if url.scheme == "http" and not is_loopback(url.hostname or ""):
            raise click.ClickException(f"PLAIT_SERVER={text} would send the token in the clear: use https://")
        if url.hostname and url.port != 0 and url.scheme in ("", "http", "https"):
            return url
    raise click.ClickException(
        f"PLAIT_SERVER={text!r} is not a server address: write https://HOST:{DEFAULT_PORT}, or the "
        "path of its socket"
    )


def address_of(url: SplitResult) -> tuple[str, int]:
    return url.hostname or "localhost", url.port or {"https": 443, "http": 80}.get(url.scheme, DEFAULT_PORT)


def path_at(url: SplitResult, path: str) -> str:
    """Return a path of the API at the server, which a proxy may serve below a prefix."""
    return ("" if url.scheme == "unix" else url.path.rstrip("/")) + path


def uses_tls(url: SplitResult) -> bool:
    return url.scheme in ("", "https")


def connect(url: SplitResult) -> HTTPConnection:
    """Return an open connection to the server. Raises ClickException."""
    host, port = address_of(url)
    with connecting():
        if uses_tls(url):
            connection: HTTPConnection = HTTPSConnection(host, port, timeout=CONNECT_S, context=tls_context())
        else:
            connection = HTTPConnection(host, port, timeout=CONNECT_S)
        if url.scheme == "unix":
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(url.path)
        else:
            connection.connect()
    connection.sock.settimeout(4 * HEARTBEAT_S)
    return connection


@contextmanager
def connecting() -> Iterator[None]:
    """Raise ClickException with the remedy if the block can't connect to the server."""
    try:
        yield
    except ssl.SSLCertVerificationError as error:
        from plait.net.transport.stream import OUTSIDE_LIFETIME

        remedy = (
            "set PLAIT_CA to the file that 'plait api' names, and use a host name that the certificate has"
        )
        if error.verify_code in OUTSIDE_LIFETIME:
            remedy = "check this machine's clock, then run 'plait doctor certificates' on the server"
        reason = error.verify_message.rstrip(".")
        raise click.ClickException(
            f"the certificate of {_server()} is refused ({reason}): {remedy}"
        ) from None
    except (OSError, HTTPException, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or str(error) or "timed out"
        raise click.ClickException(
            f"server {_server()} does not answer ({reason}): start 'plait api' there, or correct PLAIT_SERVER"
        ) from None


def tls_context() -> ssl.SSLContext:
    if not (authority := os.environ.get("PLAIT_CA")):
        return ssl.create_default_context()
    try:
        return ssl.create_default_context(cafile=Path(authority).expanduser())
    except OSError:
        raise click.ClickException(
            f"PLAIT_CA={authority} is not a readable certificate: name a PEM file, in UTF-8 and not UTF-16"
        ) from None


def authorization() -> dict[str, str]:
    token = os.environ.get("PLAIT_TOKEN", "").strip()
    if not token and (path := os.environ.get("PLAIT_TOKEN_FILE")):
        try:
            token = read_text(Path(path).expanduser()).strip()
        except OSError as error:
            raise click.ClickException(f"PLAIT_TOKEN_FILE={path} can't be read: {error.strerror}") from None
    if not (token.isascii() and token.isprintable()):
        raise click.ClickException(
            "the token is not one line of ASCII: copy it from 'plait api token create'"
        )
    return {"Authorization": f"Bearer {token}"} if token else {}


def refusal(status: int, body: bytes) -> click.ClickException:
    """Return the error for a response that refuses a request."""
    with suppress(msgspec.DecodeError, KeyError):
        return click.ClickException(str(msgspec.json.decode(body, type=dict)["detail"]))
    return click.ClickException(
        f"{_server()} answers with status {status}, unlike 'plait api': correct PLAIT_SERVER"
    )


def _broken() -> click.ClickException:
    return click.ClickException(
        f"the connection to {_server()} ended before the command did: look at the result before you repeat it"
    )
