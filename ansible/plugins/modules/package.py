"""Runs install.sh: the `installer` that the action has sent with a package, or that of the `url`."""

import re

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.urls import fetch_url

from ..module_utils import host


def download(module: AnsibleModule, name: str) -> bytes:
    response, info = fetch_url(module, f"{module.params['url']}/{name}", timeout=60)
    if info["status"] != 200:
        module.fail_json(msg=f"{info['url']} can't be read ({info['msg']}): check plait_package")
    return response.read()


def is_older(module: AnsibleModule, version: str, other: str) -> bool:
    return module.run_command(["dpkg", "--compare-versions", version, "lt", other])[0] == 0


def has_newer(module: AnsibleModule, installed: str) -> bool:
    """Whether the release has a newer version. The index only saves a run: apt verifies what it installs."""
    versions = re.findall(r"^Version: (\S+)", download(module, "Packages").decode(errors="replace"), re.M)
    return any(is_older(module, installed, version) for version in versions)


def main() -> None:
    module = host.start(
        {
            "url": {},
            "installer": {},
            "version": {},
            "is_member": {"type": "bool", "required": True},
            "docker": {"type": "bool", "required": True},
        }
    )
    url, installer = module.params["url"], module.params["installer"]
    before = host.installed_version(module)
    if (version := module.params["version"]) and is_older(module, version, before):
        module.fail_json(
            msg=f"plait_package has version {version}, but this host has the newer {before}: name a newer "
            "package, or downgrade by hand (docs/how-to/upgrade.md#downgrade)"
        )
    if url and not has_newer(module, before) and module.params["is_member"]:
        module.exit_json()
    if module.check_mode:
        module.exit_json(changed=True)
    status, _, errors = module.run_command(
        [
            "sh",
            *(["-s", "--"] if url else [installer]),
            *([] if module.params["docker"] else ["--no-docker"]),
        ],
        data=download(module, "install.sh") if url else None,
        binary_data=True,
        environ_update={"PLAIT_URL": url or ""},
    )
    if status:
        module.fail_json(msg="\n".join(errors.splitlines()[-20:]))
    for line in re.findall(r"^install: (?:warning: )?((?<=warning: ).*|to do: .*)", errors, re.M):
        module.warn(line)
    module.exit_json(
        changed=True, diff={"before": f"{before}\n", "after": f"{host.installed_version(module)}\n"}
    )


if __name__ == "__main__":
    main()
