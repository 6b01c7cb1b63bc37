"""What a check finds. Obstacles, notices, open items and questions are all views of these findings.

Source: docs/settle/balances.md, "What stops a signature".
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.routed_calls.quotes import Quote


class Finding(NamedTuple):
    """Calls that were set up at some time within a span, and that an account may lack or have wrongly."""

    kind: ItemKind
    partner: str
    from_ms: int
    until_ms: int
    size: Size
    is_passing: bool = False
    """They have only just been delivered."""
    spool: str = ""
    """The directory that has them, if they are dead letters."""
    other_partner: str = ""
    """The partner at their other side, whose account has them."""
    price: Quote | None = None
    """As in ``OpenSide``. With the wording ``other_charges``, the estimated difference."""
    wording: Literal[
        "",
        "possible_duplicates",
        "thin_days",
        "missing_numbers",
        "missing_files",
        "shifted_day",
        "other_charges",
        "assumed_terms",
        "unread_answers",
        "uncounted",
        "unknown_trunks",
        "unknown_side",
        "half_moved",
        "comparing_trunks",
        "comparing_calls",
        "waiting_or_duplicate",
    ] = ""
    """A case of its kind that has its own text."""
    is_in_account: bool = False
    """The partner's account has them wrongly, so that a correction begins there."""
    holder: str = ""
    """The partner to whom the trunks have to be applied, if a move waits for that."""
    stops_closing: bool = True
    """False for a notice: a suspicion that is only shown, with its value."""
