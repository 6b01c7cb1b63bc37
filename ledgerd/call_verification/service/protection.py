"""Tracks whether forged calls may currently pass, so that the operator can be told.

Source: docs/operate/runbook.md, "Forged calls may pass".
"""

from collections.abc import Iterable
from typing import Final

from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.impairments import IMPAIRMENTS, Impairment

HOLD_MS: Final = 30_000
"""How long an impairment is reported after it was last seen, so that an intermittent one is noticed and logged once."""


class ProtectionWatch:
    """Remembers recent impairments, and logs when they begin and end.

    Attributes:
        impairments: those that were seen within ``HOLD_MS``.
    """

    def __init__(self) -> None:
        self.impairments: tuple[Impairment, ...] = ()
        self._seen_ms: dict[Impairment, int] = {}

    def update(self, present: Iterable[Impairment], *, now_ms: int) -> None:
        """Record the impairments that exist now."""
        self._seen_ms.update(dict.fromkeys(present, now_ms))
        before = self.impairments
        self.impairments = tuple(reason for reason, seen_ms in self._seen_ms.items() if now_ms < seen_ms + HOLD_MS)
        for reason in self.impairments:
            if reason not in before:
                effect, hint = IMPAIRMENTS[reason]
                get_log("calls").warning("forged calls may pass", reason=reason.value, effect=effect, hint=hint)
        if before and not self.impairments:
            get_log("calls").info("protection against forged calls restored")
