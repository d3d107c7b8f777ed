"""An admin's directives for one site, translated and validated by the installed Caddy."""

import json
import os
import re
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from plait.features.https.proxy.caddy import printable
from plait.features.https.settings import CustomSite
from plait.model.checks import Invalid
from plait.net.processes import programs

_TIMEOUT_S = 60


def translate(text: str, name: str) -> CustomSite:
    """Return the routes for the inside of a site block. `name` names its file. Raises Invalid, OSError."""
    with TemporaryDirectory() as folder:
        (directives := Path(folder, "directives")).write_text(text, encoding="utf-8")
        Path(folder, "Caddyfile").write_text(f':443 {{\n\timport "{directives}"\n}}\n')

        def run(verb: str) -> str:
            done = _caddy(verb, "--config", "Caddyfile", folder=folder)
            if done.returncode:
                reason = done.stderr.strip().rpartition("\n")[2].replace(str(directives), name)
                with suppress(ValueError, KeyError, TypeError):
                    reason = json.loads(reason)["msg"]
                raise Invalid(
                    f"Caddy refuses {name} ({printable(reason)})", "write only the inside of a site block"
                )
            return done.stdout

        adapted = json.loads(run("adapt"))
        server, *others = adapted["apps"]["http"]["servers"].values()
        parts = {*adapted, *adapted["apps"], *server} - {"apps", "http", "listen", "routes", "errors"}
        if parts or others or server["listen"] != [":443"]:
            raise Invalid(
                f"{name} configures more than the requests of one site",
                "leave out tls, log and bind, for which 'plait proxy setup' has options",
            )
        run("validate")
    return CustomSite(text, server.get("routes", []), server.get("errors", {}).get("routes", []))


def installed_version() -> tuple[int, int] | None:
    """Return the first two numbers of Caddy's version; None if it has none, or is not installed."""
    with suppress(OSError), TemporaryDirectory() as folder:
        if numbers := re.match(r"v?(\d+)\.(\d+)", _caddy("version", folder=folder).stdout):
            return int(numbers[1]), int(numbers[2])
    return None


def _caddy(*arguments: str, folder: str) -> programs.Result:
    environment = {"PATH": os.environ.get("PATH", os.defpath), "HOME": folder}
    return programs.run("caddy", *arguments, cwd=folder, env=environment, timeout_s=_TIMEOUT_S)
