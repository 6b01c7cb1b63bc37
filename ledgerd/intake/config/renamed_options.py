"""The keys of configuration files before release 1.0.0, each with its present name. Such files are stored data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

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


def refuse_renamed_variables(renamed: Mapping[str, str], prefix: str, environment: Mapping[str, str]) -> None:
    """Raise ConfigError for a variable with a former name, whose option would silently fall back to its default."""
    for former, present in renamed.items():
        if prefix + former.upper() in environment:
            hint = f"Rename it to {prefix}{present.upper()}"
            raise ConfigError("this variable is no longer read", where=prefix + former.upper(), hint=hint)
