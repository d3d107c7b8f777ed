"""Metadata for guests: the addresses at which it is served, and the proxy to Nova."""

from dataclasses import dataclass
from typing import Annotated
from urllib.parse import urlsplit

from plait.agent.options.option import ConfigError, FeatureOptions, Option
from plait.model import checks


@dataclass(frozen=True, kw_only=True)
class MetadataOptions(FeatureOptions):
    """Options for the metadata service."""

    metadata_addresses: Annotated[
        tuple[str, ...],
        Option(
            "The addresses at which guests read their metadata over HTTP. For ports without metadata, they "
            "are ordinary addresses. Needs `host_services`.",
        ),
    ] = ("169.254.169.254", "fe80::a9fe:a9fe")
    metadata_proxy: Annotated[
        str | None,
        Option(
            "The metadata API of OpenStack's Nova, like `http://nova:8775`. It answers for guests whose "
            "metadata names an instance and a tenant.",
            automatic="none, this host serves all guests itself",
        ),
    ] = None
    metadata_proxy_secret: Annotated[
        str | None,
        Option(
            "The secret with which this host signs instance ids: `metadata_proxy_shared_secret` in "
            "`nova.conf`. Set it in the file, because other users can read a flag.",
            automatic="none",
            is_secret=True,
        ),
    ] = None

    def check(self) -> None:
        for address in self.metadata_addresses:
            try:
                asked = checks.ip(address)
            except checks.Invalid as error:
                raise ConfigError(f"option metadata_addresses: {error}") from None
            if asked.is_multicast or asked.is_unspecified or asked.is_loopback:
                raise ConfigError(
                    f"option metadata_addresses: guests can't connect to {address}",
                    "choose a unicast address",
                )
        if self.metadata_proxy is not None and not _is_url_of_server(self.metadata_proxy):
            raise ConfigError(
                f"option metadata_proxy = {self.metadata_proxy!r} is not a server's URL",
                "write it like http://nova:8775",
            )


OPTIONS = MetadataOptions


def _is_url_of_server(url: str) -> bool:
    try:
        parts = urlsplit(url)
        is_named = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    is_bare = parts.path in ("", "/") and not (parts.query or parts.fragment or parts.username)
    return parts.scheme in ("http", "https") and is_named and is_bare and url.isascii() and url.isprintable()
