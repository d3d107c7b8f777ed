"""Reads a host's place in its cluster, for the plans in `filter/plans.py`. It changes nothing."""

import json
import socket
import sys

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import certificates, host, options_file


def options_in(module: AnsibleModule, name: str) -> dict[str, object]:
    try:
        return options_file.parsed(host.text_of(host.FOLDER / name))
    except ValueError as error:
        module.fail_json(msg=f"{host.FOLDER / name} can't be read ({error}): correct it")


def main() -> None:
    module = host.start({})
    if sys.version_info < (3, 11):  # noqa: UP036
        module.fail_json(msg="this host's Python is too old: use Debian 12 or 13, or Ubuntu 24.04 or 26.04")
    is_member, is_manager = ((host.FOLDER / name).exists() for name in ("cluster.toml", "pki/ca.key"))
    members = []
    if is_member and is_manager:
        members = json.loads(host.output_of(module, host.PLAIT, "cluster", "status", "--output=json") or "[]")
    in_swarm = host.output_of(module, "docker", "node", "inspect", "-f", "{{.ManagerStatus.Leader}}", "self")
    module.exit_json(
        version=host.installed_version(module),
        architecture=host.output_of(module, "dpkg", "--print-architecture"),
        hostname=socket.gethostname().partition(".")[0],
        name=options_in(module, "cluster.toml").get("host", ""),
        certified_name=certificates.certified_name(host.text_of(host.FOLDER / "pki/host.crt")),
        authorities=certificates.authorities(host.text_of(host.FOLDER / "pki/ca.crt")),
        is_member=is_member,
        is_manager=is_manager,
        unfinished=host.text_of(host.FOLDER / "unfinished").strip(),
        has_own_store="store" in options_in(module, "plait.toml"),
        # Only a manager whose store answers has these three.
        members=[member["name"] for member in members],
        managers=[member["name"] for member in members if member["role"] == "manager"],
        problems=list(map(host.key_of, host.problems(module))) if members else [],
        leads_swarm=in_swarm == "true",
        runs_controller=host.is_active(module, "plait-controller"),
    )


if __name__ == "__main__":
    main()
