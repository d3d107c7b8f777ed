"""The certificates by which this host reaches its store and its switch, and the cluster's managers."""

import ssl
import stat
import time
from asyncio import to_thread
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from cryptography import x509

from plait.agent.options.config import Config
from plait.cluster import options
from plait.cluster.certificates import DAY_S, each_of, is_signed_by
from plait.cluster.files import Files, Paths
from plait.doctor.facts import Facts
from plait.doctor.finding import Finding, Results, advice, error, warning
from plait.input_file import load_key_pair, read_key_pair

_WARN_DAYS = 21
"""Members renew with 30 days left. A certificate of a shorter life is reported in its last quarter."""
_RENEW = "'plait cluster renew', and check that plait-renew.timer runs"
_JOIN_AGAIN = "'plait cluster leave --force', delete this host on a manager, and join again"


async def certificates(facts: Facts) -> Results:
    """Certificates are valid and fit their keys, and other users can't read these."""
    files = member_files(facts.config)
    pairs = _pairs(facts.config, files)
    yield f"{', '.join(each.certificate.name for each in pairs)} read" if pairs else "none in use"
    for pair in pairs:
        for finding in judge(pair, files, now=time.time()):
            yield finding
    if files is not None and len(options.managers(files)) == 2:
        problem = "the cluster has two managers, and stops taking changes when either fails"
        yield advice(problem, "'plait cluster promote' a third host, or demote one")


def member_files(config: Config) -> Files | None:
    """Return the files of `plait cluster`; None on a host that is no member."""
    certificate = Path(_url_options(config).get("cert", ""))
    files = Files(certificate.parent.parent)
    return files if files.host.certificate == certificate and files.is_member else None


def judge(pair: Paths, files: Files | None, *, now: float) -> Iterator[Finding]:
    """Yield the problems of a certificate and its key; `files`: of the cluster that has issued it."""
    name, replace = pair.certificate, _JOIN_AGAIN if files else "have a new certificate issued"
    try:
        load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), name, pair.key)
        pem, _ = read_key_pair(name, pair.key)
        found = x509.load_pem_x509_certificate(pem)
        authorities = each_of(files.authorities.read_text()) if files else []
    except ssl.SSLError:
        yield error(f"{name} and {pair.key} are no certificate with its key", replace)
        return
    except (OSError, ValueError) as failure:
        yield error(f"{name} can't be used ({failure})", f"restore the file, or {replace}")
        return
    begins, ends = found.not_valid_before_utc, found.not_valid_after_utc
    if now > ends.timestamp():
        yield error(f"{name} expired at {_text(ends)}", f"if this host's clock is right, {replace}")
    elif now < begins.timestamp():
        yield error(f"{name} is not valid before {_text(begins)}", "set this host's clock")
    elif ends.timestamp() - now < min(_WARN_DAYS * DAY_S, (ends - begins).total_seconds() / 4):
        yield warning(f"{name} expires at {_text(ends)}", _RENEW if files else replace)
    if files and not any(is_signed_by(pem, each.encode()) for each in authorities):
        yield error(f"no CA in {files.authorities} has signed {name}", replace)
    if (mode := stat.S_IMODE(pair.key.stat().st_mode)) & stat.S_IROTH:
        # Other programs may read a key that is not the cluster's.
        close = partial(to_thread, pair.key.chmod, mode & ~stat.S_IRWXO) if files else None
        yield warning(f"all users can read {pair.key}", f"chmod o= {pair.key}", close)


def _pairs(config: Config, files: Files | None) -> list[Paths]:
    if files is not None:
        return [
            files.host,
            *((files.server, files.administrator, files.authority) if files.is_manager else ()),
        ]
    named = _url_options(config)
    pairs = ((named.get("cert"), named.get("key")), (config.tls_cert, config.tls_key))
    return [Paths(Path(certificate), Path(key)) for certificate, key in pairs if certificate and key]


def _url_options(config: Config) -> dict[str, str]:
    return dict(parse_qsl(urlsplit(config.store).query))


def _text(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"
