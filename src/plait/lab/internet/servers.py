"""The servers of `plait lab up --internet`. Names in example.com are h1's, and in example.net far's."""

from plait.features.https import unit
from plait.lab.host import LabHost, plait_command
from plait.lab.image import PAGE
from plait.lab.internet import ca
from plait.lab.internet.laptop import LabLaptop
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

PROGRAMS = "busybox", "caddy", "dnsmasq", "openssl", "pebble", "wg-quick"


def start_internet(lab: Lab) -> None:
    """Start the servers, a proxy on h1, and the laptop. The agents have to forward DNS queries to `far`."""
    (folder := lab.directory / "www").mkdir()
    (folder / "index.html").write_bytes(PAGE)
    records = {"example.com": lab.host("h1").address, "example.net": FAR_V4, ca.NAME: FAR_V4}
    alone = "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"
    dns = "dnsmasq", *alone, *(f"--address=/{name}/{address}" for name, address in records.items())
    for command in (dns, ("busybox", "httpd", "-f", "-h", str(folder))):
        log = lab.directory / f"{command[0]}.log"
        spawn(command, name=command[0], journal=lab.journal.path, log=log, namespace=lab.provider.far)
    (authority := ca.LabCa(lab)).start()
    _start_proxy(lab.host("h1"), authority)
    LabLaptop(lab).make()


def _start_proxy(host: LabHost, authority: ca.LabCa) -> None:
    """The lab runs Caddy, because its hosts have no systemd."""
    folder, namespace = host.directory / "caddy", str(host.ask("proxy")["namespace"])
    host.journal.namespace(namespace)
    options = f"--directory={folder}", f"--ca={ca.DIRECTORY}", f"--ca-file={authority.certificate}"
    host.run(plait_command(), "proxy", "setup", *options)
    log = host.directory / "caddy.log"
    spawn(unit.command(folder, namespace), name=f"{host.name}/caddy", journal=host.journal.path, log=log)
    wait_until(lambda: host.ask("proxy")["state"] == "ok", f"the proxy of {host.name} serves", timeout_s=30)
