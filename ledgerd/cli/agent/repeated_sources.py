"""Keeps ``connect`` from adding a second file to which a platform writes the same calls."""

from collections.abc import Mapping
from typing import Any

from ledger.errors import ConfigError
from ledgerd.cli.agent.call_samples import read_last_calls
from ledgerd.cli.agent.cdr_trial import TrialSettings
from ledgerd.cli.agent.config_writer import TARGET_OPTIONS
from ledgerd.setup.config.options import AgentConfig

Watches = Mapping[str, Mapping[str, Any]]


def refuse_repeated_source(new: Watches, present: Watches, options: AgentConfig, trial: TrialSettings) -> None:
    """Raise ConfigError if a new watch has answered calls of a present one. options: with the sources of both."""

    def calls_in(table: Mapping[str, Any]) -> set[tuple[int, int, str]]:
        # The two files may differ in their precision, and in how they write a caller.
        return {
            (call.record.answer_ms // 1000, call.record.end_ms // 1000, call.private["callee"])
            for call in read_last_calls(table, options, trial)
            if call.record.answer_ms
        }

    for table in new.values():
        for name, other in present.items():
            is_same_watch = all(table.get(option) == other.get(option) for option in TARGET_OPTIONS)
            if is_same_watch or _platform_of(table) != _platform_of(other):
                continue
            if (calls := calls_in(table)) and calls & calls_in(other):
                place = other.get("follow") or other["directory"]
                raise ConfigError(
                    f"{place} has the same calls and is watched already, so each would be recorded twice",
                    where=table.get("follow") or table["directory"],
                    hint=f"To change to this source, first remove the section [watch.{name}] from the configuration",
                )


def _platform_of(table: Mapping[str, Any]) -> str:
    """Return what wrote a watch's files: ``freeswitch`` also for ``freeswitch-xml``."""
    return str(table.get("source", "")).partition("-")[0]
