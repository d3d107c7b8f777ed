"""A cloud with real Keystone, Glance, Placement, Nova and Neutron. Each host runs nova-compute and libvirtd.

All APIs listen on loopback, here and in the hosts' namespaces. The hosts share the folder of instances.
Only h1 has an uplink, so a migration changes how a floating IP is served.
"""

import shutil
import sys
from pathlib import Path

from plait.lab.lab import Lab
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from tests.cloud.api_server import BIN, ApiServer, Options
from tests.cloud.cloud import neutron_options
from tests.cloud.commands import run_commands
from tests.cloud.daemons import Daemons, start_rabbitmq
from tests.cloud.database import Database
from tests.cloud.keystone import PASSWORD, Keystone
from tests.cloud.neutron import Neutron
from tests.cloud.nova import SECRET
from tests.support.daemons.libvirt import Libvirt

_ETC = Path(sys.prefix, "etc")


class Deployment:
    """After `start`, `api` is the administrator's client. The lab ends all processes."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._daemons = Daemons(lab, "daemons")
        self._database = database = Database(lab.directory, lab.journal)
        database.start()
        self._keystone = keystone = Keystone(lab.directory, lab.journal, database.create("keystone"))
        self._user = keystone.for_neutron["keystone_authtoken"]
        self._glance, self._placement, self._nova, self._metadata = servers = [
            ApiServer(name, f"{module}:application", lab.directory / name, lab.journal)
            for name, module in (
                ("glance", "glance.wsgi.api"),
                ("placement", "placement.wsgi.api"),
                ("nova", "nova.wsgi.osapi_compute"),
                ("metadata", "nova.wsgi.metadata"),
            )
        ]
        options = {**neutron_options(lab, database, "", keystone.for_neutron), "nova": self._user}
        self.neutron = Neutron(lab.directory, lab.journal, {**options, "placement": self._user})
        self._urls = {
            name: database.create(name) for name in ("glance", "placement", "api", "cell0", "cell1")
        }
        self._hypervisors = [Libvirt(host) for host in lab.hosts.values()]
        self._nova_conf = f"--config-file={self._nova.directory / 'nova.conf'}"
        for server in (keystone, self.neutron, *servers):
            for host in lab.hosts.values():
                server.listen_in(host.namespace)

    def start(self) -> None:
        """Start all services, and wait until Nova can place machines on all hosts."""
        self._start_keystone()
        self._start_glance()
        self._start_placement()
        self._start_network()
        hosts = (host.namespace for host in self.lab.hosts.values())
        self._configure_nova(start_rabbitmq(self._daemons, self.lab.settings.fabric, *hosts))
        self._start_nova()
        for each in self._hypervisors:
            each.start()
            self._start_compute(each)
        self._discover_hosts()

    def run(self, *commands: str) -> None:
        """Run commands of `openstack` as the administrator. Raises CommandError."""
        login = {**self._user, "username": "admin", "project_name": "admin", "password": PASSWORD}
        run_commands(commands, {f"OS_{name.upper()}": str(value) for name, value in login.items()})

    def _start_keystone(self) -> None:
        self._keystone.run(self.neutron.url)
        self._keystone.add_service("glance", "image", self._glance.url)
        self._keystone.add_service("placement", "placement", self._placement.url)
        self._keystone.add_service("nova", "compute", f"{self._nova.url}/v2.1")
        self.api = self._keystone.connect()

    def _start_glance(self) -> None:
        folder = self._glance.directory
        stores = ("files", "os_glance_staging_store", "os_glance_tasks_store")
        options: Options = {
            "DEFAULT": {"enabled_backends": "files:file"},
            "database": {"connection": self._urls["glance"]},
            "keystone_authtoken": self._user,
            "paste_deploy": {"flavor": "keystone"},
            "glance_store": {"default_backend": "files"},
            **{name: {"filesystem_store_datadir": folder / name} for name in stores},
        }
        self._glance.configure("glance-api.conf", options)
        shutil.copy(_ETC / "glance/glance-api-paste.ini", folder)
        run([str(BIN / "glance-manage"), f"--config-file={folder}/glance-api.conf", "db_sync"], timeout_s=300)
        self._glance.start({"OS_GLANCE_CONFIG_DIR": str(folder)})

    def _start_placement(self) -> None:
        database = {"connection": self._urls["placement"], "sync_on_startup": True}
        self._placement.configure(
            "placement.conf", {"placement_database": database, "keystone_authtoken": self._user}
        )
        self._placement.start({"OS_PLACEMENT_CONFIG_DIR": str(self._placement.directory)})

    def _start_network(self) -> None:
        metadata = {"metadata_proxy": self._metadata.url, "metadata_proxy_secret": SECRET}
        self.lab.host("h2").start_agent(bridge_mappings=None, **metadata)
        self.lab.start_agents(timeout_s=90, **metadata)
        self.neutron.migrate()
        self.neutron.run()

    def _configure_nova(self, transport_url: str) -> None:
        folder = self._nova.directory
        (folder / "instances").mkdir(exist_ok=True)
        shutil.copy(_ETC / "nova/api-paste.ini", folder)
        options: Options = {
            "DEFAULT": {
                "transport_url": transport_url,
                "my_ip": "127.0.0.1",
                "state_path": folder,
                "instances_path": folder / "instances",
            },
            "api_database": {"connection": self._urls["api"]},
            "database": {"connection": self._urls["cell1"]},
            "oslo_concurrency": {"lock_path": folder / "locks"},
            "keystone_authtoken": self._user,
            "placement": self._user,
            "neutron": {**self._user, "service_metadata_proxy": True, "metadata_proxy_shared_secret": SECRET},
            "conductor": {"workers": 1},
            "scheduler": {"workers": 1},
            "vnc": {"enabled": False},
        }
        self._nova.configure("nova.conf", options)
        self._manage("api_db", "sync")
        self._manage("cell_v2", "map_cell0", f"--database_connection={self._urls['cell0']}")
        self._manage("cell_v2", "create_cell", "--name=cell1")
        self._manage("db", "sync")

    def _start_nova(self) -> None:
        for name in ("nova-conductor", "nova-scheduler"):
            self._daemons.start(name, [BIN / name, self._nova_conf])
        for server in (self._nova, self._metadata):
            server.start({"OS_NOVA_CONFIG_DIR": str(self._nova.directory)})

    def _start_compute(self, libvirt: Libvirt) -> None:
        host, helper = libvirt.host, {"helper_command": BIN / "privsep-helper"}
        options: Options = {
            "DEFAULT": {
                "host": host.name,
                "my_ip": host.address,
                "state_path": libvirt.directory,
                "compute_driver": "libvirt.LibvirtDriver",
                "shutdown_timeout": 1,  # The guest ignores the power button.
            },
            "api_database": {"connection": ""},
            "libvirt": {
                "connection_uri": libvirt.uri,
                "virt_type": "qemu",
                "cpu_mode": "none",
                "live_migration_inbound_addr": host.address,
            },
            "os_vif_ovs": {"ovsdb_connection": f"unix:{host.switch.db_socket}"},
            "nova_sys_admin": helper,
            "vif_plug_ovs_privileged": helper,
        }
        self._nova.configure(file := f"{host.name}.conf", options)
        command = [BIN / "nova-compute", self._nova_conf, f"--config-file={self._nova.directory / file}"]
        self._daemons.start(f"nova-compute-{host.name}", command, host.namespace)

    def _discover_hosts(self) -> None:
        def have_reported() -> bool:
            return len(list(self.api.placement.resource_providers(resources="VCPU:1"))) == len(self.lab.hosts)

        wait_until(have_reported, "Placement has all hosts", timeout_s=240, every_s=3)
        self._manage("cell_v2", "discover_hosts")

    def _manage(self, *command: str) -> None:
        run([str(BIN / "nova-manage"), self._nova_conf, *command], timeout_s=300)
