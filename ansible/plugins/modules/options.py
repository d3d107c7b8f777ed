"""Writes the agent's options once Plait has accepted them, and restarts an agent that runs."""

import os
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import host, options_file


def check(module: AnsibleModule, text: str) -> None:
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir="/run") as file:
        file.write(text)
        file.flush()
        command = [host.PLAIT, "config", "show"]
        status, _, errors = module.run_command(command, environ_update={"PLAIT_CONFIG": file.name})
    if status:
        module.fail_json(msg=errors.strip().splitlines()[-1].replace(file.name, "plait_options"))


def write(text: str) -> None:
    path = Path(options_file.PATH).resolve()
    has_secret = not options_file.parsed(text).keys().isdisjoint(options_file.SECRETS)
    mode = path.stat().st_mode & 0o777 if path.exists() else 0o644
    descriptor, fresh = tempfile.mkstemp(dir=path.parent)
    with open(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
    os.chmod(fresh, mode & 0o600 if has_secret else mode)
    os.replace(fresh, path)


def restart_agent(module: AnsibleModule) -> bool:
    return module.run_command(["systemctl", "restart", "plait-agent"])[0] == 0


def main() -> None:
    module = host.start(
        {
            "options": {"type": "dict", "required": True},
            "secrets": {"type": "dict", "required": True, "no_log": True},
        }
    )
    # They come apart, because Ansible masks each value of `secrets` in all that it prints.
    options = module.params["options"] | module.params["secrets"]
    before = host.text_of(options_file.PATH)
    of_cluster = options_file.parsed(host.text_of(host.FOLDER / "cluster.toml"))
    try:
        wanted = options_file.kept(before, host.installed_version(module)) | options
        after = options_file.with_options(before, wanted, of_cluster=of_cluster)
    except ValueError as error:
        module.fail_json(msg=str(error))
    if after == before:
        module.exit_json()
    if os.path.exists(host.PLAIT):  # In check mode, a new host has no package.
        check(module, after)
    if not module.check_mode:
        write(after)
        if of_cluster and host.is_active(module, "plait-agent") and not restart_agent(module):
            write(before)
            restart_agent(module)
            module.fail_json(
                msg="the agent does not start with plait_options, so it has its former ones again: see "
                "'journalctl -u plait-agent'"
            )
    module.exit_json(
        changed=True, diff={"before": options_file.shown(before), "after": options_file.shown(after)}
    )


if __name__ == "__main__":
    main()
