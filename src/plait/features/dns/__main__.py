"""`python -m plait.features.dns NAMESPACE SOCKET LOG_LEVEL LOG_FORMAT`: the resolver, as the agent starts it.

It runs for ever on every host, so it loads neither the command line nor the optional parts of its libraries.
"""

import sys
from pathlib import Path
from typing import Any

if __name__ == "__main__":
    absent: dict[str, Any] = dict.fromkeys(("ssl", "bz2", "lzma"))
    sys.modules.update(absent)
    from plait.features.dns.process import run_resolver

    namespace, socket, log_level, log_format = sys.argv[1:]
    run_resolver(namespace, Path(socket), log_level=log_level, log_format=log_format)
