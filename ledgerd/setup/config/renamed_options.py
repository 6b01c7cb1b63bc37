"""The former names of options, each with its present one. They are refused, unless ``upgrades`` converts their file."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError

RENAMED_NODE_OPTIONS: Final = {
    "keep": "retention",
    "scrub": "scrub_interval",
    "renew": "rebuild",
    "join": "initial_sync",
    "joining": "await_admission",
    "hosts": "allowed_hosts",
    "calls": "calls_api",
    "to": "publish_to",
    "to_records": "publish_records",
    "to_begin": "publish_begin",
    "to_reveal": "publish_fields",
    "settle": "settle_folder",
    "log_key": "checkpoint_key",
    "card_keys": "certificate_keys",
}
RENAMED_AGENT_OPTIONS: Final = {"kafka_topic": "from", "to": "nodes", "join_keep_s": "incomplete_call_timeout_s"}

ConvertKeys = Callable[[Path, Mapping[str, str]], dict[str, Any]]
"""Returns the options in a file that has some of the given former names, by their present ones."""


def refuse_renamed_keys(file: Path, renamed: Mapping[str, str]) -> dict[str, Any]:
    """Raise ConfigError for the former names in a file."""
    names = ", ".join(f"{former} to {present}" for former, present in renamed.items())
    hint = f"Rename {names}. Its node or agent does so at its start, if it can write the file"
    raise ConfigError("this file has options under former names", where=str(file), hint=hint)


def refuse_renamed_variables(renamed: Mapping[str, str], prefix: str, environment: Mapping[str, str]) -> None:
    """Raise ConfigError for a variable with a former name, whose option would silently fall back to its default."""
    for former, present in renamed.items():
        if prefix + former.upper() in environment:
            hint = f"Rename it to {prefix}{present.upper()}"
            raise ConfigError("this variable is no longer read", where=prefix + former.upper(), hint=hint)
