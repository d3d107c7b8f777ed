"""Finds mistyped variables, which Ansible would ignore, and the options that it has to mask. Pure."""

from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches

from ..module_utils.env_files import is_secret

SETTINGS = (
    *("package", "manager", "name", "address", "docker", "options", "init_arguments", "wait_s"),
    *("project", "placement", "application", "project_path", "env_file", "exclude", "seed"),
    *("deploy_command", "force", "move", "remove_orphans", "upgrade_last"),
)
INTERNAL = (
    *("admission", "admitted", "also", "application_name", "applications", "checked", "command", "hosts"),
    *("deployed", "mistyped", "outside", "placed", "plan", "state", "token"),
)


def mistyped(names: Iterable[str]) -> str:
    """Return a refusal of the plait_* variables that resemble a setting; "" if none does."""
    unknown = {name.removeprefix("plait_") for name in names} - {*SETTINGS, *INTERNAL}
    return " ".join(
        f"unknown variable plait_{name}: did you mean plait_{close}?"
        for name in sorted(unknown)
        for close in get_close_matches(name, SETTINGS, n=1, cutoff=0.75)
    )


def by_secrecy(options: Mapping[str, object]) -> dict[str, dict[str, object]]:
    """Return the `secret` options, and the `plain` ones."""
    secret = {name: value for name, value in options.items() if is_secret(str(name), value)}
    return {"secret": secret, "plain": {name: options[name] for name in options if name not in secret}}


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"mistyped": mistyped, "by_secrecy": by_secrecy}
