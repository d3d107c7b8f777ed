"""Real programs that trust their host, or read Docker's ports, on Docker's bridge and on Plait."""

import os
import select
import shutil
import sys
from functools import partial
from pathlib import Path

import dns.message
import pytest
from tests.lab.host_uplink.edge import PRIVATE, Box, Stage, datagram_socket
from tests.support.traefik import TRAEFIK, needs_traefik

from plait.lab.image import IMAGE, PAGE
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.routing.host_uplink import PROXY

pytestmark = pytest.mark.slow


TESTCONTAINERS = os.environ.get("TESTCONTAINERS_PATH")
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
PROGRAMS = [
    f"--volume={each}:{each}:ro"
    for each in ("/usr", "/lib", "/lib64", "/etc/passwd", "/etc/group")
    if Path(each).exists()
]
"""With these mounts, the lab's image runs this machine's programs."""
_NGINX = """daemon off; user root; pid /tmp/pid; error_log stderr; events {} http { access_log off; %s
real_ip_header X-Forwarded-For; server { listen 80; location / { return 200 $remote_addr; } } }"""
_TESTCONTAINERS = """
from testcontainers.core.container import DockerContainer
container = DockerContainer("lab", command="httpd -f -h /").with_kwargs(network="web")
with container.with_exposed_ports(80) as started:
    url = f"http://127.0.0.1:{started.get_exposed_port(80)}"
    import subprocess
    subprocess.run(["curl", "-sS", "--noproxy", "*", "--retry", "9", "--retry-all-errors", url], check=True)
"""


def curl(namespace: str, url: str, header: str) -> str:
    return Box(namespace).run(
        f"curl -sSf --noproxy '*' --retry 20 --retry-delay 1 --retry-all-errors -H '{header}' '{url}'"
    )


@pytest.mark.skipif(POSTGRES is None, reason="PostgreSQL is not installed")
def test_postgresql_admits_its_host_as_samenet_and_nobody_else(stage: Stage) -> None:
    script = (
        f"{POSTGRES}/initdb --no-sync -U app /tmp/db; echo host all all samenet trust >/tmp/db/pg_hba.conf; "
        f"exec {POSTGRES}/postgres -D /tmp/db -k /tmp -h 0.0.0.0"
    )
    stage.network("web")
    stage.start(
        "db",
        "web",
        "-p5442:5432",
        "--user=65534",
        "--tmpfs=/tmp",
        *PROGRAMS,
        run=(IMAGE, "sh", "-ec", script),
    )

    def psql(namespace: str, address: str) -> str:
        return Box(namespace).run(f"psql -h {address} -p 5442 -U app -Atc 'select 1' postgres 2>&1 || true")

    wait_until(
        lambda: "no pg_hba.conf" in psql(stage.far, stage.host.address), "it runs", timeout_s=60, every_s=0.5
    )
    assert psql(stage.host.namespace, "127.0.0.1") == "1\n"


@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not installed")
def test_nginx_trusts_a_proxy_on_its_host_and_no_visitor(stage: Stage) -> None:
    settings = _NGINX % " ".join(f"set_real_ip_from {each};" for each in PRIVATE)
    script = f"echo '{settings}' >/tmp/conf; exec /usr/sbin/nginx -e stderr -c /tmp/conf"
    stage.network("web")
    options = "-p8080:80", "--tmpfs=/tmp", "--tmpfs=/var/lib/nginx", *PROGRAMS
    box, host = stage.start("web", "web", *options, run=(IMAGE, "sh", "-ec", script)), stage.host
    claim = "X-Forwarded-For: 192.0.2.7"
    for address in ("127.0.0.1:8080", box.address):
        assert curl(host.namespace, address, claim) == "192.0.2.7"
    assert curl(stage.far, f"{host.address}:8080", claim) == FAR_V4
    if stage.is_plait:  # Docker's proxy makes every IPv6 client the trusted gateway.
        assert curl(stage.far, f"[{stage.lab.settings.public_v6(host.index)}]:8080", claim) == PROXY[4]


@pytest.mark.skipif(not shutil.which("dnsmasq"), reason="dnsmasq is not installed")
def test_dnsmasq_takes_its_host_and_the_host_s_containers_for_local(stage: Stage) -> None:
    for name in ("dns", "other"):
        stage.network(name)
    dnsmasq = IMAGE, "/usr/sbin/dnsmasq", "-d", "--no-resolv", "--local-service", "--address=/test/192.0.2.7"
    stage.start("dns", "dns", "-p5353:53/udp", "--volume=/dev/null:/etc/dnsmasq.conf", *PROGRAMS, run=dnsmasq)

    def is_answered(namespace: str | Path, address: str = stage.host.address) -> bool:
        with datagram_socket(namespace) as client:
            client.sendto(dns.message.make_query("test", "A").to_wire(), (address, 5353))
            return bool(select.select([client], [], [], 1)[0])

    wait_until(lambda: is_answered(stage.host.namespace, "127.0.0.1"), "it answers its host", timeout_s=30)
    for name in ("dns", "other"):
        wait_until(partial(is_answered, stage.start(f"in-{name}", name).namespace), "it answers a container")
    assert not is_answered(stage.far)


@needs_traefik
def test_traefik_finds_a_container_s_port_without_a_label(stage: Stage) -> None:
    stage.network("web", ours=["plait.gateway=docker"])
    stage.start("app", "web", run=(IMAGE, "httpd", "-f", "-h", "/"))
    mounts = f"--volume={TRAEFIK}:/traefik:ro", f"--volume={stage.engine.socket}:/var/run/docker.sock"
    traefik = IMAGE, "/traefik", "--providers.docker", "--global.checknewversion=false"
    stage.start("proxy", "web", "-p8080:80", *mounts, *PROGRAMS, run=traefik)
    assert curl(stage.far, f"{stage.host.address}:8080", "Host: app") == PAGE.decode()


@pytest.mark.skipif(TESTCONTAINERS is None, reason="Testcontainers is not unpacked: see `make uplink`")
def test_testcontainers_reaches_the_port_that_docker_has_chosen(stage: Stage) -> None:
    stage.network("web", ours=["plait.gateway=docker"])
    settings = {
        **stage.engine.env,
        "PYTHONPATH": TESTCONTAINERS,
        "TESTCONTAINERS_RYUK_DISABLED": "true",
        "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    }
    variables = (f"{key}={value}" for key, value in settings.items())
    assert stage.host.run("env", *variables, sys.executable, "-c", _TESTCONTAINERS) == PAGE.decode()
