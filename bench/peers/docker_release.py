"""The version of Docker that a benchmark runs."""

import os
import subprocess

NEWEST = "sid"


def use_docker_of(release: str) -> None:
    """Put the Docker of this Debian release first in `PATH`; `installed` keeps the machine's own."""
    if release == "installed":
        return
    packages = "docker.io", "docker-cli", "containerd"
    root = subprocess.check_output(["scripts/unpack", release, *packages], text=True).strip()
    os.environ["PATH"] = f"{root}/usr/sbin:{root}/usr/bin:{os.environ['PATH']}"
