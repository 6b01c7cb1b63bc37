"""The exit status for an error. The systemd units do not restart a program after those that have their own.

Source: docs/reference/messages.md, "Errors".
"""

from typing import Final

from ledger.errors import LedgerError
from ledgerd.base.runtime.keys.passphrases import PinRefused

EXIT_PROGRAM_TOO_OLD: Final = 4
"""The chain now has rules that this release does not support. Only a separate node uses this status."""
EXIT_PIN_REFUSED: Final = 5
"""Each restart would use up one of the few attempts that a token allows."""


def exit_status_of(error: LedgerError) -> int:
    """Return the status with which any program ends after an error."""
    return EXIT_PIN_REFUSED if isinstance(error, PinRefused) else 1
