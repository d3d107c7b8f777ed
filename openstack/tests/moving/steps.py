"""The steps of docs/how-to/openstack-migration.md between ML2/OVN and Plait, word for word.

A lab has no systemd, no packages and no SQL client. So the commands that need them have stand-ins, and all
others run in bash.
"""

import configparser
import itertools
import re
import signal
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

from plait.lab.host import LabHost
from plait.lab.outside import FAR_V4
from plait.lab.switch import run
from tests.cloud.api_server import BIN, Options
from tests.cloud.cloud import COMPUTE, Cloud
from tests.cloud.neutron import DOCUMENTATION
from tests.moving.metadata import MetadataProxies
from tests.support.daemons.ovn import LabOvn, program

PAGE = DOCUMENTATION.with_name("openstack-migration.md")
_OF_THE_SYSTEM = re.compile(r"systemctl|apt-get|mysql|plait cluster|(rm|cp) .*/etc/")
_CONFIG_FILES = re.compile(r"(--config-file /etc/\S+ )+")
_GIVE_ROUTERS_TO_OVN = (
    "INSERT IGNORE INTO providerresourceassociations (provider_name, resource_id) "
    "SELECT 'ovn', id FROM routers"
)
_PURGE = """
from plait.cli.cluster import removal, steps
config = steps.options_with({})
removal.leave_mesh(config)
removal.clear_switch(config)
"""
"""The part of a purge that concerns the host's network."""

_StandIns = Mapping[str, Callable[[], object]]


class Steps:
    """`on_ovn`: Neutron's options before the migration."""

    def __init__(self, cloud: Cloud, ovn: LabOvn, on_ovn: Options) -> None:
        self._cloud, self._ovn, self._on_ovn = cloud, ovn, on_ovn
        self.proxies = MetadataProxies(cloud)

    def switch_neutron(self) -> None:
        """Restart Neutron with the options that the page changes."""
        options = {section: dict(values) for section, values in self._on_ovn.items()}
        for text in re.findall(r"^```ini /etc/neutron/\S+\n(.*?)^```", PAGE.read_text(), re.M | re.S):
            changed = configparser.ConfigParser(default_section="")
            changed.read_string(text)
            for section in changed.sections():
                options.setdefault(section, {}).update(changed[section])
        self._cloud.neutron.kill(signal.SIGTERM)
        self._cloud.neutron.override(options)
        self._cloud.neutron.run()

    def switch_hosts(self) -> None:
        """Move all hosts to Plait at once."""
        self._on_all_hosts(
            "ML2/OVN",
            lambda host: {
                "systemctl mask --now ovn-controller neutron-ovn-{metadata-,}agent": lambda: (
                    self._ovn.stop_controller(host)
                ),
                "rm /etc/systemd/system/plait-agent.service.d/hold.conf": _nothing,
                "systemctl daemon-reload": _nothing,
                "systemctl enable --now plait-agent": lambda: self.start_agent(host),
            },
        )
        self.proxies.assert_removed()

    def start_agent(self, host: LabHost) -> None:
        uplinks = {"bridge_mappings": None} if host.name == COMPUTE else {}
        host.start_agent(dns_upstreams="127.0.0.1", **uplinks, **self._cloud.nova.agent_options)

    def prepare_leases(self) -> None:
        _follow(
            "leases for ML2/OVN", {}, lambda script: self._on_controller(script.replace("9.9.9.9", FAR_V4))
        )

    def switch_neutron_back(self) -> None:
        neutron, database = self._cloud.neutron, self._cloud.database
        stand_ins = {
            "systemctl stop neutron-api": lambda: neutron.kill(signal.SIGTERM),
            "cp -a /etc/neutron.before-plait/. /etc/neutron": lambda: neutron.override(self._on_ovn),
            f'mysql neutron -e "{_GIVE_ROUTERS_TO_OVN}"': lambda: database.execute(
                "neutron", _GIVE_ROUTERS_TO_OVN
            ),
            "systemctl start neutron-api": neutron.run,
        }
        _follow("database of ML2/OVN", stand_ins, self._on_controller)

    def switch_hosts_back(self) -> None:
        """Move all hosts to OVN at once."""
        self._on_all_hosts(
            "back to ML2/OVN",
            lambda host: {
                "plait cluster leave --force": lambda: host.kill_agent(signal.SIGTERM),
                "apt-get purge plait": lambda: _purge(host),
                "systemctl unmask ovn-controller neutron-ovn-{metadata-,}agent": _nothing,
                "systemctl start ovn-controller neutron-ovn-metadata-agent": lambda: (
                    self._ovn.start_controller(host)
                ),
            },
        )

    def _on_all_hosts(self, label: str, stand_ins: Callable[[LabHost], _StandIns]) -> None:
        def follow(host: LabHost) -> None:
            # The machine's other namespaces are none of the host's.
            own = "\n".join(("mount -t tmpfs none /run/netns", *self.proxies.attachments(host), ""))
            _follow(
                label,
                stand_ins(host),
                lambda script: host.run("unshare", "--mount", "bash", "-ec", own + script),
            )

        with ThreadPoolExecutor() as pool:
            list(pool.map(follow, self._cloud.lab.hosts.values()))

    def _on_controller(self, script: str) -> None:
        neutron = self._cloud.neutron
        env = {
            "PATH": f"{BIN}:{program('')}:/usr/bin:/bin",
            "OVN_NB_DB": f"unix:{self._ovn.north}",
            "OS_AUTH_TYPE": "none",
            "OS_ENDPOINT": neutron.url,
        }
        script = _CONFIG_FILES.sub(" ".join((*neutron.config, "")), script)
        run(("bash", "-o", "pipefail", "-ec", script), env=env, timeout_s=600)


def _follow(label: str, stand_ins: _StandIns, run_script: Callable[[str], object]) -> None:
    """Run the page's block with this label. Raises KeyError for a system's command without a stand-in."""
    (block,) = re.findall(rf"^```sh {label}\n(.*?)^```", PAGE.read_text(), re.M | re.S)
    for is_of_system, lines in itertools.groupby(
        block.splitlines(), lambda line: bool(_OF_THE_SYSTEM.search(line))
    ):
        if is_of_system:
            for line in lines:
                stand_ins[line]()
        else:
            run_script("\n".join(lines))


def _purge(host: LabHost) -> None:
    host.run("env", f"PLAIT_CONFIG={host.agent_options}", sys.executable, "-c", _PURGE)


def _nothing() -> None:
    """Stand in for a command that has no effect in a lab."""
