"""Open this host's ufw or firewalld for the cluster, and close it again.

Rule 1: the operator's rule for the same port or device is neither widened nor removed.
Rule 2: ports that don't authenticate senders are never opened, because any host could inject packets.
Rule 3: other firewalls are not changed, because their rules are saved in the operator's files.
Rule 4: the undo command is recorded before the change, so an interrupted run leaves no unknown rule.
"""

import re
import shlex
import shutil
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec

from plait.cluster.files import write
from plait.cluster.steps import Say
from plait.model import formats
from plait.net.firewall import listing
from plait.net.firewall.openings import Change, Command, Needs, Opening, blocks, by_ufw, commands
from plait.net.processes import programs

_TIMEOUT_S = 60

Record = list[tuple[Opening, Command]]
"""The firewall rules that Plait has added, each with the command that removes it."""


class Firewall:
    """This host's firewall. `state_dir` has the record of Plait's changes. Calls block; raise OSError."""

    def __init__(self, state_dir: Path, say: Say, *, is_dry: bool = False) -> None:
        self._file = state_dir / "firewall"
        self._say = say
        self._is_dry = is_dry

    def open(self, needs: Needs) -> None:
        """Allow the required traffic in ufw and firewalld, and remove earlier rules that are not needed."""
        self.close(but=needs.keys())
        for opening, change in _needed_changes(
            {key: need for key, need in needs.items() if key.is_authenticated}
        ):
            self._say(f"{'would ' if self._is_dry else ''}open the firewall: {shlex.join(change.do)}")
            if not self._is_dry:
                self._write_record([*self._read_record(), (opening, change.undo)])
                self._run(change.do)

    def close(self, *, but: Collection[Opening] = ()) -> None:
        """Undo Plait's changes. One that fails is reported, and stays in the record."""
        for entry in self._read_record():
            opening, undo = entry
            if opening not in but:
                self._say(f"{'would ' if self._is_dry else ''}close the firewall: {shlex.join(undo)}")
                if not self._is_dry and self._run(undo):
                    self._write_record([change for change in self._read_record() if change != entry])

    def missing(self, needs: Needs) -> list[str]:
        """Return the commands that the operator still has to run, and report them."""
        blocked = blocks(listing.read(), needs)
        if not blocked:
            return []
        lines = list(commands(blocked))
        is_saved = all(block.is_ufw or block.is_firewalld for block in blocked)
        saving = "" if is_saved else ", and add them to its saved rules"
        self._say(f"This host's firewall drops the cluster's traffic. Run these commands{saving}:")
        self._say("\n".join(f"    {line}" for line in lines))
        if not all(block.opening.is_authenticated for block in blocked):
            self._say("Tunnels are not encrypted: limit their rules to the addresses of the other hosts.")
        return lines

    def _run(self, command: Command) -> bool:
        try:
            _output(*command)
        except OSError as error:
            self._say(f"'{shlex.join(command)}' failed ({error}): run it yourself")
            return False
        return True

    def _read_record(self) -> Record:
        try:
            return formats.decode(Record, self._file.read_bytes(), self._file)
        except FileNotFoundError:
            return []
        except formats.NewerFormat as error:
            raise OSError(str(error)) from None
        except msgspec.DecodeError:
            raise OSError(f"{self._file} is damaged: remove it, and remove Plait's firewall rules") from None

    def _write_record(self, record: Record) -> None:
        if record:
            write(self._file, msgspec.json.encode(list(dict.fromkeys(record))), mode=0o600)
        else:
            self._file.unlink(missing_ok=True)


def _needed_changes(needs: Needs) -> Iterator[tuple[Opening, Change]]:
    """Return the changes. An inactive ufw gets them too, so that a later `ufw enable` blocks nothing."""
    if shutil.which("ufw") is not None:
        try:
            added = _output("ufw", "show", "added")
        except OSError:
            pass  # `Firewall.missing` names the commands if this ufw drops anything.
        else:
            yield from ((opening, by_ufw(opening)) for opening in needs if not _has_rule(added, opening))
    for block in blocks(listing.read(), needs):
        if block.is_firewalld and not block.drop.chain.name.endswith("_deny"):
            yield from ((block.opening, change) for change in block.changes)


def _has_rule(added: str, opening: Opening) -> bool:
    """Return whether the output of `ufw show added` has an incoming rule for this port or device."""
    rules = [line.partition(" comment ")[0] for line in added.splitlines() if line.startswith("ufw ")]
    for words in (rule.split() for rule in rules if not {"out", "route"} & set(rule.split())):
        if opening.device:
            if opening.device in words:
                return True
        elif {"udp", "tcp"} & set(re.split(r"[ /]", " ".join(words))) <= {opening.protocol}:
            lists = (word for word in words if re.fullmatch(r"[0-9,:]+(/udp|/tcp)?", word))
            ranges = re.findall(r"([0-9]+)(?::([0-9]+))?", " ".join(lists))
            if any(int(first) <= opening.port <= int(last or first) for first, last in ranges):
                return True
    return False


def _output(*command: str) -> str:
    """Return a command's output. Raises OSError with the last line of its error output."""
    done = programs.run(*command, timeout_s=_TIMEOUT_S)
    if done.returncode:
        raise OSError(done.last_error or f"status {done.returncode}")
    return done.stdout
