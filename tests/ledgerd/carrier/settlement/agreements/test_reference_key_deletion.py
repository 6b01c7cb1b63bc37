"""One service asks the other to delete past link keys, which it does once those days are settled."""

from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ledger.partner_references import ReferenceSecret
from ledger.state_entries import PeriodStatementDigests
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.sums.billing_totals import read_destination_lines
from ledgerd.carrier.settlement.agreements.reference_key_deletion import (
    delete_reference_keys,
    delete_requested_reference_keys,
    find_unsettled_calls,
    reference_keys_deleted_before,
    request_reference_key_deletion,
)
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

TODAY = 20_800
DIGEST = bytes(32)
PAIR = ("alfa", "bravo")


class Member:
    """One of two carriers, as far as letters and balances go."""

    def __init__(self, folder: Path, own: int, mail: Correspondence, periods: list[PeriodStatementDigests]) -> None:
        (folder / PAIR[own]).mkdir()
        self.member_id, self._other = PAIR[own], PAIR[1 - own]
        self._mail, self._periods = mail, periods
        self.key_store = KeyStore(folder / PAIR[own], bytes(32))
        self.key_store.write_reference_keys(
            [ReferenceSecret(name, 1, TODAY - 5, None, bytes(32)) for name in (self._other, "carol")],
        )
        self.disputes: list[Any] = []

    def partners(self) -> set[str]:
        return {self._other}

    def correspondence(self, _partner: str) -> Correspondence:
        return self._mail

    def statements_with(self, _partner: str) -> list[PeriodStatementDigests]:
        return self._periods

    def disputes_with(self, _partner: str) -> list[Any]:
        return self.disputes

    def send_messages(self, partner: str, contents: list[MessageContents]) -> None:
        assert partner == self._other
        for each in contents:
            self._mail.others[len(self._mail.others).to_bytes(32)] = ReceivedMessage(self.member_id, 1, each)

    def first_days(self) -> dict[str, int]:
        """Return since when links of each partner can be opened."""
        return {link.member_id: link.day for link in self.key_store.read_reference_keys()}


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Member, Member]:
    """Return two members that have an agreed balance for all days but yesterday."""
    mail, periods = Correspondence([], {}, 0), [PeriodStatementDigests(TODAY - 5, TODAY - 2, [DIGEST, DIGEST], DIGEST)]
    return Member(tmp_path, 0, mail, periods), Member(tmp_path, 1, mail, periods)


def report_tables(name: str, day: int) -> CallDatabase:
    """Return tables with an answered call of a day."""
    tables = CallDatabase(None, bytes(32), name, 1)
    tables.db.execute(
        """INSERT INTO book.settled BY NAME SELECT ? AS partner, 'matched' AS outcome, 'outgoing' AS direction,
        ? AS start_ms, '44207183' AS prefix, 'London' AS destination, 1000 AS talk_ms_ours, 1000 AS talk_ms_theirs,
        'a/0' AS record_ours, 'b/0' AS record_theirs""",
        [PAIR[name == PAIR[0]], day * DAY_MS],
    )
    return tables


def test_partner_deletes_keys_and_confirms_once_all_calls_are_settled(pair: tuple[Member, Member]) -> None:
    ours, theirs = pair
    tables = report_tables("bravo", TODAY - 1)
    delete_requested_reference_keys(cast("SettlementClient", theirs), tables, TODAY * DAY_MS)
    delete_reference_keys(ours.key_store, TODAY)
    request_reference_key_deletion(cast("SettlementClient", ours), "bravo", TODAY)
    assert ours.first_days() == {"bravo": TODAY, "carol": TODAY}
    for _ in range(2):
        delete_requested_reference_keys(cast("SettlementClient", theirs), tables, TODAY * DAY_MS)
        # Yesterday's call has no agreed balance.
        assert theirs.first_days() == {"alfa": TODAY - 5, "carol": TODAY - 5}
        assert reference_keys_deleted_before(ours.correspondence("bravo"), "bravo") == 0
    theirs.statements_with("alfa").append(PeriodStatementDigests(TODAY - 1, TODAY - 1, [DIGEST, DIGEST], DIGEST))
    for _ in range(2):
        delete_requested_reference_keys(cast("SettlementClient", theirs), tables, TODAY * DAY_MS)
        # Links with others are not the partner's to ask for.
        assert theirs.first_days() == {"alfa": TODAY, "carol": TODAY - 5}
        assert reference_keys_deleted_before(ours.correspondence("bravo"), "bravo") == TODAY
        assert len(ours.correspondence("bravo").others) == 2


def test_disputed_or_unagreed_periods_are_not_settled(pair: tuple[Member, Member]) -> None:
    ours = cast("SettlementClient", pair[0])
    tables = report_tables("alfa", TODAY - 3)

    def unsettled(before_day: int, today: int = TODAY) -> list[tuple[int, int, int]]:
        found = find_unsettled_calls(
            ours, "bravo", before_day, lambda *days: read_destination_lines(tables, *days), today=today
        )
        return [(one.first_day, one.last_day, one.calls) for one in found]

    assert unsettled(TODAY) == []
    pair[0].disputes.append(SimpleNamespace(statement=DIGEST, stage=1, due_ms=None))
    assert unsettled(TODAY) == [(TODAY - 3, TODAY - 3, 1)]
    assert unsettled(TODAY - 3) == []
    # Nobody can state a day on the chain that lies back so far.
    assert unsettled(TODAY, TODAY + 60) == []


def test_prefixes_are_deleted_once_their_reference_keys_are_gone(tmp_path: Path) -> None:
    path = tmp_path / "calls.duckdb"
    tables = CallDatabase(path, bytes(32), "alfa", 1)
    for day, prefix in ((TODAY - 1, "44207183"), (TODAY, "33123456")):
        tables.db.execute(
            "INSERT INTO book.settled BY NAME SELECT 'bravo' AS partner, ? AS start_ms, ? AS prefix",
            [day * DAY_MS, prefix],
        )
    tables.db.execute("CHECKPOINT book")
    tables.delete_prefixes_without_key({"bravo": TODAY})
    assert tables.db.execute("SELECT prefix FROM book.settled ORDER BY start_ms").fetchall() == [(None,), ("33123456",)]
    tables.close()
    assert b"44207183" in path.read_bytes()
    again = CallDatabase(path, bytes(32), "alfa", 1)
    assert again.db.execute("SELECT prefix FROM book.settled ORDER BY start_ms").fetchall() == [(None,), ("33123456",)]
    assert again.differences() is not None
    again.close()
    assert b"44207183" not in path.read_bytes()
    assert [one.name for one in tmp_path.iterdir()] == ["calls.duckdb"]


def test_prefixes_leave_the_file_even_after_a_crash_right_after_their_deletion(tmp_path, monkeypatch):
    path = tmp_path / "calls.duckdb"
    tables = CallDatabase(path, bytes(32), "alfa", 1)
    insert = "INSERT INTO book.settled BY NAME SELECT 'bravo' AS partner, ? AS start_ms, '44207183' AS prefix"
    tables.db.execute(insert, [(TODAY - 1) * DAY_MS])
    tables.db.execute("CHECKPOINT book")
    transaction = tables.transaction

    @contextmanager
    def commit_and_crash():
        with transaction():
            yield
        raise SystemExit

    monkeypatch.setattr(tables, "transaction", commit_and_crash)
    with pytest.raises(SystemExit):
        tables.delete_prefixes_without_key({"bravo": TODAY})
    tables.close()
    CallDatabase(path, bytes(32), "alfa", 1).close()
    assert b"44207183" not in path.read_bytes()
