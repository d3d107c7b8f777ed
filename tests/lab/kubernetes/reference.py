"""The judge of Services: the same Kubernetes with kube-proxy and the CNI plugin `ptp`, and without Plait."""

import json
import shutil

from tests.lab.kubernetes.cluster import Cluster

from plait.lab import netns
from plait.net.devices.namespaces import output


def _subnets(node):
    return f"10.244.{node.host.index}.0/24", f"fd00:244:{node.host.index}::/64"


class ReferenceCluster(Cluster):
    def start(self):
        super().start()
        for node in self.nodes.values():
            for other in (each for each in self.nodes.values() if each is not node):
                for subnet, address in zip(_subnets(other), other.addresses, strict=True):
                    node.run("ip", "route", "add", subnet, "via", address)
            netns.configure(node.host.namespace, {"ipv6/conf/default/disable_ipv6": 0})
            for plugin in ("ptp", "host-local"):
                shutil.copy(f"/usr/lib/cni/{plugin}", node.path("/usr/lib/cni"))
            ipam = {
                "type": "host-local",
                "ranges": [[{"subnet": each}] for each in _subnets(node)],
                "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
            }
            network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]}
            node.path("/etc/cni/net.d/10-pods.conflist").write_text(json.dumps(network))
            # The size of the connection table is a setting of the whole machine.
            node.daemon(
                "kube-proxy", "--kubeconfig=/etc/kubernetes/admin.conf", "--conntrack-max-per-core=0",
                "--oom-score-adj=0", "--cluster-cidr=10.244.0.0/16,fd00:244::/32",
            )  # fmt: skip
        self.first.until_it_works("kubectl", "wait", "--for=condition=Ready", "nodes", "--all")

    def running_pods(self):
        files = (each for node in self.nodes.values() for each in node.pod_namespaces())
        shown = {each: netns.inside(each, lambda: output("ip", "address")) for each in files}
        return {
            "{namespace}/{name}".format(**pod["metadata"]): (
                tuple(each["ip"] for each in pod["status"]["podIPs"]),
                file,
            )
            for pod in self.get("pods", "-A")["items"]
            for file, text in shown.items()
            if f" {pod['status'].get('podIP')}/" in text
        }
