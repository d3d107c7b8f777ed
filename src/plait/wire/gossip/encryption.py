"""Gossip is encrypted by AES-GCM with a key ring: the first key encrypts, and all of them decrypt.

    offset  bytes
    0       4      which key: the first bytes of its SHA-256
    4       12     session: random, one for each sender's life
    16      8      number of the packet in its session, from 1
    24      …      ciphertext, and 16 bytes of tag (NIST SP 800-38D); the head is authenticated with it

Rule 1: a session has a key of its own (HMAC-SHA256 of the ring's key over the session), so no two hosts ever
share key and nonce, and no random nonce can repeat.
Rule 2: a number counts once in its session; numbers older than the last `WINDOW` are refused, as in IPsec
(RFC 4303, section 3.4.3).
Rule 3: keys are changed without loss in three steps: every host gets the new one after the old, then the new
one moves to the front, then the old one is removed.

A replayed packet is accepted if the receiver has forgotten its session. It changes nothing, because its
versions are old (`reach/gossip/log.py`).
"""

import hashlib
import hmac
from collections import OrderedDict
from collections.abc import Sequence
from enum import StrEnum
from struct import Struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES = 32
SESSION_BYTES = 12
WINDOW = 1024
OVERHEAD_BYTES = 40

_HEAD = Struct(">4s12sQ")
_MOST_SESSIONS = 20_000


class Refused(StrEnum):
    """Why a packet was refused at decryption."""

    SHORT = "it is too short to be an encrypted message"
    UNKNOWN_KEY = "it is encrypted with a key that is not in the ring"
    FORGED = "it was changed in transit, or forged"
    REPLAYED = "it is a replay of an earlier message"


class Undecryptable(Exception):
    """The packet was refused at decryption; `reason` is one of a few, so that it can be counted."""

    def __init__(self, reason: Refused) -> None:
        super().__init__(reason.value)
        self.reason = reason


class _Session:
    """The numbers received in one session: the highest, and a bit for each of the `WINDOW` before it."""

    __slots__ = ("cipher", "highest", "seen")

    def __init__(self, cipher: AESGCM) -> None:
        self.cipher = cipher
        self.highest = 0
        self.seen = 0

    def is_new(self, number: int) -> bool:
        behind = self.highest - number
        return behind < 0 or (behind < WINDOW and not self.seen >> behind & 1)

    def take(self, number: int) -> None:
        ahead = number - self.highest
        if ahead > 0:
            self.seen = (self.seen << ahead | 1) & ((1 << WINDOW) - 1) if ahead < WINDOW else 1
            self.highest = number
        else:
            self.seen |= 1 << -ahead


class PacketCipher:
    """One host's keys and sessions. `session`: SESSION_BYTES that were never used before."""

    def __init__(self, keys: Sequence[bytes], session: bytes) -> None:
        self._session = session
        self._number = 0
        self._sessions: OrderedDict[tuple[bytes, bytes], _Session] = OrderedDict()
        self.use(keys)

    def use(self, keys: Sequence[bytes]) -> None:
        """Replace the key ring. Raises ValueError without a key, or for one of another length."""
        if not keys or any(len(key) != KEY_BYTES for key in keys):
            raise ValueError(f"a key ring has at least one key, each of {KEY_BYTES} bytes")
        self._ring = {key_id(key): key for key in keys}
        self._first = key_id(keys[0])
        self._cipher = _derived(keys[0], self._session)
        for known in [each for each in self._sessions if each[0] not in self._ring]:
            del self._sessions[known]

    def seal(self, data: bytes) -> bytes:
        self._number += 1
        head = _HEAD.pack(self._first, self._session, self._number)
        return head + self._cipher.encrypt(_nonce(self._number), data, head)

    def open(self, data: bytes) -> bytes:
        """Return the packet's content. Raises Unsealable."""
        if len(data) < OVERHEAD_BYTES:
            raise Undecryptable(Refused.SHORT)
        id, name, number = _HEAD.unpack_from(data)
        key = self._ring.get(id)
        if key is None:
            raise Undecryptable(Refused.UNKNOWN_KEY)
        session = self._sessions.get((id, name)) or _Session(_derived(key, name))
        if not session.is_new(number):
            raise Undecryptable(Refused.REPLAYED)
        try:
            opened = session.cipher.decrypt(_nonce(number), data[_HEAD.size :], data[: _HEAD.size])
        except InvalidTag:
            raise Undecryptable(Refused.FORGED) from None
        # Only authentic packets may use memory here.
        session.take(number)
        self._sessions[id, name] = session
        self._sessions.move_to_end((id, name))
        if len(self._sessions) > _MOST_SESSIONS:
            self._sessions.popitem(last=False)
        return opened


def key_id(key: bytes) -> bytes:
    """Return the name by which a key is known in public."""
    return hashlib.sha256(b"plait gossip key" + key).digest()[:4]


def _derived(key: bytes, session: bytes) -> AESGCM:
    return AESGCM(hmac.digest(key, b"plait gossip session" + session, "sha256"))


def _nonce(number: int) -> bytes:
    return number.to_bytes(12, "big")
