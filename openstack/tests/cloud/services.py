"""Neutron's optional service plugins, configured as openstack/README.md shows."""

import configparser
import re
import signal
from pathlib import Path

from tests.cloud.api_server import Options
from tests.cloud.neutron import Neutron


def with_services(**defaults: str) -> Options:
    """Return the options that load the plugins, with further ones of the section DEFAULT."""
    page = (Path(__file__).parents[2] / "README.md").read_text()
    documented = configparser.ConfigParser(default_section="none")
    documented.read_string(re.findall(r"^```ini .*?\n(.*?)^```", page, re.M | re.S)[0])
    documented["DEFAULT"].update(defaults)
    return {name: documented[name] for name in documented.sections()}


def load_services(neutron: Neutron, **defaults: str) -> None:
    """Restart the API server with these options."""
    neutron.override(with_services(**defaults))
    neutron.kill(signal.SIGTERM)
    neutron.run()
