"""Drop root's capabilities (capabilities(7)), for a process that parses untrusted packets."""

import ctypes

_VERSION_3 = 0x20080522
_libc = ctypes.CDLL(None, use_errno=True)


class _Header(ctypes.Structure):
    _fields_ = (("version", ctypes.c_uint32), ("pid", ctypes.c_int))


def drop_capabilities() -> bool:
    """Permanently drop all capabilities of the calling thread and of the threads that it starts.

    Returns False if the kernel refuses. The user still owns its files. Source: capset(2).
    """
    header, nothing = _Header(_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    return bool(_libc.capset(ctypes.byref(header), nothing) == 0)
