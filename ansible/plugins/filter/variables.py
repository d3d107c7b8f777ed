"""Finds mistyped variables, which Ansible would ignore. Pure."""

from collections.abc import Callable, Iterable
from difflib import get_close_matches

SETTINGS = (
    *("package", "manager", "name", "address", "docker", "options", "init_arguments", "wait_s"),
    *("project", "placement", "application", "project_path", "env_file", "exclude", "seed"),
    *("deploy_command", "force", "upgrade_last"),
)
INTERNAL = (
    *("admission", "admitted", "also", "application_name", "applications", "checked", "command", "hosts"),
    *("mistyped", "outside", "placed", "plan", "state", "token"),
)


def mistyped(names: Iterable[str]) -> str:
    """Return a refusal of the plait_* variables that resemble a setting; "" if none does."""
    unknown = {name.removeprefix("plait_") for name in names} - {*SETTINGS, *INTERNAL}
    return " ".join(
        f"unknown variable plait_{name}: did you mean plait_{close}?"
        for name in sorted(unknown)
        for close in get_close_matches(name, SETTINGS, n=1, cutoff=0.75)
    )


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"mistyped": mistyped}
