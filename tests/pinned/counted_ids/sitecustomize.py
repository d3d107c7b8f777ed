"""Python runs this in the pinned API server: ids count up, so answers that are sorted by id never vary."""

import itertools
import secrets

_numbers = itertools.count(0xA0000001)
secrets.token_hex = lambda size: f"{next(_numbers):0{2 * size}x}"
