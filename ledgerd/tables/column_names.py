"""Normalizes column names, so that different spellings can be compared."""

from __future__ import annotations

import unicodedata
from functools import lru_cache


@lru_cache(maxsize=4096)
def normalize_name(name: str) -> str:
    """Return a column's name without blanks and case: ``Call ID``, ``call id`` and ``CALLID`` are the same."""
    return "".join(unicodedata.normalize("NFKC", name.strip("\ufeff\u200b\"' ")).casefold().split())


@lru_cache(maxsize=4096)
def remove_name_separators(name: str) -> str:
    """Return a normalized name without underscores and hyphens: ``call_id``, ``call-id`` and ``callId`` are the same.

    Use it only for a column that is not found by its normalized name: a file may have both ``start_time`` and
    ``starttime``.
    """
    return normalize_name(name).replace("_", "").replace("-", "")
