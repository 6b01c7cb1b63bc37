"""What an invoice charges besides outbound calls, compared with the supplier's fees in the books if there are any.

Source: docs/settle/own-records.md, "Other charges".
"""

from collections import Counter
from collections.abc import Sequence
from typing import Literal, NamedTuple, Self

from ledgerd.file_checks.invoices.explanation import round_amount
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_check import shorten_list
from ledgerd.file_checks.invoices.line_kinds import INBOUND, MESSAGES, OTHER, OTHER_CURRENCY, mentions_refund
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
    refunds: int = 0
    """Zero or negative. They may be for an earlier invoice, so they are not part of ``amount``, and hide no excess."""

    @classmethod
    def from_lines(cls, lines: Sequence[InvoiceLine], currency: str) -> Self:
        """Return the other charges among the lines of an invoice."""
        others = [line for line in lines if line.kind in {INBOUND, MESSAGES, OTHER} and line.amount]
        charges = [line for line in others if line.amount > 0 or not mentions_refund(line.name)]
        amount = sum(line.amount for line in charges)
        refunds = sum(line.amount for line in others) - amount
        foreign = Counter[str]()
        for line in lines:
            if line.kind == OTHER_CURRENCY and line.amount:
                foreign[line.currency] += line.amount
        names = shorten_list(list(dict.fromkeys(line.label for line in charges)), "; ")
        return cls(amount, currency, names, foreign=tuple(sorted(foreign.items())), refunds=refunds)

    @property
    def total(self) -> int:
        """What they add to the invoice's total."""
        return self.amount + self.refunds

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
        unchecked = self.total if self._is_unchecked_credit else self.refunds
        credited = f"Credits of {self._money(-unchecked)} were not checked." if unchecked else ""
        return "".join(f" {sentence}" for sentence in (self._compare(), credited, *foreign) if sentence)

    def question(self) -> str:
        """Return the question about the excess."""
        return (
            f"The invoice's other charges ({self.names}) exceed the fees in your books for its period by "
            f"{self._money(self.excess)}. Rentals may be billed in advance. Was this amount agreed? If only a part "
            "was, enter that part as a fee for this period on the statement of account, and check the file again."
        )

    @property
    def _is_unchecked_credit(self) -> bool:
        return self.amount < 0 and not self.fees

    def _compare(self) -> str:
        amount = self._money(self.amount)
        if self.fees is None or self._is_unchecked_credit:
            return f"Other charges of {amount} were not checked." if self.amount > 0 else ""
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
