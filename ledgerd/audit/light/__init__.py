"""Light clients: they follow the final blocks by proofs alone, without trusting any node."""

from ledgerd.audit.light.client import (
    HEADERS_MAX,
    SET_CHANGES_MAX,
    HistoryMismatch,
    LightCheckpoint,
    LightClient,
    LightSource,
    check_history,
    checkpoint_from_json,
    checkpoint_to_json,
    point_of,
)

__all__ = [
    "HEADERS_MAX",
    "SET_CHANGES_MAX",
    "HistoryMismatch",
    "LightCheckpoint",
    "LightClient",
    "LightSource",
    "check_history",
    "checkpoint_from_json",
    "checkpoint_to_json",
    "point_of",
]
