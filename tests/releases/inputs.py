"""Inputs that `record.py` offers to a release. It records those that the release accepts, with the answers.

They favour what a later version is tempted to refuse: defaults left out, rare spellings, needless options.
Add only command lines, manifests and requests that the release's user docs show.
"""

from collections.abc import Mapping
from pathlib import Path

FILES = {
    "rules.yaml": """
groups:
  open: {rules: [{}, {name: world}, {name: out, direction: egress}]}
""",
    "colons.yaml": """
groups:
  mosh: {rules: [{name: mosh, protocol: udp, port: "60000:61000"}]}
""",
    "chain.yaml": """
ports: {scan-in: {network: web}, scan-out: {network: web}}
functions: {scan: {members: ["scan-in:scan-out"]}}
chains:
  media: {from: [servers], to: [clients], through: [scan], ports: ["5000:5010/udp"]}
""",
    "lists.yaml": """
groups:
  lists: {rules: [{name: web, protocol: tcp, ports: [80, 443]}, {name: rest, action: deny, priority: 5}]}
""",
    "site/net.yaml": "networks: {site: {subnets: [10.7.0.0/24]}}",
    "site/k8s/pod.yaml": "{apiVersion: v1, kind: Pod, spec: {containers: [{ports: [{containerPort: 80}]}]}}",
    "site/app/package.json": '{"name": "app"}',
}

LINES = """
group create wide -o json
rule add wide -o json
rule add wide --name all -o json
rule add wide --name out --egress --protocol any -o json
rule add wide --name mosh --protocol udp --port 60000:61000 -o json
rule add wide --name ping --protocol icmp --family 4 --icmp-type 8 --timeout 5 -o json
rule add wide --name api --egress --domain *.example.com --port 443 -o json
network create lan --subnet 10.8.0.0/24 --mtu 1400 -o json
network set lan --mtu 1380 -o yaml -o json
port create plain --network lan --group wide -o json
port create patient --network lan --timeout 30 -o json
port set plain --title Plain --timeout 5 --timeout 9 -o json
port list --network web --network lan -o json
-p other -p default network list -q -o json
network list -o json -q
service create dns --network lan --port 53:5353/udp -o json
backend add dns plain -o json
qos set network lan --ingress 5mbit -o json
router set-gateway branch outside --via-host h2 -o json
publish web-2 8443:443 --name tls --network outside -o json
http create shop.example.com --service shop -o json
bgp add 192.0.2.50 --as 65000 -o json
network share lan --target 65000:100 -o json
problem accept host-dead h2 --force -q
maintenance start h1 --for 30m --reason kernel -q
maintenance start application:shop -q
maintenance end host:h1 -q
maintenance list -q
apply -f rules.yaml
rule list open -o json
apply -f colons.yaml
rule list mosh -o json
apply -f lists.yaml
rule list lists -o json
apply -f chain.yaml
chain show media -o json
group create old -p site
apply -f site --prune -p site
export -p site -o json
""".strip().splitlines()
"""They run in this order on the release's store, in a folder with the `FILES`."""

REQUESTS = (
    ("POST", "tour/groups/grp/rules", {}),
    ("POST", "tour/groups/grp/rules", {"name": "range", "protocol": "udp", "port": "7000:7010"}),
    ("POST", "tour/ports", {"name": "patient", "network": "net", "wait": False, "timeout": 30}),
    ("PATCH", "tour/networks/net", {"mtu": None}),
    ("POST", "filed/apply", {"files": [FILES["rules.yaml"], FILES["colons.yaml"]]}),
    ("POST", "filed/apply", {"files": [FILES["lists.yaml"]]}),
    ("GET", "tour/networks?limit=1", None),
    ("GET", "tour/ports?network=net", None),
    ("GET", "tour/export", None),
    ("DELETE", "tour/routers/rtr/gateway", None),
)
"""The method, the path from the project on, and the body of the requests that follow the API's tour."""

_HASH = "$2a$14$Zkx19XLiW6VYouLHR5NmfOFU0z2GTNmpkT/5qqR7hx4IjWJPDhjvG"
LABELS = (
    {"plait.service": "shop:80"},
    {"plait.service": "Shop.Example:80:8080/tcp, 53:5353/udp,", "plait.health": "http:/healthz"},
    {"plait.service": "db:5432", "plait.health": "tcp", "plait.publish": "15432:5432"},
    {"plait.publish": "8080:80, 5353:53/udp"},
    {"plait.groups": " servers,monitored ,", "plait.group": "clients"},
    {"plait.domains": "*.example.com:443"},
    {"plait.domain": "example.org"},
    {"plait.routes": "10.8.0.0/24, fd00:8::/64"},
    {"plait.routes": "0.0.0.0/0"},
    {"plait.http": "shop.example.com"},
    {"plait.http": "https://Shop.example.com:8080/api, www.example.com", "plait.http.strip": "TRUE"},
    {"plait.http": "a.example.com", "plait.http.allow": "192.0.2.0/24, 2001:db8::7 devices"},
    {"plait.http": "a.example.com", "plait.http.allow": "all", "plait.http.users": f"ana:{_HASH}"},
    {"plait.http": "a.example.com", "plait.http.redirects": "www.example.com", "plait.http.sticky": "on"},
    {"plait.http": "a.example.com:50051", "plait.http.backend": "grpc"},
    {"traefik.enable": "true", "plaits": "none of Plait's"},
)
"""The labels of containers."""

_BRIDGE = "com.docker.network.bridge"
NETWORK_OPTIONS = (
    {"plait.network": "web", "plait.project": "blue", "plait.domain": "example.com"},
    {"plait.external": "office", "plait.router": "edge", "plait.metadata": "true"},
    {"plait.groups": "servers,monitored"},
    {"plait.group": "servers", "plait.gateway": "docker"},
    {"plait.ingress": "100mbit", "plait.egress": "10mbit/1mbit", "plait.dscp": "af41"},
    {"plait.transport": "geneve", "plait.mtu": "1400", "plait.vni": "77"},
    {"com.docker.network.driver.mtu": "1300", f"{_BRIDGE}.name": "br-web", f"{_BRIDGE}.enable_icc": "true"},
    {f"{_BRIDGE}.host_binding_ipv4": "127.0.0.1"},
)
"""The options of Docker's networks."""

OPTIONS = 'fast_path = "on"\n'
"""The operator's `plait.toml`."""

PLUGIN_ARGUMENTS = ("203.0.113.0/24", "2001:db8::7", "tcp:25", "except:shop/mailer")
"""For the release's example of a plugin."""

_SERVER = "image: lab, command: [httpd, -f], stop_signal: SIGKILL, restart: always"
PROJECT = {
    "compose.yaml": f"""\
services:
  web: {{{_SERVER}, networks: [front, back], ports: ["8080:80"], depends_on: [worker],
    labels: {{plait.http: "${{SITE}}", plait.http.allow: 192.0.2.0/24}}}}
  api: {{{_SERVER}, networks: [back],
    labels: {{plait.service: "api:80", plait.health: "http:/", plait.publish: "8081:80"}}}}
  db: {{{_SERVER}, networks: [back], volumes: [/data], labels: {{plait.groups: servers}}}}
  worker: {{{_SERVER}, networks: [back], labels: {{plait.domains: "example.com:443"}}}}
networks: {{front: , back: }}
""",
    ".env": "# Mine\r\nSITE=shop.example.com",
}
"""The folder of a Compose project."""


def write_files(files: Mapping[str, str], folder: Path) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
