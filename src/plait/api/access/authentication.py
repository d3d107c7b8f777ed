"""Admission of requests: each needs a valid token, and each token has a rate.

Rule 1: the store decides about every request, so a deleted token is refused at once.
Rule 2: unknown tokens count against their address. Known tokens don't, so a stranger locks no user out.
Rule 3: an open request ends with its token.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress

from plait.api.access.tokens import Token, key_of
from plait.api.problems import TooMany, Unauthenticated, Unavailable
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.protocols.token_buckets import TokenBuckets
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.follow import Changes, Full, follow

BURST_S = 5
"""A token may send the requests of this many seconds at once."""
MAX_OPEN_REQUESTS = 256
"""Requests and streams that one token may have open."""
GUESSES_AT_ONCE = 20
"""Unknown tokens that an address may send without a pause; afterwards one a second."""
_ADDRESS_SLOTS = 4096
"""Addresses share this many counters, which bounds their memory."""


class Authenticator:
    """Authenticates requests, and limits each token to `rate` requests per second."""

    def __init__(self, store: Store, rate: int) -> None:
        self._store = store
        self._rate = rate
        self._requests = TokenBuckets(rate * BURST_S, 1 / rate)
        self._guesses = TokenBuckets(GUESSES_AT_ONCE, 1.0)
        self._open = Counter[str]()
        self._known: dict[str, bytes] = {}
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Follow the tokens in the store, for ever."""
        async with aclosing(follow(self._store, keys.API_TOKENS)) as events:
            async for event in events:
                if isinstance(event, Full):
                    self._known = dict(event.items)
                for change in event.changes if isinstance(event, Changes) else ():
                    if change.value is None:
                        self._known.pop(change.key, None)
                        self._requests.forget(change.key)
                    else:
                        self._known[change.key] = change.value
                self._changed.set()
                self._changed = asyncio.Event()

    async def admit(self, text: str | None, address: str) -> Token:
        """Return the token of a request. Raises Unauthenticated, TooMany, Unavailable."""
        if not text:
            raise Unauthenticated(
                "the request has no token",
                "set PLAIT_TOKEN, or send the header 'Authorization: Bearer TOKEN'",
            )
        key, now = key_of(text), time.monotonic()
        if key is not None and _matching(self._known.get(key), text) is not None:
            if not self._requests.take(key, now):
                raise TooMany(f"the token sends more than {self._rate} requests a second", "slow down")
        elif not self._guesses.take(str(hash(address) % _ADDRESS_SLOTS), now):
            raise TooMany(f"{address} sent too many unknown tokens", "wait a second")
        return await self._verify(text)

    @contextmanager
    def opened(self, token: Token) -> Iterator[None]:
        """Count a request as open inside the block. Raises TooMany."""
        if self._open[token.name] >= MAX_OPEN_REQUESTS:
            raise TooMany(f"token {token.name!r} has {MAX_OPEN_REQUESTS} requests open", "close some")
        self._open[token.name] += 1
        try:
            yield
        finally:
            self._open -= Counter([token.name])

    async def outlive(self, token: Token, text: str) -> None:
        """Wait until the token has expired or was deleted, then raise Unauthenticated."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if token.expires_at is None else token.expires_at - time.time()):
                while True:
                    changed = self._changed
                    # The watch may not have delivered a new token yet: only the store can refuse it.
                    if _matching(self._known.get(keys.api_token(token.name)), text) is None:
                        with suppress(Unavailable):  # The store's return is a change, too.
                            await self._verify(text)
                    await changed.wait()
        raise _expired(token)

    async def _verify(self, text: str) -> Token:
        key = key_of(text)
        try:
            item = None if key is None else (await self._store.get([key])).items.get(key)
        except StoreError:
            # The error names the store's address, which a stranger must not learn.
            raise Unavailable(
                "the store does not answer", "run 'plait status' on the server to see why"
            ) from None
        token = _matching(None if item is None else item.value, text)
        if token is None:
            raise Unauthenticated(
                "the token is unknown", "an admin can create one with 'plait api token create'"
            )
        if token.expires_at is not None and token.expires_at <= time.time():
            raise _expired(token)
        return token


def _matching(record: bytes | None, text: str) -> Token | None:
    """Return the token in `record` if `text` is its text. An unreadable record admits no request."""
    with suppress(Invalid):
        if record is not None and (token := decode(Token, record)).matches(text):
            return token
    return None


def _expired(token: Token) -> Unauthenticated:
    return Unauthenticated(
        f"token {token.name!r} has expired", "an admin can create a new one with 'plait api token create'"
    )


class OpenLimit:
    """Limits the `things` that are open at once, like "connections", for each caller and for the server."""

    def __init__(self, things: str, *, of_caller: int, in_all: int) -> None:
        self._things = things
        self._of_caller = of_caller
        self._in_all = in_all
        self._open = Counter[str]()

    @contextmanager
    def counted(self, caller: str) -> Iterator[None]:
        """Count one as open inside the block. Raises TooMany."""
        if self._open[caller] >= self._of_caller:
            raise TooMany(f"{caller!r} has {self._of_caller} {self._things} open", "close some")
        if self._open.total() >= self._in_all:
            raise TooMany(f"the server has {self._in_all} {self._things} open", "try again")
        self._open[caller] += 1
        try:
            yield
        finally:
            self._open -= Counter([caller])
