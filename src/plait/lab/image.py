"""The image of the lab's containers: busybox of this machine with the libraries that it needs, 3 MB."""

import io
import tarfile
from pathlib import Path

from plait.docker.driver.package import with_libraries

IMAGE = "lab"
PAGE = b"it works"
"""The web page that `httpd` serves at /."""
_COMMANDS = ("sh", "cat", "echo", "hostname", "httpd", "ip", "nc", "nslookup", "ping", "sleep", "wget")


def write_image(folder: Path) -> Path:
    """A new archive for `docker import`. Raises Invalid if there is no busybox."""
    archive = folder / "image.tar"
    with tarfile.open(archive, "w") as tar:
        for place, source in with_libraries("busybox").items():
            tar.add(source, place)
        for command in _COMMANDS:
            link = tarfile.TarInfo(f"bin/{command}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
        page = tarfile.TarInfo("index.html")
        page.size = len(PAGE)
        tar.addfile(page, io.BytesIO(PAGE))
    return archive
