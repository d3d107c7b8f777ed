"""The names of Kubernetes' objects in Plait. The controller owns all groups whose names begin with `OWN`.

pod shop/web-1           port web-1.shop
Service shop/web         service web.shop.svc
namespace shop           security group k8s.shop
NetworkPolicy shop/db    security group k8s.shop.db
"""

import hashlib
from base64 import b32encode

from plait.model.security.policy import KUBERNETES
from plait_kubernetes.objects import Metadata

OWN = KUBERNETES
LONGEST = 63


def digested(name: str, identity: bytes, ending: str = "") -> str:
    """Return a readable name that is unique by a digest of 50 bits. No name in Kubernetes has a '_'."""
    digest = b32encode(hashlib.blake2b(identity).digest()).decode()[:10].lower()
    return f"{name[: LONGEST - len(digest + ending) - 1]}_{digest}{ending}"


def _fitted(name: str, ending: str = "") -> str:
    return name + ending if len(name + ending) <= LONGEST else digested(name, name.encode(), ending)


def of_namespace(name: str) -> str:
    return _fitted(OWN + name)


def of_policy(policy: Metadata) -> str:
    return _fitted(f"{OWN}{policy.namespace}.{policy.name}")


def of_node(name: str) -> str:
    return _fitted(f"{OWN}node_{name}")


def of_pod(pod: Metadata) -> str:
    name = f"{pod.name}.{pod.namespace}"
    # A pod's name may have dots, so in this namespace it could take the name of a Service.
    return digested(name, name.encode()) if pod.namespace == "svc" else _fitted(name)


def of_service(service: Metadata) -> str:
    # In Plait's DNS, tasks.NAME means the backends of NAME.
    name = "k8s_tasks" if service.name == "tasks" else service.name
    return _fitted(f"{name}.{service.namespace}", ".svc")
