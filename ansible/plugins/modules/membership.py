"""Runs `plait cluster init`, `join` or `promote`. No token appears in a process list or in the result."""

import re

from ..module_utils import host

_WITH_TOKEN = (
    f"import runpy, sys; sys.argv.append(input()); runpy.run_path({host.PLAIT!r}, run_name='__main__')"
)
"""Plait's command with a last argument from standard input. This works with each release of the package."""


def main() -> None:
    module = host.start(
        {
            "command": {"choices": ["init", "join", "promote"], "required": True},
            "token": {"no_log": True},
            "name": {"required": True},
            "address": {"type": "list", "elements": "str", "required": True},
            "docker": {"type": "bool", "required": True},
            "arguments": {"type": "list", "elements": "str", "default": []},
        }
    )
    if module.check_mode:
        module.exit_json(changed=True, rc=0)
    command = module.params["command"]
    arguments = [
        "cluster",
        command,
        *(f"--address={address}" for address in module.params["address"] if address),
    ]
    if command != "promote":
        arguments += [
            f"--name={module.params['name']}",
            *([] if module.params["docker"] else ["--no-docker"]),
        ]
    if command == "init":
        # Its standard output is a token for a day.
        status, _, errors = module.run_command([host.PLAIT, *arguments, *module.params["arguments"]])
        if status == 0:
            module.run_command([host.PLAIT, "cluster", "token", "--withdraw"], check_rc=True)
    else:
        python = ["/usr/bin/python3", "-I", "-c", _WITH_TOKEN]
        status, _, errors = module.run_command([*python, *arguments], data=module.params["token"])
    if status:
        # The lines before the error are the steps.
        module.fail_json(msg=re.split(r"(?m)^plait: ", errors)[-1].strip(), stderr=errors, rc=status)
    for line in errors.splitlines():
        if line.startswith(("to do:", "warning:")):
            module.warn(line)
    module.exit_json(changed=True, rc=0)


if __name__ == "__main__":
    main()
