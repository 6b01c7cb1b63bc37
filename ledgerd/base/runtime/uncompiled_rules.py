"""Tells the operator if the rules run uncompiled, which gives the same results more slowly."""

from typing import Final

from ledger.compiled import why_uncompiled
from ledgerd.base.runtime.logs import get_log

UNCOMPILED: Final = "the rules run uncompiled, so records take about five times as long to check"
COMPILE_ADVICE: Final = "Install a C compiler and the headers of Python and OpenSSL, then reinstall ledgerd"


def log_if_uncompiled(part: str) -> None:
    """Log why the compiled rules cannot be used and how to get them; log nothing if they are in use."""
    if reason := why_uncompiled():
        get_log(part).info("rules run uncompiled", reason=reason, hint=COMPILE_ADVICE)
