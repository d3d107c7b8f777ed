"""Usage: age.py DAYS MANAGER MEMBER...: date back the certificates and mesh keys on these hosts' disks."""

import os
import sys
import time
from pathlib import Path

from plait.cluster.files import Files
from plait.cluster.pki import certificates


def main(days: str, *roots: str) -> None:
    then = time.time() - int(days) * certificates.DAY_S
    signer = Files(Path(roots[0], "etc/plait")).signer()
    for root in roots:
        os.utime(Path(root, "var/lib/plait/mesh-key"), (then, then))
        files = Files(Path(root, "etc/plait"))
        for pair in (files.host, *((files.server, files.administrator) if files.is_manager else ())):
            was = pair.read()
            name = certificates.common_name(was.certificate)
            at = certificates.addresses(was.certificate) if pair == files.server else ()
            pair.write(certificates.issue(signer, name, now=then, addresses=at, key=was.key))


if __name__ == "__main__":
    main(*sys.argv[1:])
