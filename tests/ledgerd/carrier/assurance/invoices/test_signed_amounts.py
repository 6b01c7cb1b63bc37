"""An invoice for a period that both carriers have signed is compared with the signed amount."""

from datetime import date

import pytest

from ledgerd.carrier.assurance.invoices.signed_amounts import SignedAmount, with_signed_amount
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.checked_files import check_files
from ledgerd.file_checks.web.dispute_package import write_package
from ledgerd.file_checks.web.findings import describe_findings
from ledgerd.file_checks.web.letter import compose_letter
from ledgerd.file_checks.web.messages import WritePackage
from ledgerd.rating.periods import parse_period_days

HALVES = [parse_period_days(name) for name in ("2026-12-H1", "2026-12-H2")]


@pytest.mark.parametrize(
    ("lines", "signed", "expected", "claim"),
    [
        ("France,1,100,0.2000,21.00\n", [(10, 0), (11, 0)], 21, 0),
        ("France,1,100,0.2000,23.00\n", [(10, 0), (11, 0)], 21, 2),
        ("France,1,100,0.2000,20.00\n", [(9, 0), (9, 0)], 18, 2),
        ("France,1,100,0.2000,20.50\n", [(10, 0), (11, 0)], 21, 0),
        ("France,1,100,0.2000,16.00\n", [(10, 5), (11, 0)], 16, 0),
        ("France,1,110,0.2000,22.00\nCredit for a dispute,,,,-1.00\n", [(10, 0), (11, 0)], 21, 0),
        ("France,1,100,0.2000,21.00\n", [(21, 0)], 20, 1),
    ],
    ids=["exact", "more", "our own figure", "less", "net", "with a credit", "partly signed"],
)
def test_only_what_exceeds_the_signed_amount_is_claimed(tmp_path, lines, signed, expected, claim):
    """Our own call costs 20.00. signed: the partner's and our charges in each half of the month."""
    texts = {
        "invoice": f"Billing period: December 2026\nDestination,Calls,Minutes,Rate,Amount EUR\n{lines}",
        "ours": "answer,billsec,called\n2026-12-04T10:00:00Z,6000,+33612345604\n",
        "price": "Destination,Code,Rate EUR per minute,Increment\nFrance,33,0.20,1/1\n",
    }
    for role, text in texts.items():
        (tmp_path / f"{role}.csv").write_text(text)
    amounts = [
        SignedAmount(days, "EUR", 10_000 * cost, 10_000 * revenue)
        for days, (cost, revenue) in zip(HALVES, signed, strict=False)
    ]
    with check_files({role: [tmp_path / f"{role}.csv"] for role in texts}, Choices(timezone="UTC")) as found:
        checked = with_signed_amount(found, amounts)
        assert (checked.amount_ours, checked.claim) == (10_000 * expected, 10_000 * claim)
        assert sum(line.difference for line in checked.lines) == checked.difference
        assert ("have signed" in describe_findings(checked).verdict) == (len(signed) == 2)
        letter = compose_letter(checked, WritePackage(), 0, date(2027, 1, 4))
        assert (f"dispute {claim}.00 EUR" in " ".join(letter.opening)) == bool(claim)
        write_package(checked, WritePackage(), tmp_path / "package.zip")
