"""How the statements of the two kinds of account differ, in wording and in contents.

Source: docs/adr/0064.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple


class StatementForm(NamedTuple):
    """What the statements of one kind of account say and contain. Texts are format strings."""

    needs_approval: bool
    """Whether a period closes only with the partner's signature."""
    has_partner_records: bool
    has_fees_and_notes: bool
    """Whether it bills those in the books."""
    final_state: str
    """What users are told instead of the state ``agreed``."""
    states: Mapping[str, str]
    """By state, who stands behind a statement."""
    basis: str
    """What a workbook says of a final statement's figures."""
    proof: str
    """What the PDF says about verifying it."""


AGREED_FORM: Final = StatementForm(
    needs_approval=True,
    has_partner_records=True,
    has_fees_and_notes=False,
    final_state="agreed",
    states={
        "draft": "Draft: not sent",
        "sent": "Sent: not agreed yet",
        "received": "Received: not agreed yet",
        "agreed": "Agreed by both carriers",
    },
    basis="statement agreed by both carriers",
    proof="Each carrier has this statement in its own ledgerd. To verify it, open the statement for {period} "
    "there, and compare its lines and its digest. The signatures cover the total and its lines. "
    "Everything else comes from the records of the carrier that produced this PDF.",
)
OWN_FORM: Final = StatementForm(
    needs_approval=False,
    has_partner_records=False,
    has_fees_and_notes=True,
    final_state="closed",
    states={
        "draft": "Draft: based on the records of {issuer} alone",
        "agreed": "Closed: based on the records of {issuer} alone",
    },
    basis="closed statement",
    proof="Based on the records of {issuer} alone. Closed (UTC): {closed}. "
    "{issuer} can give you this statement as a signed ZIP file with every call. To check its signature "
    "and prices, drop the file on ledgerd's offline verification page, or give it to ledger-verify.",
)
