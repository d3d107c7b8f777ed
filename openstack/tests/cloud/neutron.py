"""Neutron, configured by the files that docs/how-to/openstack.md shows."""

import re
from pathlib import Path

import openstack
from openstack.network.v2._proxy import Proxy

from plait.lab.journal import Journal
from plait.lab.switch import run
from tests.cloud import tables
from tests.cloud.api_server import BIN, ApiServer, Options

DOCUMENTATION = Path(__file__).parents[3] / "docs/how-to/openstack.md"
_OVERRIDES = "test.conf"
_FIRST = "first.conf"


class Neutron(ApiServer):
    """`options` go before those of the documentation."""

    def __init__(self, directory: Path, journal: Journal, options: Options) -> None:
        super().__init__("neutron", "neutron.wsgi.api:application", directory / "neutron", journal, workers=2)
        documented = dict(
            re.findall(r"^```ini /etc/neutron\S*/(\S+)\n(.*?)^```", DOCUMENTATION.read_text(), re.M | re.S)
        )
        for name, text in documented.items():
            (self.directory / name).write_text(text)
        self.configure(_OVERRIDES, options)
        self.override({})
        self._database = str(options["database"]["connection"])
        self._files = (*documented, _OVERRIDES, _FIRST)

    def override(self, options: Options) -> None:
        """Put these options before all others, in place of earlier ones. They hold from the next start on."""
        self.configure(_FIRST, options)

    @property
    def config(self) -> list[str]:
        """The options by which a command gets this configuration."""
        return [f"--config-file={self.directory / name}" for name in self._files]

    def migrate(self) -> None:
        """Make the tables."""
        command = [str(BIN / "neutron-db-manage"), *self.config, "upgrade", "heads"]
        tables.create(self._database, lambda: run(command, timeout_s=300))

    def run(self) -> None:
        """Start the workers, and wait until they answer."""
        files = {"OS_NEUTRON_CONFIG_FILES": ";".join(self._files)}
        self.start({"OS_NEUTRON_CONFIG_DIR": str(self.directory), **files})

    def check(self, *options: str) -> None:
        """Compare all of Neutron with all of Plait. Raises CommandError that names what differs."""
        run([str(BIN / "plait-neutron"), "sync", "--check", *options, *self.config])

    def former_ports(self, *options: str) -> list[str]:
        """Return the ids of the former back end's ports that can be deleted."""
        return run([str(BIN / "plait-neutron"), "former-ports", *options, *self.config]).split()

    def connect(self) -> Proxy:
        """Return a client that may do everything, for a Neutron without Keystone."""
        connection = openstack.connect(
            load_envvars=False, load_yaml_config=False, auth_type="none", auth={"endpoint": self.url}
        )
        return connection.network
