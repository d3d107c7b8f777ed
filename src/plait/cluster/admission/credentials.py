"""Whether a certificate is a member's, or that of a revoked host whose name the member has now. Pure.

The CA has signed both, and etcd knows only their common names. So a member's common name has the start of
the hash of the key that was admitted, and renewals keep it. A host whose admission has no `key_tag` is
`host:NAME`, and only its recorded keys tell it from a predecessor.
"""

from typing import NamedTuple

from plait.intent.errors import IntentError
from plait.model.cluster.membership import Admission, host_of_user


class NotPermitted(IntentError):
    """The host is not authorized to make this request."""


class Credential(NamedTuple):
    """A client's verified certificate: its common name, the hash of its key, and its end."""

    user: str
    key: str
    expires_at: float

    @property
    def host(self) -> str:
        return host_of_user(self.user)

    def check(self, member: Admission) -> None:
        """Raise NotPermitted unless this is a certificate of `member`."""
        is_bound = bool(member.key_tag) and self.user == member.user
        # A restored store lacks the last renewal, and a manager replaces a damaged key by itself.
        is_later = self.expires_at > member.expires_at
        if not (is_bound or is_later or self.key in (member.public_key, member.proven_key)):
            raise another_key(member.host)


def another_key(host: str) -> NotPermitted:
    return NotPermitted(
        f"the cluster knows another key of host {host!r}", "join again with 'plait cluster join TOKEN'"
    )
