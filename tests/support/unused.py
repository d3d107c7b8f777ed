"""The modules that the agent of a default host with containers does not import."""

import re
from collections.abc import Iterable

UNUSED = (
    r"features\.\w+\.(intent|states|operations|diagnose|manifest)",
    r"features\.(metrics|traffic)",
    r"features\.alerts\.(watcher|delivery|messages|webhook)",
    r"features\.devices\.namespace",
    r"features\.direct\.(agent|numbering|probes)",
    r"features\.fastpath\.bpf\.programs",
    r"features\.https\.proxy",
    r"features\.metadata\.(documents|nova)",
    r"features\.observe\.(watch|sockets)",
    r"reach\.evpn\.(?!segments)\w+",
    r"frontends\.(cni|podman|connectivity\.(checks|exchanges))",
    r"cluster\.(starting|etcd\.managing|admission\.(admission|joining))",
    r"diagnose\.(status|problems|connection)",
    r"flows\.trace",
    r"net\.http\.http_client",
    r"docker\.compose\.(?!client|files|project)\w+",
    "api",
    "controller",
    "lab",
    "manifest",
)


def unused_among(modules: Iterable[str]) -> list[str]:
    return [name for name in modules if re.match(rf"plait\.({'|'.join(UNUSED)})\b", name)]
