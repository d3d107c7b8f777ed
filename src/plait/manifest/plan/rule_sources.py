"""The rules that a file has written and no longer has. Pure.

Rule 1: a rule records its sources: each file that has it, by that file's own name or else by its path.
Rule 2: a rule that its only file lacks is deleted. A command's rule and another file's stay.
Rule 3: if the file may or may not be the source, the files are refused, because both mistakes can open.
Rule 4: an additive file deletes no rule, and its rules count as those of commands.
Rule 5: a rule that denies stays until its last source lacks it. For a rule that allows, a file replaces a
command as the source, and rule 3 holds if there is another file, which may be gone or only a copy.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import PurePosixPath

from plait.manifest.kinds.objects import ObjectKey, Objects
from plait.manifest.kinds.policy import GroupObject, RuleObject
from plait.manifest.kinds.project import StoredProject
from plait.manifest.text.nodes import Misstated, Position
from plait.manifest.text.reading import ADDITIVE, NAME, SourceFile, Statement
from plait.model.entities import DEFAULT_PROJECT
from plait.model.security.policy import BY_COMMAND, Action, Group
from plait.store import keys

NAMELESS = "-"
"""The source of a file without a name or a path."""
_NAMED = f"{NAME}: "
MAX_PATHS = 64
"""Temporary files have a new path each time, so a rule records the earlier ones as `NAMELESS`."""


def source_of(file: SourceFile) -> str:
    """Return the source of the rules that a file creates."""
    return BY_COMMAND if file.is_additive else _NAMED + file.name if file.name else file.path or NAMELESS


def files_among(sources: Iterable[str]) -> list[str]:
    """Return the sources that have a name or a path."""
    return [source for source in sources if source not in (BY_COMMAND, NAMELESS)]


class RuleSources:
    """The stored rules of a project, and the `files` with their `stated` objects."""

    def __init__(
        self, files: Mapping[str, SourceFile], stated: Mapping[ObjectKey, Statement], project: StoredProject
    ) -> None:
        self._files = files
        self._stated = stated
        self._project = project
        # A file that has just got a name is still known by its path.
        self._own = {
            source: file
            for file in files.values()
            for source in (source_of(file), file.path)
            if not file.is_additive and source not in ("", NAMELESS)
        }
        self._rules: defaultdict[str | None, list[RuleObject]] = defaultdict(list)
        for thing in project.objects.values():
            if isinstance(thing, RuleObject) and not project.is_of_program(thing):
                for source in thing.sources or (None,):
                    self._rules[source].append(thing)

    def lacking(self) -> list[tuple[RuleObject, Position | None]]:
        """Return the rules of rule 2, and those of rule 3 with the place that lacks them."""
        by_key: dict[ObjectKey, tuple[RuleObject, Position | None]] = {}
        for rule, place in self._lacking():
            if place is not None or rule.key not in by_key:
                by_key[rule.key] = rule, place
        return list(by_key.values())

    def _lacking(self) -> Iterator[tuple[RuleObject, Position | None]]:
        for source, rules in self._rules.items():
            lacking = [
                rule for rule in rules if rule.key not in self._stated and rule.leader not in self._stated
            ]
            if source == BY_COMMAND or not lacking:
                continue
            if (file := self._own.get(source or "")) is not None:
                # Other content may have been saved under the same path.
                is_other = len(lacking) == len(rules) and not file.name and not all(map(self._group, rules))
                for rule in lacking:
                    if not self._others(rule):
                        yield rule, Position(file.shown, 1) if is_other else None
                    elif rule.action is Action.ALLOW:
                        yield rule, Position(file.shown, 1)
            else:
                yield from self._doubtful(source, rules, lacking)

    def _doubtful(
        self, source: str | None, rules: Collection[RuleObject], lacking: Collection[RuleObject]
    ) -> Iterator[tuple[RuleObject, Position]]:
        """Yield the rules that are missing from a list, or from a file that seems to have moved."""
        restating = (self._file(self._stated[rule.key]) for rule in rules if rule.key in self._stated)
        moved = next((file for file in restating if _has_moved(file, source)), None)
        for rule in lacking:
            group = self._group(rule)
            if group and RuleObject.section in group.given and _may_be(self._file(group), source):
                yield rule, group.given[RuleObject.section]
            elif moved is not None:
                yield rule, Position(moved.shown, 1)

    def _file(self, statement: Statement) -> SourceFile:
        return self._files[statement.place.file]

    def _group(self, rule: RuleObject) -> Statement | None:
        return self._stated.get(ObjectKey(GroupObject.kind, rule.owner))

    def _others(self, rule: RuleObject) -> list[str]:
        """Return the sources of a rule that are none of the files."""
        return [source for source in rule.sources if source not in self._own]

    def _sources_after(self, rule: RuleObject) -> list[str]:
        others = self._others(rule)
        if rule.key not in self._stated:
            return others
        file = self._file(self._stated[rule.key])
        staying = (source for source in others if not _has_moved(file, source))
        sources = list(dict.fromkeys((*staying, source_of(file))))
        earlier = [source for source in files_among(sources) if not source.startswith(_NAMED)][:-MAX_PATHS]
        sources = list(dict.fromkeys(NAMELESS if source in earlier else source for source in sources))
        return sources if rule.action is Action.DENY else files_among(sources) or sources

    def left_to_others(self, objects: Objects) -> Objects:
        """Return the rules that stay although one of the files has dropped them, without that source."""
        return {
            rule.key: replace(rule, sources=tuple(self._others(rule)))
            for source in self._own
            for rule in self._rules.get(source, ())
            if rule.key in objects and rule.key not in self._stated
        }

    def changed(self) -> dict[str, tuple[str, ...]]:
        """Return the new sources of stored rules, by the rules' keys in the store."""
        groups = {name: id for id, name in self._project.entities.names(Group).items()}
        return {
            keys.rule(groups[rule.owner], rule.id): tuple(after)
            for rules in self._rules.values()
            for rule in rules
            if (after := self._sources_after(rule)) and {*after} != {*rule.sources}
        }

    def refusal(self, doubtful: Sequence[tuple[RuleObject, Position]]) -> Misstated:
        """Return the error of rule 3, which names the first rule."""
        (rule, place), project = doubtful[0], self._project.entities.project
        more = f", nor {len(doubtful) - 1} more" if doubtful[1:] else ""
        option = "" if project == DEFAULT_PROJECT else f" -p {project}"
        doubt, others = "this file wrote it", self._others(rule)
        if not rule.sources:
            keep = f"add it to the file, or write '{ADDITIVE}: true' there"
        elif not others:
            keep = "rename the file"
        elif len(others) == len(rule.sources) or not files_among(others):
            keep = f"add it to the file, or give the file a name of its own by '{NAME}: NAME'"
        else:
            doubt = f"the file {files_among(others)[-1]!r} still has it"
            # Files that are applied together can't both have its group.
            keep = "apply that file again afterwards" if self._group(rule) else "apply both files together"
        return place.error(
            f"{rule.key} is missing, and Plait can't tell whether {doubt}{more}",
            f"to delete it, run 'plait rule remove {rule.owner} {rule.name or rule.id}{option}', or add "
            f"--prune-lists for all; to keep it, {keep}",
        )


def _may_be(file: SourceFile, source: str | None) -> bool:
    """Whether a file may be a source that has another spelling."""
    if file.is_additive:
        return False
    if source is None or source_of(file) == NAMELESS:
        return not (source or "").startswith(_NAMED)
    return not file.name and (source == NAMELESS or _has_moved(file, source))


def _has_moved(file: SourceFile, source: str | None) -> bool:
    """Whether a file is known by its path, and differs from a source only by its folder."""
    is_by_path = source_of(file) == file.path
    return is_by_path and source is not None and PurePosixPath(source).name == PurePosixPath(file.path).name
