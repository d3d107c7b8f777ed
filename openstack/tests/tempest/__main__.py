"""OpenStack's own tests of the network API, against a cloud with users: `python -m tests.tempest [REGEX]`.

Tests in `excluded.txt` are left out, each for the reason beside it. Afterwards Plait must have what
Neutron has.
"""

import os
import subprocess
import sys
from pathlib import Path

from plait.lab.host import PHYSICAL
from tests.cloud import cloud as clouds
from tests.cloud.api_server import BIN, Options
from tests.cloud.cloud import Cloud
from tests.cloud.keystone import PASSWORD, Keystone
from tests.cloud.services import with_services

EXCLUDED = Path(__file__).with_name("excluded.txt")
_SERVICES = r"tap_as_a_service|sfc\.tests|neutron_dynamic_routing"
ALL = rf"^(tempest\.api\.network|neutron_tempest_plugin\.(({_SERVICES})\.)?api)\."


def main() -> int:
    """Run the tests, and return tempest's status."""
    wanted = sys.argv[1] if len(sys.argv) > 1 else ALL
    with clouds.running_with_users(f"tempest{os.getpid()}", with_services()) as (cloud, keystone):
        workspace = cloud.lab.directory / "tempest"
        tempest = str(BIN / "tempest")
        # Without the option it would add the workspace to a list in the home directory.
        known = f"--workspace-path={cloud.lab.directory / 'workspaces.yaml'}"
        subprocess.run([tempest, "init", known, workspace], check=True, stdout=subprocess.DEVNULL)
        keystone.configure("../tempest/etc/tempest.conf", _configuration(cloud, keystone))
        command = [tempest, "run", "--regex", wanted, f"--exclude-list={EXCLUDED}"]
        ended = subprocess.run([*command, f"--concurrency={os.cpu_count()}"], cwd=workspace, check=False)
        cloud.neutron.check()
        return ended.returncode


def _configuration(cloud: Cloud, keystone: Keystone) -> Options:
    public = cloud.api.create_network(
        name="public",
        is_router_external=True,
        provider_network_type="flat",
        provider_physical_network=PHYSICAL,
    )
    cloud.api.create_subnet(
        network_id=public.id,
        ip_version=4,
        cidr="203.0.113.0/24",
        gateway_ip="203.0.113.1",
        is_dhcp_enabled=False,
    )
    extensions = ",".join(each.alias for each in cloud.api.extensions())
    return {
        "DEFAULT": {"log_file": cloud.lab.directory / "tempest" / "tempest.log"},
        "auth": {
            "admin_username": "admin",
            "admin_password": PASSWORD,
            "admin_project_name": "admin",
            "admin_domain_name": "Default",
        },
        "identity": {"uri_v3": f"{keystone.url}/v3", "region": "RegionOne"},
        "network": {"public_network_id": public.id, "floating_network_name": "public"},
        "network-feature-enabled": {"api_extensions": extensions, "ipv6_subnet_attributes": True},
        "neutron_plugin_options": {
            "available_type_drivers": "flat,vlan,vxlan,geneve,gre",
            "provider_vlans": PHYSICAL,
            "create_shared_resources": True,
        },
        "service_available": dict.fromkeys(("nova", "glance", "cinder", "swift"), False),
        "oslo_concurrency": {"lock_path": cloud.lab.directory / "tempest" / "locks"},
    }


if __name__ == "__main__":
    sys.exit(main())
