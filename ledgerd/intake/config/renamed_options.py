"""The old names of renamed options. They still work, but are not documented."""

from __future__ import annotations

from typing import Final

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
