"""An agreement applies every term of its rate decks, as ``ledgerctl compare`` does, or the offer is refused.

For a long run, set LEDGERD_SEQUENCES to the number of decks.
"""

import os
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from random import Random

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.formats.price_lists import PREFIX_DIGITS_MAX
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.agreements.proposal import _read_deck, draft_offer, send_offer
from ledgerd.carrier.settlement.agreements.rates import draft_notice
from ledgerd.carrier.settlement.agreements.views import describe_charges, describe_draft, describe_offer
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.carrier.billing.postings.steps import review
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, Cdr, at
from tests.ledgerd.file_checks.calls.conventions import Month
from tests.ledgerd.file_checks.invoices import generated_invoices

PLAIN = "prefix,rate,increment\n44,0.005,1/1\n"
ROUNDED_UP = f"Calls are rounded up to 2 decimals\n\n{PLAIN}"
NUMBERS = ("442079460123", "447700900123", "493023125102", "33639980123", "12125550103", "17165550104", "12145550105")
DECKS = int(os.environ.get("LEDGERD_SEQUENCES", "4"))


def write_deck_with_terms(random: Random, path: Path) -> None:
    rates = random.choice(
        [["Rate"], ["Peak", "Off-peak", "Weekend"], ["Rate EEA", "Rate non-EEA"], ["Interstate", "Intrastate"]]
    )
    amounts = [*rates, *(name for name in ("Setup fee", "Minimum charge") if random.random() < 0.4)]
    prefixes = {number[:digits] for number in NUMBERS for digits in (2, random.randint(1, PREFIX_DIGITS_MAX))}
    rows = [
        [prefix, *(f"0.{random.randrange(1, 30_000):05}" for _ in amounts), random.choice(["1/1", "30/6", "60/60"])]
        for prefix in sorted(prefixes)
    ]
    titles = ["", "Calls are rounded up to 2 decimals", "Charges are rounded to 3 decimals", "Calls round up to 4 dp"]
    lines = [random.choice(titles), ",".join(["Prefix", *amounts, "Increment"]), *map(",".join, rows)]
    path.write_text("\n".join(filter(None, lines)))


def write_any_deck(seed: int, path: Path) -> None:
    random = Random(seed)
    if seed % 4 == 0:
        month = Month(random)
        month.change = month.change and datetime.fromtimestamp(at(20) // 1000, UTC)
        month.write_deck(path)
    elif seed % 4 == 1:
        increment, fee = random.choice([(1, 1), (30, 6), (60, 60)]), Decimal(random.choice(["0", "0.02"]))
        generated_invoices.write_deck(random, generated_invoices.Case(path.parent), increment, fee)
    else:
        write_deck_with_terms(random, path)


def accept(pair: Carriers, ours: Path | None, theirs: Path | None, **terms: object) -> None:
    pair.beta.client.publish_mailbox_key()
    proposed = ProposedTerms(first_day="2027-01-01", currency="EUR", **terms)
    offer = send_offer(pair.alpha.client, draft_offer("alpha", "beta", proposed, prices=ours, their_prices=theirs))
    pair.beta.client.accept_offer("alpha", offer.terms.hex())
    pair.alpha.client.update_reference_keys_with("beta")


def record_calls(pair: Carriers, path: Path) -> None:
    random, cdrs = Random(0), []
    for index in range(150):
        caller, called = (f"+{random.choice(NUMBERS)}" for _ in range(2))
        start_ms, seconds = at(random.randint(15, 24), 500 * index), random.choice([1, 29, 61, random.randint(1, 900)])
        cdrs.append(Cdr(str(index), start_ms, seconds, is_incoming=False, called=called, caller=caller))
    for one in pair.both:
        one.restart_agent()
        one.record(*(cdr._replace(is_incoming=one is pair.beta) for cdr in cdrs))
    times = (datetime.fromtimestamp(cdr.start_ms // 1000, UTC).isoformat() for cdr in cdrs)
    rows = (f"{time},{cdr.seconds},{cdr.called},{cdr.caller}" for time, cdr in zip(times, cdrs, strict=True))
    path.write_text("\n".join(["answer,billsec,called,caller", *rows]))


@pytest.mark.slow
@pytest.mark.timeout(0 if "LEDGERD_SEQUENCES" in os.environ else 300)
def test_files_and_the_service_give_the_same_amount(pair: Carriers, tmp_path: Path) -> None:
    deck, ours, theirs = (tmp_path / f"{name}.csv" for name in ("deck", "ours", "theirs"))
    deck.write_text(PLAIN)
    accept(pair, None, deck)
    record_calls(pair, ours)
    theirs.write_text(ours.read_text())
    amounts = set()
    for seed in range(DECKS):
        write_any_deck(seed, deck)
        try:
            accept(pair, None, deck)
        except ConfigError:
            assert seed % 4 < 2, deck.read_text()
            continue
        with Comparison(ours, theirs, [deck], Choices(currency="EUR")) as files:
            expected = files.summary.amount_ours
        (payment,) = review(pair, pair.alpha, "2027-01").payments
        assert (payment.pays, payment.amount) == ("alpha", expected), deck.read_text()
        amounts.add(expected)
        pair.chain.now_ms = max(pair.chain.now_ms, at(34 + seed // 20))
    assert len(amounts) > DECKS // 2


def draft(folder: Path, theirs: str, ours: str = PLAIN, **terms: object):
    paths = folder / "ours.csv", folder / "theirs.csv"
    for path, text in zip(paths, (ours, theirs), strict=True):
        path.write_text(text)
    return draft_offer("alpha", "beta", ProposedTerms(currency="EUR", **terms), prices=paths[0], their_prices=paths[1])


@pytest.mark.parametrize(
    ("deck", "term"),
    [
        ("LRN prefix,rate,increment\n1212,0.005,1/1\n", "rating by LRN"),
        ("prefix,rate,increment\n44,0.005,3-60-1\n", "a grace period"),
        (f"A connection fee of 0.02 EUR applies to each call\n\n{PLAIN}", "connection fee of 0.02"),
        ("Billing increments: 60/60\n\nprefix,rate\n44,0.005\n", "increment only in the text"),
    ],
)
def test_a_term_that_would_be_dropped_is_refused(deck: str, term: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="would not apply") as refusal:
        draft(tmp_path, deck)
    assert term in refusal.value.sentence()


@pytest.mark.slow
def test_the_rounding_of_a_deck_applies_unless_the_user_chooses_another(tmp_path: Path) -> None:
    offer = draft(tmp_path, ROUNDED_UP)
    assert (offer.terms.call_places, offer.billing.rounding) == (2, "up")
    assert "both directions are rounded up to 2 decimal places, as beta's rate deck states" in str(offer.notes[-1])
    other = ROUNDED_UP.replace("up to 2", "to 3")
    with pytest.raises(ConfigError, match="round calls differently"):
        draft(tmp_path, ROUNDED_UP, other)
    offer = draft(tmp_path, ROUNDED_UP, other, call_rounding="3")
    assert (offer.terms.call_places, offer.billing.rounding) == (3, "half-up")
    assert "not rounded up to 2 decimal places as in beta's rate deck" in str(offer.notes[-1])


def test_a_rate_notice_cannot_bring_terms_that_the_agreement_lacks(pair: Carriers, tmp_path: Path) -> None:
    (deck := tmp_path / "deck.csv").write_text(PLAIN)
    accept(pair, deck, None, notice_days=0)
    for text, error in ((ROUNDED_UP, "how calls are rounded"), (f"LRN {PLAIN}", "would not apply")):
        deck.write_text(text)
        with pytest.raises(ConfigError, match=error):
            draft_notice(pair.alpha.client, "beta", deck, "", is_complete=False, actor="")


def test_both_carriers_are_told_who_charges_whom(pair: Carriers, tmp_path: Path) -> None:
    (deck := tmp_path / "deck.csv").write_text(PLAIN)
    pair.beta.client.publish_mailbox_key()
    offer = draft_offer("alpha", "beta", ProposedTerms(currency="EUR"), prices=None, their_prices=deck)
    assert describe_charges(describe_draft(pair.alpha.client, offer)) == [
        "beta charges you for your calls to beta: 1 rate, up to 0.0050 EUR/min (+44).",
        "You charge beta nothing for its calls to you: there is no rate deck, so they will have no price.",
    ]
    received = describe_offer(pair.beta.client, "alpha", send_offer(pair.alpha.client, offer).terms.hex())
    assert describe_charges(received)[1] == "You charge alpha for its calls to you: 1 rate, up to 0.0050 EUR/min (+44)."


@pytest.mark.slow
@pytest.mark.parametrize(("column", "is_assumed"), [("rate", True), ("rate per minute", False)])
def test_offers_and_notices_state_an_assumed_unit(
    pair: Carriers, tmp_path: Path, column: str, is_assumed: bool
) -> None:
    offer = draft(tmp_path, PLAIN.replace("rate", column), PLAIN.replace("rate", column))
    (deck := tmp_path / "agreed.csv").write_text(PLAIN)
    accept(pair, deck, None, notice_days=0)
    deck.write_text(PLAIN.replace("rate", column).replace("0.005", "0.006"))
    notice = draft_notice(pair.alpha.client, "beta", deck, "", is_complete=False, actor="")
    assert ["states no unit" in " ".join(map(str, each.notes)) for each in (offer, notice)] == [is_assumed] * 2


def test_an_overlong_row_of_an_offered_deck_is_refused_with_its_line(tmp_path: Path) -> None:
    rows = "".join(f"44{number:05},United Kingdom,0.01\n" for number in range(60_000))
    (deck := tmp_path / "deck.csv").write_text(f"prefix,destination,rate\n{rows}3312,{'x' * 3_000_000},0.02\n")
    with pytest.raises(ConfigError, match="line 60002: the row is too long"):
        _read_deck(deck, "EUR", ProposedTerms())
