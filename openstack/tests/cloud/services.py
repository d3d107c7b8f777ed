"""Neutron's optional service plugins, configured as openstack/README.md shows."""

import configparser
import re
import signal
from pathlib import Path

from tests.cloud.neutron import Neutron


def load_services(neutron: Neutron, **defaults: str) -> None:
    """Restart the API server with the plugins, and with further options of the section DEFAULT."""
    page = (Path(__file__).parents[2] / "README.md").read_text()
    documented = configparser.ConfigParser(default_section="none")
    documented.read_string(re.findall(r"^```ini .*?\n(.*?)^```", page, re.M | re.S)[0])
    documented["DEFAULT"].update(defaults)
    neutron.override({name: documented[name] for name in documented.sections()})
    neutron.kill(signal.SIGTERM)
    neutron.run()
