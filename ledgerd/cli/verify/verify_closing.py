"""``ledger-verify archive`` for a closing archive."""

from pathlib import Path
from typing import Any

from ledger.errors import InvalidProof
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.carrier.upkeep.leaving.verification import verify_closing_archive
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.verify.target_detection import NOT_OK, OK, load_genesis


def verify_closing(target: str, genesis: Path | None) -> tuple[int, str, dict[str, Any]]:
    """Verify a closing archive; return exit status, verdict and report. Raises StoreDamaged."""
    with Path(target).open("rb") as file:
        try:
            report = verify_closing_archive(file, name=target, trust=lambda chain: load_genesis(chain, target, genesis))
        except InvalidProof as error:
            facts = {"field": error.where, "what": error.what, "expected": error.expected, "actual": error.actual}
            return NOT_OK, f"NOT OK: closing archive, {error.sentence()}", {"ok": False, **facts}
    verdict = f"OK: chain closed by {report.closed_by} on {format_time(report.closed_ms)}"
    unchecked = [Unchecked(f"The open amounts, which only {report.closed_by} states")] if report.not_agreed else []
    lines = [verdict + name_unchecked(unchecked), *report.lines()]
    return OK, "\n".join(lines), report.to_json() | {"not_checked": unchecked}
