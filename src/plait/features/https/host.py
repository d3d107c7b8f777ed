"""The removal of the proxy from a host whose agent is stopped for good."""

from plait.agent.options.config import Config
from plait.features.https import unit
from plait.features.https.settings import namespace_of, settings_file, unfinished_file
from plait.net.devices import namespaces


def remove(config: Config) -> None:
    """Remove Caddy's unit, the namespace, and last the settings. The certificates stay."""
    if files := [each for each in (settings_file(config), unfinished_file(config)) if each.exists()]:
        unit.remove()
        namespaces.remove(namespace_of(config))
        for file in files:
            file.unlink()
