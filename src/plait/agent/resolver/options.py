"""Derive the resolver's settings from the agent's options and the host's own resolv.conf(5)."""

from pathlib import Path

from plait.agent.options.config import Config
from plait.dns.resolver import Settings
from plait.net import host_dns


def settings_of(config: Config) -> Settings:
    """Return the resolver's settings. They are read each time, because the host's servers may change."""
    zone = config.dns_zone.lower()
    if config.dns_upstreams:
        return Settings(zone, config.dns_ttl_s, config.dns_upstreams)
    return Settings(zone, config.dns_ttl_s, *host_dns.of_host())


def socket_of(config: Config) -> Path:
    """Return the path of the resolver's socket, which is beside the agent's own."""
    return config.socket.with_name(f"{config.socket.stem}.resolver.sock")
