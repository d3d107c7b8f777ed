"""The signatures of logs: every log is signed by its owner, so that a host that passes it on can't change it.

Rule 1: the store maps each host to its public key (`stored_keys`). If the store has no key for a host, or is
unavailable, the first key on the host's card counts; no other key is accepted for that host while the card is
remembered.
Rule 2: the signature covers the sum of the whole log, not a single message. So the same signature is valid
for every receiver, whatever it had before, and proves that nothing is missing.

Signing each record instead would slow hosts that join.
"""

from plait.reach.gossip.log import Log
from plait.wire.gossip.signing import Signer

SIGNS = "signs"
"""The key of a card's record that has the public key by which its host signs."""


class Authors:
    """`stored_keys`: public keys by host. It may be replaced at any time."""

    def __init__(self, host: str, signer: Signer) -> None:
        self.host = host
        self.stored_keys: dict[str, bytes] = {}
        self.confined_addresses: frozenset[str] = frozenset()
        """Accusations have no signature, so those from these addresses are ignored."""
        self._signer = signer

    @property
    def own_key(self) -> bytes:
        return self._signer.public

    def signed(self, topic: str, log: Log) -> Log:
        """Return this host's own log with its signature."""
        return log.with_signature(self._signer.sign(_signed_bytes(topic, log)))

    def key_of(self, owner: str, card: Log) -> bytes | None:
        """Return the public key of `owner`, if it is known; `card`: the owner's card so far."""
        return self._signer.public if owner == self.host else self.stored_keys.get(owner) or card.get(SIGNS)

    def is_signed(self, topic: str, log: Log, key: bytes) -> bool:
        """Whether the owner of `key` has signed the log as it is."""
        return self._signer.has_signed(key, _signed_bytes(topic, log), log.signature)


def _signed_bytes(topic: str, log: Log) -> bytes:
    """Return the signed bytes: the topic, and the log's sum over owner, version and records."""
    return b"plait gossip log" + log.sum_bytes() + topic.encode()
