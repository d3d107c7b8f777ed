"""What a command would have read from a store that holds some objects."""

from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Endpoint, Entity, LiveHost, Port
from plait.store.kinds import records_of


def stored_with(*things: Entity) -> Stored:
    """Return the objects as read; a later one replaces an earlier one with the same id."""
    stored = Stored()
    for thing in things:
        match thing:
            case LiveHost():
                stored.hosts[thing.name] = thing
            case Port():
                stored.ports[thing.id] = thing
            case Endpoint():
                stored.announce([thing])
            case _:
                stored.add(records_of(thing))
    return stored
