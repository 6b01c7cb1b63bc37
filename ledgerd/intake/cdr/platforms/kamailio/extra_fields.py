"""Learns the fields that a proxy adds to its CDRs, such as a trunk or an account, so that C can read these CDRs too.

The C code accepts only fields that it knows by name. It needs no more than the name of a field that no record uses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from ledgerd.intake.cdr.platforms.kamailio.cdr_fields import FIELDS, Field
from ledgerd.intake.cdr.platforms.kamailio.tolerant import BY_PARAMETER, is_like_mos
from ledgerd.intake.cdr.platforms.outgoing_attempts import ATTEMPT_FIELD, LOST_FIELD
from ledgerd.intake.cdr.platforms.questions import LAST_SEEN_FIELD, QUESTIONS

EXTRA_FIELDS_MAX: Final = 144 - len(FIELDS) - 2
"""FIELDS_MAX in ``flat_json.h`` is 144. The check on arrival needs two for ATTEMPT_FIELD and LAST_SEEN_FIELD."""

_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}", re.ASCII)
_RESERVED: Final = frozenset(
    {*(field.name for field in FIELDS), *BY_PARAMETER, "setup_ts", "sensitive", ATTEMPT_FIELD, LOST_FIELD}
    | {LAST_SEEN_FIELD, *(question.field for question in QUESTIONS.values())}
)
"""The usual fields, and those whose meaning only Python knows."""


def add_extra_fields(known: tuple[Field, ...], names: Iterable[str]) -> tuple[Field, ...]:
    """Return ``known`` with the extra fields among a CDR's ``names``. If there are too many, the oldest are dropped."""
    new = set(names).difference(_RESERVED, [field.name for field in known])
    # Only Python warns of a MOS under a wrong name.
    learned = (Field(name) for name in sorted(new) if _NAME.fullmatch(name) and not is_like_mos(name))
    return (*known, *learned)[-EXTRA_FIELDS_MAX:]
