"""Keystone: the users of the cloud."""

from pathlib import Path

import openstack
from openstack.connection import Connection

from plait.lab.journal import Journal
from plait.lab.switch import run
from tests.cloud.api_server import BIN, ApiServer, Options

PASSWORD = "secret"
"""The password of all users, each of whom exists for one test run."""


class Keystone(ApiServer):
    """With an administrator `admin`, and `neutron` for Neutron itself."""

    def __init__(self, directory: Path, journal: Journal, database: str) -> None:
        super().__init__("keystone", "keystone.wsgi.api:application", directory / "keystone", journal)
        repository = self.directory / "keys"
        repository.mkdir(mode=0o700)
        keys = {"key_repository": repository}
        self.configure(
            "keystone.conf",
            {
                "database": {"connection": database},
                "fernet_tokens": keys,
                "credential": keys,
                "cache": {"enabled": True, "backend": "dogpile.cache.memory"},
                # The default takes a second for each new user and each login.
                "identity": {"password_hash_rounds": 4},
            },
        )

    def run(self, neutron: str) -> None:
        """Make the tables and users, and start. `neutron` is the URL of its API."""
        self._manage("db_sync")
        self._manage("fernet_setup", "--keystone-user=root", "--keystone-group=root")
        self._manage(
            "bootstrap",
            f"--bootstrap-password={PASSWORD}",
            "--bootstrap-region-id=RegionOne",
            f"--bootstrap-public-url={self.url}/v3",
            f"--bootstrap-internal-url={self.url}/v3",
        )
        self.start({"OS_KEYSTONE_CONFIG_DIR": str(self.directory)})
        self._register(neutron)

    def connect(self) -> Connection:
        """Return the administrator's client of all services."""
        return openstack.connect(
            load_envvars=False,
            load_yaml_config=False,
            auth_url=f"{self.url}/v3",
            username="admin",
            password=PASSWORD,
            project_name="admin",
            user_domain_name="Default",
            project_domain_name="Default",
        )

    @property
    def for_neutron(self) -> Options:
        """Neutron's options, so that it lets Keystone's users in."""
        return {
            "DEFAULT": {"auth_strategy": "keystone"},
            "keystone_authtoken": {
                "auth_url": self.url,
                "auth_type": "password",
                "username": "neutron",
                "password": PASSWORD,
                "project_name": "service",
                "user_domain_name": "Default",
                "project_domain_name": "Default",
            },
        }

    def _manage(self, *command: str) -> None:
        config = f"--config-file={self.directory / 'keystone.conf'}"
        run([str(BIN / "keystone-manage"), config, *command], timeout_s=300)

    def _register(self, neutron: str) -> None:
        """Make Neutron's user and endpoint."""
        identity = self.connect().identity
        project = identity.create_project(name="service", domain_id="default")
        user = identity.create_user(name="neutron", password=PASSWORD, domain_id="default")
        for role in ("admin", "service"):
            found = identity.find_role(role) or identity.create_role(name=role)
            identity.assign_project_role_to_user(project, user, found)
        self.add_service("neutron", "network", neutron)

    def add_service(self, name: str, kind: str, url: str) -> None:
        """Put a service into the catalog."""
        identity = self.connect().identity
        service = identity.create_service(name=name, type=kind)
        identity.create_endpoint(service_id=service.id, interface="public", region_id="RegionOne", url=url)
