"""Usage: set_clock.py DAYS, only on a host of the trials: set its wall clock ahead of the true time.

Python and curl get the offset from wall_clock.c. Go reads no clock through libc, so this changes the constant
that `time.Now` adds, in the host's etcd and wireguard-go and in their running processes.
"""

import os
import struct
import sys
from contextlib import suppress
from pathlib import Path

OFFSET = Path("/etc/clock-offset")
GO_PROGRAMS = ("/usr/lib/plait/etcd", "/usr/bin/wireguard-go")
FROM_1885_TO_1970_S = 2682288000
LOAD_ADDRESS = 0x400000


def main(days: str) -> None:
    new_s = int(days) * 86400
    with OFFSET.open("r+b") as file:  # Running processes have mapped this very file.
        (old_s,) = struct.unpack("q", file.read())
        file.seek(0)
        file.write(struct.pack("q", new_s))
    old, new = (struct.pack("<I", FROM_1885_TO_1970_S + offset_s) for offset_s in (old_s, new_s))
    for program in GO_PROGRAMS:
        replace_constant(Path(program), old, new)


def replace_constant(program: Path, old: bytes, new: bytes) -> None:
    code, note = bytearray(program.read_bytes()), Path(f"/etc/clock-offset.{program.name}")
    if not note.exists():  # A later value may also occur by chance.
        assert code.count(old) == 1, f"{program} has the constant {code.count(old)} times"
        note.write_text(str(code.index(old)))
    at = int(note.read_text())
    code[at : at + len(new)] = new
    draft = program.with_suffix(".new")
    draft.write_bytes(code)
    draft.chmod(0o755)
    draft.rename(program)
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if os.readlink(process / "exe").removesuffix(" (deleted)") == str(program):
                with (process / "mem").open("r+b", buffering=0) as memory:
                    address = LOAD_ADDRESS + at
                    assert os.pread(memory.fileno(), len(old), address) in (old, new)
                    os.pwrite(memory.fileno(), new, address)


if __name__ == "__main__":
    main(*sys.argv[1:])
