"""Octavia's own tests, in a cloud with users: `python -m tests.load_balancers.tempest [REGEX]`.

The options are those of ovn-octavia-provider's job, so a test is skipped if the API refuses its request as
not implemented. The tests of traffic and of compute flavors are excluded: they need Nova. Afterwards Plait
must have what Octavia and Neutron have.
"""

import os
import subprocess
import sys

from tests.cloud import cloud as clouds
from tests.cloud.api_server import BIN, Options
from tests.cloud.keystone import Keystone
from tests.cloud.octavia import Octavia
from tests.tempest.__main__ import _configuration

ALL = r"^octavia_tempest_plugin\.tests\.(api|scenario)\.v2\."
_NEED_NOVA = r"\.test_(ipv6_)?traffic_ops\.|_with_compute_flavor"
_INTERVALS = dict.fromkeys(("build_interval", "check_interval", "lb_build_interval"), 0.2)
_OPTIONS: Options = {
    # The plugin skips everything without these two, but only its tests of traffic use them.
    "service_available": {"nova": True, "glance": True, "cinder": False, "swift": False, "neutron": True},
    "load_balancer": {
        "provider": "plait",
        "enabled_provider_drivers": "plait:Plait",
        "enable_security_groups": True,
        "log_user_roles": False,
        "build_timeout": 90,
        **_INTERVALS,
    },
    "loadbalancer-feature-enabled": {
        "pool_algorithms_enabled": False,
        "l7_protocol_enabled": False,
        "session_persistence_enabled": False,
        "not_implemented_is_error": False,
    },
}


def main() -> int:
    """Run the tests, and return tempest's status."""
    wanted = sys.argv[1] if len(sys.argv) > 1 else ALL
    with clouds.running_with_users(f"lbt{os.getpid()}") as (cloud, keystone):
        octavia = Octavia(cloud, _with_users(keystone))
        identity = keystone.connect().identity
        service = identity.create_service(name="octavia", type="load-balancer")
        identity.create_endpoint(
            service_id=service.id, interface="public", region_id="RegionOne", url=octavia.url
        )
        octavia.run()
        workspace, tempest = cloud.lab.directory / "tempest", str(BIN / "tempest")
        known = f"--workspace-path={cloud.lab.directory / 'workspaces.yaml'}"
        subprocess.run([tempest, "init", known, workspace], check=True, stdout=subprocess.DEVNULL)
        keystone.configure("../tempest/etc/tempest.conf", {**_configuration(cloud, keystone), **_OPTIONS})
        command = [
            tempest,
            "run",
            "--regex",
            wanted,
            "--exclude-regex",
            _NEED_NOVA,
            f"--concurrency={os.cpu_count()}",
        ]
        status = subprocess.run(command, cwd=workspace, check=False).returncode
        octavia.check()
        cloud.neutron.check()
        return status


def _with_users(keystone: Keystone) -> Options:
    """Octavia uses Neutron's user."""
    user = keystone.for_neutron["keystone_authtoken"]
    return {"keystone_authtoken": {**user, "interface": "public"}, "neutron": user, "service_auth": user}


if __name__ == "__main__":
    sys.exit(main())
