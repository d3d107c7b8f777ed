"""Objects of Kubernetes for tests."""

IMAGE = "localhost/pause:1"
SERVER = "hostname >/index.html; echo started; exec httpd -f -p {port} -h /"


def namespace(name, **labels):
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}


def pod(name, node, *, labels=None, port=8080, container=None, **spec):
    """A pod NAMESPACE/NAME that answers with its name at the port `http`."""
    main = {
        "name": "main",
        "image": IMAGE,
        "command": ["sh", "-c", SERVER.format(port=port)],
        "ports": [{"name": "http", "containerPort": port}],
    }
    plain = {"nodeName": node, "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": False}
    return _object("v1", "Pod", name, plain | {"containers": [main | (container or {})]} | spec, labels)


def service(name, selector, *ports, **spec):
    """A Service of both IP versions; by default its port 80 is the pods' `http`."""
    plain = {"selector": selector, "ports": list(ports) or [{"port": 80, "targetPort": "http"}]}
    return _object("v1", "Service", name, plain | {"ipFamilyPolicy": "PreferDualStack"} | spec)


def policy(name, labels, **spec):
    """A NetworkPolicy of the directions that are given."""
    types = [each.title() for each in ("ingress", "egress") if each in spec]
    selecting = {"podSelector": {"matchLabels": labels}, "policyTypes": types}
    return _object("networking.k8s.io/v1", "NetworkPolicy", name, selecting | spec)


def pods_with(**labels):
    return {"podSelector": {"matchLabels": labels}}


def _object(version, kind, name, spec, labels=None):
    place, _, name = name.partition("/")
    metadata = {"name": name, "namespace": place, "labels": labels or {}}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}
