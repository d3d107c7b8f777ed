"""Expired join tokens leave the store."""

from plait.cluster.admission import admission, token_expiry, tokens
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


async def test_only_expired_tokens_are_removed() -> None:
    store, unreadable = MemoryStore(), keys.permit("0" * 64)
    await store.commit([], [Put(unreadable, b"?")])
    await admission.permit(store, expires_at=99, uses=None, for_managers=False)
    valid = await admission.permit(store, expires_at=100, uses=1, for_managers=True)
    await token_expiry.remove_expired(store, 100)
    assert (await store.snapshot(keys.PERMITS)).items.keys() == {
        unreadable,
        keys.permit(tokens.digest(valid)),
    }
