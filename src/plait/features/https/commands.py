"""`plait proxy setup` and `plait proxy remove`, which change this machine."""

import re
import shlex
import time
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from plait.cli.cluster.steps import check_root, refusals, say
from plait.cli.commands import local_command
from plait.cli.session import Session, shared_options, socket_option
from plait.features.https.settings import ProxySettings
from plait.input_file import read_text
from plait.operations.results import named

_STARTS_WITHIN_S = 20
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
def setup(
    session: Session, email: str | None, ca: str | None, ca_file: Path | None, directory: Path | None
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
    check_root()
    if directory is None and not unit.has_systemd():
        raise click.ClickException("this machine has no systemd to run Caddy: give --directory")
    shown = _ask(session, "proxy")
    run_dir, folder = str(directory or unit.RUN_DIR), directory or unit.CONFIGURATION
    settings = msgspec.convert({**(shown["settings"] or {}), "run_dir": run_dir}, ProxySettings)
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
        if directory is None:
            say(f"start {unit.UNIT}")
            unit.start(shown["namespace"])
            _wait_until_serving(session)
        else:
            say(f"run Caddy by: {shlex.join(unit.command(directory, shown['namespace']))}")
    session.send(named({"name": shown["host"]}))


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
            found = x509.load_pem_x509_certificates(read_text(file).encode())
    except ValueError:
        raise click.ClickException(f"--ca-file {file} has no certificate in PEM: give the CA's") from None
    return b"".join(each.public_bytes(Encoding.PEM) for each in found)


def _wait_until_serving(session: Session) -> None:
    deadline = time.monotonic() + _STARTS_WITHIN_S
    while (state := _ask(session, "proxy")["state"]) != "ok":
        if time.monotonic() > deadline:
            raise click.ClickException(state)
        time.sleep(0.2)
