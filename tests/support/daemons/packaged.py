"""The server for the driver in `stores/`. No registry has RethinkDB, so it comes from the PATH.

As a plugin of pytest, this adds it to the stores of labs and of `Deployment`.
"""

import shutil

from plait.lab import recipes, settings
from plait.lab.errors import LabError
from plait.lab.recipes import Member
from plait.store.url import Address


def pytest_configure() -> None:
    recipes.RECIPES["rethinkdb"] = rethinkdb
    vars(settings).update(STORES=(*settings.STORES, "rethinkdb"))


def rethinkdb(member: Member) -> list[str]:
    """The password is that of the user admin."""
    options = ["--directory", member.data, "--bind", member.host, "--server-name", f"m{member.index}"]
    options += ["--driver-port", member.address.port, "--cluster-port", member.ports[member.index][1]]
    options += ["--no-http-admin", "--no-update-check", "--cores", 1, "--cache-size", 200]
    for ports in member.ports[: member.index]:
        options += ["--join", Address(member.host, ports[1])]
    if member.password:
        options += ["--initial-password", member.password]
    if tls := member.tls:
        options += [
            "--driver-tls-key",
            tls.key,
            "--driver-tls-cert",
            tls.cert,
            "--driver-tls-ca",
            tls.client_ca,
        ]
    return [_program("rethinkdb"), *map(str, options)]


def _program(name: str) -> str:
    if (found := shutil.which(name)) is None:
        raise LabError(f"{name} not found: build it from its makers' source, and put it on the PATH")
    return found
