"""Each erasure is reported to the chain once, with nothing that identifies a person."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from ledger.codec import decode, encode
from ledger.state.erasures import REQUEST, ErasureNote, ErasureNotes, check_erasures, make_erasure_note
from ledger.util.time_units import DAY_MS
from ledgerd.records.vault.erasure_log import save_erased_record_counts
from ledgerd.records.vault.erasure_reports import ErasureTransaction
from ledgerd.records.vault.key_files import end_of_month_ms
from ledgerd.records.vault.retention import Retention, parse_retention
from tests.ledgerd.records.vault.erasure_kit import ANNA, BEN, CLEO, DECEMBER_MS, NOW_MS, Keeper, key


@pytest.fixture
def keeper(tmp_path: Path) -> Iterator[Keeper]:
    """Return a vault with a call of Anna's in November and one in December."""
    made = Keeper(tmp_path / "vault")
    made.put(1, ANNA, BEN)
    made.put(2, CLEO, ANNA, DECEMBER_MS)
    yield made
    made.vault.close()


def sign(parts: list[ErasureNote]) -> ErasureTransaction:
    payload = ErasureNotes(parts)
    check_erasures(payload)
    return ErasureTransaction(sha256(encode(payload)).digest(), encode(payload), NOW_MS)


def test_requests_of_one_day_are_reported_as_one(keeper: Keeper) -> None:
    erasure, receipts = keeper.vault.erasure, keeper.vault.erasure_reports
    assert (receipts.unreported_erasures(), receipts.create_report(sign)) == ([], False)
    erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    erasure.erase_party(BEN, reason="asked to", now_ms=NOW_MS + 1)
    erasure.erase_party("+4312345", reason="never called", now_ms=NOW_MS + 2)
    assert receipts.unreported_erasures() == [
        ErasureNote(REQUEST, "2026-01", "2026-12", 100, NOW_MS // DAY_MS * DAY_MS)
    ]


def test_what_is_over_is_told_by_month_with_the_rule(keeper: Keeper) -> None:
    erasure = keeper.vault.erasure
    erasure.set_retention(Retention(days=30, until_bill=True))
    erasure.mark_bills_final(["2026-11", "2026-12"])
    now_ms = end_of_month_ms("2026-12") + 30 * DAY_MS
    erasure.apply_retention(now_ms)
    months = [("2026-11", "2026-11"), ("2026-12", "2026-12")]
    assert keeper.vault.erasure_reports.unreported_erasures() == [
        make_erasure_note("30 days, bill", month, 1, now_ms) for month in months
    ]


def test_each_erasure_is_reported_once_even_after_a_crash(keeper: Keeper) -> None:
    keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    expected = sign(keeper.vault.erasure_reports.unreported_erasures())

    def fail(parts: list[ErasureNote]) -> ErasureTransaction:
        raise OSError(len(parts))

    with pytest.raises(OSError, match="1"):
        keeper.vault.erasure_reports.create_report(fail)
    keeper.reopen()
    assert keeper.vault.erasure_reports.create_report(sign)
    keeper.reopen()
    receipts = keeper.vault.erasure_reports
    assert (receipts.pending_reports(), receipts.unreported_erasures(), receipts.create_report(sign)) == (
        [expected],
        [],
        False,
    )
    receipts.discard_report(expected.tx_id)
    assert (receipts.pending_reports(), receipts.create_report(sign), receipts.pending_reports()) == (
        [],
        True,
        [expected],
    )
    receipts.mark_final(expected.tx_id)
    assert (receipts.pending_reports(), receipts.final_reports(), receipts.create_report(sign)) == (
        [],
        [expected],
        False,
    )


def test_held_data_is_reported_when_it_is_erased(keeper: Keeper) -> None:
    erasure, receipts = keeper.vault.erasure, keeper.vault.erasure_reports
    hold = erasure.holds.place(reason="dispute", who="billing", now_ms=NOW_MS, records=[key(1), key(2)])
    erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    assert receipts.unreported_erasures() == []
    later_ms = NOW_MS + 400 * DAY_MS
    erasure.holds.release(hold.number, who="legal", now_ms=later_ms)
    assert receipts.unreported_erasures() == [make_erasure_note(REQUEST, ("2026-11", "2026-12"), 2, later_ms)]


def test_report_holds_at_most_100_erasure_notes(keeper: Keeper) -> None:
    with keeper.vault.transaction() as db:
        for day in range(101):
            save_erased_record_counts(db, 1, NOW_MS + day * DAY_MS, {"2026-11": 1})
    receipts = keeper.vault.erasure_reports
    assert [
        receipts.create_report(sign),
        len(receipts.unreported_erasures()),
        receipts.create_report(sign),
        receipts.create_report(sign),
    ] == [
        True,
        1,
        True,
        False,
    ]


@pytest.mark.parametrize("policy", ["18 months", "2 years", "1 month", "1 day", "400 days, bill", "bill", "100 years"])
def test_erasure_note_round_trips_for_each_retention_policy(policy: str) -> None:
    retention = parse_retention(policy)
    assert retention is not None
    check = ErasureNotes([make_erasure_note(retention.rule, ("2026-11", "2026-11"), 1, NOW_MS)])
    assert decode(encode(check), ErasureNotes) == check
