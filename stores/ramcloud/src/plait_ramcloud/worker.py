"""The process that calls RAMCloud's library for one connection.

The library retries a call for ever on a whole core, and ends its process at some errors. A thread could be
neither stopped nor survived.

Its standard input is a socket. A request names a method of `TableList` and its arguments, and the response
has a failure and the result. A failure with a remedy is a refusal. The first request opens the `Table`.
"""

import marshal
import os
import select
import socket
import struct
import threading
from typing import Any

from plait_ramcloud.library import Failed, Table
from plait_ramcloud.table_list import TableList

LENGTH = struct.Struct("=I")


def frame(message: tuple[Any, ...]) -> bytes:
    data = marshal.dumps(message)
    return LENGTH.pack(len(data)) + data


def _end_with(peer: socket.socket) -> None:
    poll = select.poll()
    poll.register(peer, select.POLLRDHUP)
    poll.poll()
    os._exit(0)


def main() -> None:
    peer = socket.socket(fileno=0)
    threading.Thread(target=_end_with, args=(peer,), daemon=True).start()
    requests, entries = peer.makefile("rb"), None
    while header := requests.read(LENGTH.size):
        method, arguments = marshal.loads(requests.read(*LENGTH.unpack(header)))
        failure = result = None
        try:
            if method == "open":
                entries = TableList(Table(*arguments))
            else:
                result = getattr(entries, method)(*arguments)
        except OSError as error:
            failure = str(error), "install RAMCloud's client library, and run ldconfig"
        except (Failed, ValueError) as error:
            failure = str(error), ""
        peer.sendall(frame((failure, result)))


if __name__ == "__main__":
    main()
