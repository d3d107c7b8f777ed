"""`plait proxy setup`, `configure` and `remove`, which change this machine."""

import os
import re
import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from plait.cli.cluster.steps import check_root, refusals, say
from plait.cli.commands import local_command
from plait.cli.session import Session, shared_options, socket_option
from plait.features.https import syntax
from plait.features.https.settings import LETS_ENCRYPT, ProxySettings
from plait.model.checks import Invalid
from plait.operations.results import Result, named
from plait.runtime.input_file import read_pem, read_text

_STARTS_WITHIN_S = 20
_CERTIFICATES_A_WEEK = 5
"""Source: https://letsencrypt.org/docs/rate-limits/, "New Certificates per Exact Set of Identifiers"."""
# Caddy expands placeholders in braces in both values.
_URL = re.compile(r"https://[^\s{}/]+(/[^\s{}]*)?")
_EMAIL = re.compile(r"[^\s{}@]+@[^\s{}@]+")


def _options(command: Any) -> Any:
    return shared_options(socket_option(command))


@local_command(
    "plait proxy setup --email ops@example.com",
    "plait proxy setup --ca https://ca.example.com/directory --ca-file ca.pem",
    options=_options,
)
@click.option("--email", metavar="ADDRESS", help="The contact of the account at the CA; '' removes it.")
@click.option("--ca", metavar="URL", help="The CA's ACME directory [default: Let's Encrypt].")
@click.option(
    "--ca-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The certificate that verifies a private --ca, in PEM.",
)
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False, resolve_path=True),
    help="Use no systemd: keep Caddy's files here, and print the command that runs it.",
)
@click.option(
    "--certificate",
    "certificates",
    multiple=True,
    metavar="FILE[,KEY]",
    help="An own certificate and its key in PEM, for all names that it covers; repeatable; '' removes all.",
)
@click.option(
    "--trusted-proxy",
    "trusted_proxies",
    multiple=True,
    metavar="PREFIX",
    help="A CDN or proxy in front, whose X-Forwarded-For is believed; repeatable; '' removes all.",
)
@click.option(
    "--access-log/--no-access-log", "has_access_log", default=None, help="Log each request to the journal."
)
@click.option(
    "--http-port",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="The host's port for HTTP, behind another proxy [default: 80].",
)
@click.option(
    "--https-port",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="The host's port for HTTPS, behind another proxy [default: 443].",
)
def setup(
    session: Session,
    *,
    email: str | None,
    ca: str | None,
    ca_file: Path | None,
    directory: Path | None,
    certificates: Sequence[str],
    trusted_proxies: Sequence[str],
    **plain: Any,
) -> None:
    """Install and start Caddy, and publish it at this host's ports 80 and 443.

    This accepts the CA's terms of service. If you run it again, the certificates stay, and so do the settings
    that you leave out.
    """
    from plait.features.https import unit

    if ca is not None and not _URL.fullmatch(ca):
        raise click.UsageError(f"--ca {ca!r} is not an ACME directory: give a URL that begins with https://")
    if email and not _EMAIL.fullmatch(email):
        raise click.UsageError(f"--email {email!r} is not an address: write it like ops@example.com")
    root = None if ca_file is None else _certificate(ca_file)
    given = {name: value for name, value in plain.items() if value is not None}
    if certificates:
        given["certificates"] = [_certificate_files(text) for text in certificates if text]
    if trusted_proxies:
        given["trusted_proxies"] = [
            _proxy_prefix(word) for text in trusted_proxies for word in text.replace(",", " ").split()
        ]
    check_root()
    shown = _ask(session, "proxy")
    if shown.get("is_confined"):
        raise click.ClickException(f"the confined host {shown['host']} can't run a proxy: use another host")
    if directory is None and shown["settings"] and shown["settings"]["run_dir"] != str(unit.RUN_DIR):
        directory = Path(shown["settings"]["run_dir"])
    if directory is None and not unit.has_systemd():
        raise click.ClickException("this machine has no systemd to run Caddy: give --directory")
    run_dir, folder = str(directory or unit.RUN_DIR), directory or unit.CONFIGURATION
    settings = msgspec.convert({**(shown["settings"] or {}), **given, "run_dir": run_dir}, ProxySettings)
    if settings.http_port == settings.https_port:
        raise click.UsageError(f"HTTP and HTTPS both have port {settings.http_port}: give each its own")
    if ca not in (None, settings.ca):
        settings = replace(settings, ca=ca, ca_file=None)
    if email is not None:
        settings = replace(settings, email=email or None)
    if root is not None:
        settings = replace(settings, ca_file=str(unit.ca_file(folder, root)))
    with refusals():
        if directory is None:
            unit.install_caddy(say)
        _ask(session, "proxy setup", **msgspec.to_builtins(settings))
        unit.write_files(folder, settings, root)
        for warning in _warnings(settings, _ask(session, "proxy")["proxies"]):
            say(f"warning: {warning}")
        if directory is None:
            say(f"start {unit.UNIT}")
            unit.start(shown["namespace"])
            _wait_until_serving(session)
        else:
            say(f"run Caddy by: {shlex.join(unit.command(directory, shown['namespace']))}")
        for remark in _ask(session, "proxy").get("remarks", ()) if settings.certificates else ():
            say(f"warning: {remark}")
    session.send(named({"name": shown["host"]}))


def _certificate_files(text: str) -> tuple[str, str]:
    """Links are not resolved, because certbot renews a certificate by changing them."""
    chain, _, key = text.partition(",")
    return _absolute(chain), _absolute(key if key.strip() else chain)


def _absolute(file: str) -> str:
    """No shell expands ~ behind a comma."""
    return os.path.abspath(file if os.path.exists(file) else os.path.expanduser(file.strip()))


def _proxy_prefix(text: str) -> str:
    remedy = "write it like 192.0.2.7 or 192.0.2.0/24"
    with suppress(Invalid):
        if "/" in (prefix := syntax.client(text)):
            return prefix
    raise click.UsageError(f"--trusted-proxy {text!r} can't be read: {syntax.meant_prefix(text) or remedy}")


def _warnings(settings: ProxySettings, proxies: int) -> Iterator[str]:
    from plait.features.https.caddyfile import installed_version

    if (version := installed_version()) is not None and version < (2, 8):
        lacks = "closes all WebSockets whenever a site changes, and " if version < (2, 7) else ""
        yield (
            f"Caddy {version[0]}.{version[1]} {lacks}can't tell the clients behind a CDN apart: install a "
            "current one (https://caddyserver.com/docs/install), and run this command again"
        )
    if settings.ca == LETS_ENCRYPT and 2 * proxies > _CERTIFICATES_A_WEEK:
        yield (
            f"each of {proxies} proxies orders its own certificates, and Let's Encrypt issues only "
            f"{_CERTIFICATES_A_WEEK} for a name in 7 days: set up or rebuild no more proxies than that in a "
            "week, or use --certificate"
        )


@local_command(
    "plait proxy configure shop.example.com --file shop.caddy",
    "plait proxy configure shop.example.com --remove",
    options=_options,
)
@click.argument("name")
@click.option(
    "-f", "--file", type=click.Path(path_type=Path, dir_okay=False), help="Directives of a Caddyfile."
)
@click.option("--remove", "is_removed", is_flag=True, help="Remove the site's own configuration.")
def configure(session: Session, name: str, file: Path | None, is_removed: bool) -> None:
    """Add Caddy's own directives to a host name on this host, or print those that it has.

    They run after the checks of clients and passwords, and before the request is forwarded. Directives that
    Caddy finds invalid change nothing.
    """
    from plait.features.https.caddyfile import translate

    if file is not None and is_removed:
        raise click.UsageError("--file and --remove exclude each other")
    name = syntax.host_name(name)
    check_root()
    shown = _ask(session, "proxy")
    if shown["settings"] is None:
        raise click.ClickException("this host has no proxy: run 'plait proxy setup' first")
    custom = shown["settings"]["custom"]
    if file is not None:
        with refusals():
            custom[name] = msgspec.to_builtins(translate(read_text(file), str(file)))
    elif name not in custom:
        raise click.ClickException(f"{name} has no own configuration on this host: --file adds one")
    elif is_removed:
        del custom[name]
    else:
        text = custom[name]["text"]
        return session.send(Result({"name": name, "text": text}, text.splitlines()))
    _ask(session, "proxy setup", **shown["settings"])
    if refusal := _ask(session, "proxy")["refused"].get(name):
        raise click.ClickException(refusal)
    return session.send(named({"name": name}))


@local_command("plait proxy remove", options=_options)
@click.option("--purge", is_flag=True, help="Also delete the certificates and their keys.")
def remove(session: Session, purge: bool) -> None:
    """Stop this host's proxy, and free its ports. The package caddy stays installed."""
    from plait.features.https import unit

    check_root()
    host = _ask(session, "proxy")["host"]
    with refusals():
        unit.remove()
        _ask(session, "proxy remove")
        if purge:
            unit.delete_certificates()
    if unit.CERTIFICATES.exists():
        say(f"stays: {unit.CERTIFICATES}, with the certificates for the next set-up: --purge deletes it")
    session.send(named({"name": host}))


def _ask(session: Session, what: str, **request: Any) -> Any:
    return session.wait(session.ask(what, **request))


def _certificate(file: Path) -> bytes:
    """Return the certificates in a PEM file, without any key that it may have. Raises ClickException."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        with refusals():
            found = x509.load_pem_x509_certificates(read_pem(file))
    except ValueError:
        raise click.ClickException(f"--ca-file {file} has no certificate in PEM: give the CA's") from None
    return b"".join(each.public_bytes(Encoding.PEM) for each in found)


def _wait_until_serving(session: Session) -> None:
    deadline = time.monotonic() + _STARTS_WITHIN_S
    while (state := _ask(session, "proxy")["state"]) != "ok":
        if time.monotonic() > deadline:
            raise click.ClickException(state)
        time.sleep(0.2)
