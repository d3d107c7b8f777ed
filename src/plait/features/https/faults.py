"""The faults of sites and of proxies."""

from plait.model.fault_kinds import HOST_FAILURES
from plait.model.faults import FaultKind

JOURNAL = "'journalctl -u plait-proxy'"

LEFTOVERS = FaultKind(
    "proxy-leftovers", "the proxy is not removed whole ({error})", "run 'plait proxy remove' again"
)
PROXY_LOST = FaultKind(
    "proxy-lost",
    "its host is lost, so requests and the CA's challenges fail there",
    "remove that host's addresses from the DNS records of all host names",
    explained_by=HOST_FAILURES,
)
NO_PROXY = FaultKind(
    "site-no-proxy", "no proxy serves it", "run 'plait proxy setup' on the hosts that its DNS records name"
)
NO_PORT = FaultKind("site-no-port", "the service lacks the route's port", "choose one of its ports")
DENIED = FaultKind(
    "site-denied",
    "the proxy can't reach {backend} ({reason})",
    "allow group plait-proxy by a rule, and see 'plait why {question}'",
)
ORDERING = FaultKind(
    "certificate-pending", "{site} has no certificate yet", f"wait a moment, or see {JOURNAL}"
)
ORDER_FAILED = FaultKind(
    "certificate-failed",
    "{site} {state} ({reason})",
    "let all its DNS records name hosts with a proxy, open port 80 to the CA, and run "
    "'systemctl restart plait-proxy'",
    explained_by=(PROXY_LOST.code,),
)
