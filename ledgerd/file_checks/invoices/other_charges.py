"""What an invoice charges besides outbound calls, compared with the supplier's fees in the books if there are any.

Source: docs/settle/own-records.md, "Other charges".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Literal, NamedTuple, Self

from ledgerd.file_checks.invoices.explanation import round_amount
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_check import shorten_list
from ledgerd.file_checks.invoices.line_kinds import INBOUND, MESSAGES, OTHER, OTHER_CURRENCY
from ledgerd.rating.money import TOTAL_PLACES, format_total

Decision = Literal["agreed", "not agreed"]


class OtherCharges(NamedTuple):
    """Rentals, messages, inbound calls and the like, without tax and earlier balances. Amounts are in 10^-4."""

    amount: int = 0
    currency: str = ""
    names: str = ""
    """The first of their lines."""
    foreign: tuple[tuple[str, int], ...] = ()
    """The sum of the lines in each other currency, which are not part of ``amount``."""
    fees: int | None = None
    """The supplier's booked and scheduled fees for the invoice's days; None without books."""
    decision: Decision | None = None
    """What the user has said about the excess."""

    @classmethod
    def from_lines(cls, lines: Sequence[InvoiceLine], currency: str) -> Self:
        """Return the other charges among the lines of an invoice."""
        charges = [line for line in lines if line.kind in {INBOUND, MESSAGES, OTHER} and line.amount]
        foreign = Counter[str]()
        for line in lines:
            if line.kind == OTHER_CURRENCY and line.amount:
                foreign[line.currency] += line.amount
        names = shorten_list(list(dict.fromkeys(line.label for line in charges)), "; ")
        return cls(sum(line.amount for line in charges), currency, names, tuple(sorted(foreign.items())))

    @property
    def excess(self) -> int:
        """By how much they exceed the fees in the books; never negative."""
        return 0 if self.fees is None else max(round_amount(self.amount - self.fees, TOTAL_PLACES), 0)

    @property
    def is_open(self) -> bool:
        """Whether the user has yet to say if the excess was agreed."""
        return bool(self.excess) and self.decision is None

    @property
    def disputed(self) -> int:
        """What the letter claims for them."""
        return self.excess if self.decision == "not agreed" else 0

    def describe(self) -> str:
        """Return the sentences that end the verdict, each after a space."""
        foreign = [f"Charges of {format_total(amount)} {name} were not checked." for name, amount in self.foreign]
        return "".join(f" {sentence}" for sentence in (self._compare(), *foreign) if sentence)

    def question(self) -> str:
        """Return the question about the excess."""
        return (
            f"The invoice's other charges ({self.names}) exceed the fees in your books for its period by "
            f"{self._money(self.excess)}. Rentals may be billed in advance. Was this amount agreed? If only a part "
            "was, enter that part as a fee for this period on the statement of account, and check the file again."
        )

    def _compare(self) -> str:
        amount = self._money(self.amount)
        if self.fees is None or (self.amount < 0 and not self.fees):
            kind = "Other charges" if self.amount > 0 else "Credits"
            return f"{kind} of {self._money(abs(self.amount))} were not checked." if self.amount else ""
        fees = f"the {self._money(self.fees)} of fees in your books"
        if self.excess:
            how = (
                f"are {self._money(self.excess)} more than {fees}"
                if self.fees
                else "have no matching fee in your books"
            )
            more = f"Other charges of {amount} {how}"
            if self.decision is None:
                return f"{more}. Was that agreed?"
            return f"{more}. You have confirmed that this was {self.decision}."
        if self.fees and not self.amount:
            return f"It does not charge {fees}."
        if shortfall := round_amount(self.fees - self.amount, TOTAL_PLACES):
            return f"Other charges of {amount} are {self._money(shortfall)} less than {fees}."
        return f"Other charges of {amount} match the fees in your books." if self.amount else ""

    def _money(self, units: int) -> str:
        return f"{format_total(units)} {self.currency}".strip()
