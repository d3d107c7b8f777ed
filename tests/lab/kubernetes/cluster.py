"""A real Kubernetes on a lab: the control plane on h1, and containerd and a kubelet on each host.

Nothing is pulled, and no daemon listens outside of the lab. Each node is a box (`box.sh`) in its host's
network namespace, and every daemon ends with its box. The lab's folder must not be below /run.
"""

import hashlib
import io
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import yaml
from tests.lab.kubernetes.objects import IMAGE

from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.image import write_image
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until

PODS = "10.244.0.0/26", "fd00:244::/64"
"""So few that addresses pass from pod to pod."""
SERVICES = "10.96.0.0/16", "fd00:96::/112"
CLUSTER_DNS = "10.96.0.10"

SLOWLY_S = 180
PACKAGE = os.environ.get("PLAIT_PACKAGE")
"""A Debian package from which the nodes run commands and controllers; the agents stay the lab's."""
_CGROUPS = Path("/sys/fs/cgroup")
_SYSTEMCTL = """#!/bin/sh
[ "$1" = restart ] || exit 0
touch {asked}
while [ -e {asked} ]; do sleep 0.1; done
"""


class Node:
    def __init__(self, cluster, host):
        self.cluster, self.host, self.name = cluster, host, host.name
        self.folder = cluster.folder / self.name
        self.addresses = host.address, cluster.lab.settings.public_v6(host.index)
        self._cgroup = f"plait-{cluster.lab.settings.name}-{self.name}"
        self._state = cluster.folder / "private" / self.name
        self._pid = 0

    def start_box(self):
        store = self.cluster.lab.settings.agents_store_url
        # Debian's containerd looks for plugins in its own folder.
        files = {
            "etc/plait/plait.toml": f'store = "{store}"\nsocket = "{self.host.agent_socket}"\n',
            "etc/containerd/config.toml": f"""version = 2
                state = "{self._state}/containerd"
                [plugins."io.containerd.grpc.v1.cri"]
                sandbox_image = "{IMAGE}"
                restrict_oom_score_adj = true
                netns_mounts_under_state_dir = true
                cni = {{bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}}
                """,
            "etc/kubernetes/kubelet.conf": self.cluster.kubeconfig(f"system:node:{self.name}"),
            "etc/kubernetes/admin.conf": self.cluster.kubeconfig("admin"),
            "etc/kubernetes/kubelet.yaml": self.cluster.kubelet_config(cgroupRoot=f"/{self._cgroup}"),
            "bin/systemctl": _SYSTEMCTL.format(asked=self.folder / "restart"),
        }
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        (self.folder / "bin/systemctl").chmod(0o755)
        inside = [
            "nsenter",
            f"--net={netns.RUN_NETNS / self.host.namespace}",
            "unshare",
            "--mount",
            "--uts",
            "--ipc",
        ]
        box = [str(Path(__file__).with_name("box.sh")), self.name, str(self.folder), str(self._state.parent)]
        parent = self._spawn(
            "box", [*inside, "--pid", "--kill-child", "--mount-proc", "--propagation=slave", *box]
        )
        wait_until((self.folder / "ready").exists, f"the box of {self.name} is ready, see {self.folder}")
        self._pid = int(run(("ps", "-o", "pid=", "--ppid", str(parent.id.pid))))
        # The agent runs outside of the box, and opens the pods' namespaces by containerd's paths.
        self._state.symlink_to(self.path(self._state))
        self._make_cgroups()

    def start_kubelet(self):
        self.daemon("containerd")
        image = str(self.cluster.folder / "pause.tar")
        self.until_it_works("ctr", "--namespace", "k8s.io", "images", "import", image)
        own = "/etc/kubernetes/kubelet"
        self.daemon(
            "kubelet",
            f"--config={own}.yaml",
            f"--kubeconfig={own}.conf",
            f"--node-ip={','.join(self.addresses)}",
        )

    def path(self, inside):
        """Return a file of the node as this process reaches it."""
        return Path(f"/proc/{self._pid}/root{inside}")

    def run(self, *command, text=None, status=0):
        """Return the output of a command, with its errors if it is to fail. It may restart the agent."""
        with subprocess.Popen(
            self._inside(command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            answers = []

            def has_ended():
                self._restart_agent_if_asked()
                try:
                    answers.extend(process.communicate(None if answers.count(None) else text, timeout=0.2))
                except subprocess.TimeoutExpired:
                    answers.append(None)
                return process.returncode is not None

            try:
                wait_until(has_ended, f"{command} ends", timeout_s=SLOWLY_S + 60, every_s=0)
            finally:
                process.kill()
        output, errors = answers[-2:]
        if process.returncode != status:
            raise CommandError(f"{' '.join(command)}: {errors or output}", process.returncode)
        return output + errors if status else output

    def works(self, *command):
        try:
            return self.run(*command) or True
        except CommandError:
            return False

    def until_it_works(self, *command):
        return wait_until(lambda: self.works(*command), f"{command} works", timeout_s=SLOWLY_S, every_s=0.5)

    def daemon(self, *command):
        self._spawn(command[0], self._inside(command))

    def pids(self, word):
        """Return the ids of the node's processes that have this word in their command line."""
        found = []
        for each in Path("/proc").glob("[0-9]*"):
            try:
                words = (each / "cmdline").read_text().split("\0")
                if (
                    word in words
                    and "nsenter" not in words
                    and os.path.samefile(each / "ns/net", self.path("/proc/1/ns/net"))
                ):
                    found.append(int(each.name))
            except OSError:
                continue
        return found

    def pod_namespaces(self):
        """Return the paths of the network namespaces of its pods."""
        return [str(each) for each in self._state.glob("containerd/*/netns/*")]

    def start_agent(self, **options):
        """Start the lab's agent with the node's own option host_networks."""
        networks = tomllib.loads(self.path("/etc/plait/plait.toml").read_text()).get("host_networks", [])
        self.host.start_agent(
            **self.cluster.AGENT_OPTIONS | options, host_networks=",".join(networks) or None
        )

    def _restart_agent_if_asked(self):
        if (asked := self.folder / "restart").exists():
            self.host.kill_agent(signal.SIGTERM)
            self.start_agent()
            asked.unlink()

    def _inside(self, command):
        # Without the caller's proxies and credentials.
        path = (
            f"{self.folder}/bin:{'/usr/bin' if PACKAGE else Path(sys.executable).parent}:{os.environ['PATH']}"
        )
        settings = f"PATH={path}", "HOME=/run", "KUBECONFIG=/etc/kubernetes/admin.conf"
        namespaces = "--net", "--mount", "--uts", "--ipc", "--pid"
        environment = "env", "-i", *settings, f"PLAIT_SOCKET={self.host.agent_socket}"
        return ["nsenter", f"--target={self._pid}", *namespaces, "--", *environment, *command]

    def _spawn(self, name, command):
        journal = self.cluster.lab.journal.path
        return spawn(command, name=f"{self.name}-{name}", journal=journal, log=self.folder / f"{name}.log")

    def _make_cgroups(self):
        self.cluster.lab.journal.cgroup(self._cgroup)
        for hierarchy in (each for each in _CGROUPS.iterdir() if not each.is_symlink()):
            (hierarchy / self._cgroup).mkdir(exist_ok=True)
        for name in ("cpuset.cpus", "cpuset.mems"):
            (_CGROUPS / "cpuset" / self._cgroup / name).write_text((_CGROUPS / "cpuset" / name).read_text())


class Cluster:
    AGENT_OPTIONS = {"dns_upstreams": "127.0.0.1", "docker": True}  # noqa: RUF012
    MACHINE = "vm1"
    """The name of a further node, which has credentials but no box."""

    def __init__(self, lab: Lab):
        self.lab = lab
        self.folder = lab.directory / "kubernetes"
        self.nodes = {name: Node(self, host) for name, host in lab.hosts.items()}
        self.first = self.nodes["h1"]
        users = ["admin", *(f"system:node:{each}" for each in (*self.nodes, self.MACHINE))]
        self._tokens = {user: secrets.token_hex(16) for user in users}
        self._certificate, self._key = self.folder / "certificate", self.folder / "key"

    def start(self):
        """Start all daemons. The nodes have no pod network yet."""
        (self.folder / "private").mkdir(parents=True)
        self._write_credentials()
        _write_pause(self.folder)
        if PACKAGE:
            run(("dpkg-deb", "--extract", PACKAGE, str(self.folder / "package")))
            run(("/usr/bin/python3", "-m", "compileall", "-q", str(self.folder / "package")))
        for node in self.nodes.values():
            node.start_box()
        local = "http://127.0.0.1"
        self.first.daemon(
            "etcd", "--data-dir=/var/lib/etcd", f"--listen-client-urls={local}:2379",
            f"--advertise-client-urls={local}:2379", f"--listen-peer-urls={local}:2380",
        )  # fmt: skip
        self.start_api_server()
        common = "--kubeconfig=/etc/kubernetes/admin.conf", "--leader-elect=false", "--secure-port=0"
        self.first.daemon("kube-scheduler", *common)
        self.first.daemon(
            "kube-controller-manager", *common, f"--service-account-private-key-file={self._key}",
            f"--root-ca-file={self._certificate}", "--flex-volume-plugin-dir=/run/flex",
        )  # fmt: skip
        for node in self.nodes.values():
            node.start_kubelet()
        self.first.until_it_works(
            "kubectl", "get", "serviceaccount/default", *(f"node/{each}" for each in self.nodes)
        )

    def start_api_server(self):
        certificate, key = self._certificate, self._key
        self.first.daemon(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={self.first.host.address}",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}",
            f"--token-auth-file={self.folder}/tokens",
            f"--kubelet-client-certificate={certificate}", f"--kubelet-client-key={key}",
            "--kubelet-preferred-address-types=InternalIP", "--authorization-mode=Node,RBAC",
            "--enable-admission-plugins=NodeRestriction", f"--service-cluster-ip-range={','.join(SERVICES)}",
            "--service-account-issuer=https://kubernetes.default.svc", f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )  # fmt: skip
        self.first.until_it_works("kubectl", "get", "--raw=/readyz")

    def kubectl(self, *arguments, objects=None):
        text = objects and json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        return self.first.run("kubectl", *arguments, *(["-f", "-"] if objects else []), text=text)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def plait(self, *arguments, status=0):
        return self.first.run("plait", *arguments, status=status)

    def running_pods(self):
        """Return the addresses and the network namespace of each pod, by NAMESPACE/NAME."""
        ports = self.lab.frontend.run(lambda intent: intent.ports.list())
        return {each.pod.rpartition("/")[0]: (each.ips, each.namespace) for each in ports if each.pod}

    def kubeconfig(self, user):
        server = {
            "server": f"https://{self.first.host.address}:6443",
            "certificate-authority": str(self._certificate),
        }
        return yaml.safe_dump(
            {
                "current-context": "lab",
                "clusters": [{"name": "lab", "cluster": server}],
                "users": [{"name": "lab", "user": {"token": self._tokens[user]}}],
                "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
            }
        )

    def kubelet_config(self, **more):
        authentication = {"anonymous": {"enabled": False}, "webhook": {"enabled": False}}
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": authentication | {"x509": {"clientCAFile": str(self._certificate)}},
            "authorization": {"mode": "AlwaysAllow"},
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "cgroupDriver": "cgroupfs",
            "failCgroupV1": False,
            "failSwapOn": False,
            "protectKernelDefaults": True,
            "oomScoreAdj": 0,
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
            "volumePluginDir": "/run/flex",
            "staticPodPath": "/etc/kubernetes/manifests",
            "clusterDomain": "cluster.local",
            "clusterDNS": [CLUSTER_DNS],
        }
        return yaml.safe_dump(settings | more)

    def _write_credentials(self):
        """One self-signed certificate serves as authority, server and client."""
        names = f"IP:{self.first.host.address},IP:10.96.0.1,DNS:kubernetes.default.svc"
        run((
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=lab",
            "-keyout", str(self._key), "-out", str(self._certificate), "-addext", f"subjectAltName={names}",
        ))  # fmt: skip
        groups = {user: "system:masters" if user == "admin" else "system:nodes" for user in self._tokens}
        lines = (f"{token},{user},{user},{groups[user]}\n" for user, token in self._tokens.items())
        (self.folder / "tokens").write_text("".join(lines))


def missing():
    """Return why no cluster can run here; "" if one can."""
    absent = [
        each for each in ("kubelet", "kube-apiserver", "coredns", "containerd") if not shutil.which(each)
    ]
    if absent:
        return f"{absent[0]} is not in PATH: run `make kubernetes`"
    return "" if (_CGROUPS / "cpuset").is_dir() else "the lab's kubelets need cgroup v1"


def _write_pause(folder):
    """Write the only image, which is busybox."""
    layer = write_image(folder)
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"]}
    here = {"os": "linux", "architecture": run(("dpkg", "--print-architecture")).strip()}
    about = {
        "config.json": here | {"config": {"Cmd": ["/bin/sleep", "86400"]}, "rootfs": layers},
        "manifest.json": [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": [layer.name]}],
    }
    with tarfile.open(folder / "pause.tar", "w") as tar:
        tar.add(layer, layer.name)
        for name, content in about.items():
            file, written = tarfile.TarInfo(name), json.dumps(content).encode()
            file.size = len(written)
            tar.addfile(file, io.BytesIO(written))
