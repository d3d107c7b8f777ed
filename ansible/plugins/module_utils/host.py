"""The files and commands of Plait on a host."""

import json
import os
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

FOLDER = Path("/etc/plait")
PLAIT = "/usr/bin/plait"


def start(arguments: dict[str, Any]) -> AnsibleModule:
    """Return the module. Without secure_path, sudo keeps the user's PATH, which lacks nft and iptables."""
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/local/sbin:/usr/sbin:/sbin:/snap/bin"
    return AnsibleModule(arguments, supports_check_mode=True)


def text_of(file: Path | str) -> str:
    """Return a file's text; "" if it does not exist."""
    return Path(file).read_text("utf-8-sig") if Path(file).exists() else ""


def output_of(module: AnsibleModule, *command: str) -> str:
    """Return a command's output; "" if it is missing or fails."""
    if not module.get_bin_path(command[0]):
        return ""
    status, output, _ = module.run_command(list(command), expand_user_and_vars=False)
    return "" if status else output.strip()


def installed_version(module: AnsibleModule) -> str:
    answer = output_of(module, "dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}", "plait")
    return answer.removeprefix("installed ") if answer.startswith("installed ") else ""


def is_active(module: AnsibleModule, unit: str) -> bool:
    return output_of(module, "systemctl", "is-active", unit) == "active"


def problems(module: AnsibleModule) -> list[dict[str, Any]]:
    """Return the problems of `plait status`. A command that fails without any is one, too."""
    status, output, errors = module.run_command([PLAIT, "status", "--output=json"])
    listed = json.loads(output or "{}").get("problems", [])
    failure = {"kind": "status", "name": "", "code": "", "object": "", "text": errors.strip()}
    return listed if listed or status == 0 else [failure]


def key_of(problem: dict[str, Any]) -> str:
    """Return a problem's identity, as `plait problem accept` takes it."""
    return f"{problem['code']} {problem['object']}".strip()
