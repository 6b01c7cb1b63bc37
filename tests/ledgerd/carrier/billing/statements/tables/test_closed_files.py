"""From CDRs and rate decks to the stored files of statements, which must equal those of a plain model."""

import csv
import errno
import gzip
import io
import json
import random
from collections import defaultdict
from contextlib import closing, contextmanager
from dataclasses import astuple
from datetime import UTC, datetime
from decimal import Decimal
from hashlib import sha256
from types import SimpleNamespace

import pytest

from ledger.errors import StoreDamaged, StoreFull
from ledger.storage.durable_files import replacing_file
from ledgerd.audit.statements import files
from ledgerd.carrier.billing.journal import encrypted_files
from ledgerd.carrier.billing.legs import call_database
from ledgerd.carrier.billing.statements.closed_files import closed_digests, read_closed_calls, read_closed_totals
from ledgerd.carrier.billing.statements.tables import sorted_leaves, used_rates
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks
from tests.ledgerd.carrier.settlement.carriers_kit import Cdr, at

NAMES = ['UK, "mobile"', "=1+1", "+x", "-x", "@x", "Côte d'Ivoire", "日本 📞", "a\\b {c} $partner %s", "'; --"]
DAY = "2027-01-01"
CALLS_HEADER = "kind,start_utc,period,charged_by,destination,seconds,price,currency,record,rate_ids"


@pytest.fixture
def account(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        account.chain.now_ms = at(2, 80_000)
        yield account


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(call_database, "BATCH_ROWS", 7)
    monkeypatch.setattr(sorted_leaves, "RUN_LEAVES", 10)
    monkeypatch.setattr(sorted_leaves, "SUBTREE_LEAVES", 4)
    monkeypatch.setattr(used_rates, "ROUTES_MAX", 15)


def as_csv(header, rows):
    text = io.StringIO(newline="")
    csv.writer(text).writerows([header.split(","), *rows])
    return text.getvalue().encode()


def root_of(leaves):
    if len(leaves) < 2:
        return leaves[0] if leaves else sha256().digest()
    half = 2 ** ((len(leaves) - 1).bit_length() - 1)
    return sha256(b"\1" + root_of(leaves[:half]) + root_of(leaves[half:])).digest()


def set_rates(account, rate, day):
    rows = [[f"44{number}", name, rate, "30/6", "EUR"] for number, name in enumerate(NAMES, 1)]
    account.deck.write_bytes(as_csv("prefix,destination,rate,increment,currency", rows))
    account.command(
        "rates", "change", "beta", "--prices", account.deck, "--their-prices", account.deck, "--from", day, "--yes"
    )


def record_calls(account, day, count):
    """Record calls, many of which begin together, and return what the model needs in the order of a statement."""
    draw = random.Random(count)
    cdrs = [
        Cdr(
            f"{count}-{number}",
            at(day, 1_000 * draw.randrange(4)) + 999,
            draw.randrange(1, 90),
            number % 2 == 0,
            f"+44{number % 9 + 1}071{count:03}{number:03}",
        )
        for number in range(count)
    ]
    calls = [
        SimpleNamespace(
            **cdr._asdict(),
            place=place,
            id=sha256(place.encode()).hexdigest()[:32],
            name=(name := NAMES[int(cdr.called[3]) - 1]),
            cell=f"'{name}" if name[0] in "=+-@" else name,
            charged_by="alpha" if cdr.is_incoming else "beta",
            billed_s=max(30, -(-cdr.seconds // 6) * 6),
            times=(cdr.start_ms, cdr.start_ms, 1_000 * cdr.seconds),
        )
        for cdr, place in zip(cdrs, account.alpha.record(*cdrs), strict=True)
    ]
    return in_order(calls)


def in_order(calls):
    return sorted(calls, key=lambda call: (call.start_ms, call.place))


def price_of(call, rate):
    return (Decimal(rate) * call.billed_s / 60).quantize(Decimal("0.0001"))


def check_last_statement(account, period, rate, calls, *, late=(), adjustments=(), repriced=()):
    def cells(call):
        return call.charged_by, call.cell, call.seconds, price_of(call, rate)

    def rate_id(call):
        return ids.setdefault((call.charged_by, call.cell), len(ids) + 1)

    def row(kind, days, call):
        start = f"{datetime.fromtimestamp(call.start_ms // 1_000, UTC):%F %T}"
        return [kind, start, days, *cells(call), "EUR", call.id, rate_id(call)]

    def stored(table):
        return gzip.decompress(journal.read_file(f"{table}-{digest}"))

    journal, ids = account.alpha.client.journal_of("beta"), {}
    digest = closed_digests(journal)[-1]
    rows = [row("call", period, call) for call in calls] + [row("late call", DAY, call) for call in late]
    rows += [["adjustment", "", DAY, name, "", 0, amount, "EUR", "", ""] for name, amount in adjustments]
    assert stored("calls") == as_csv(CALLS_HEADER, rows)
    listed = [*calls, *late]
    assert stored("records") == as_csv(
        "place,start_ms,answer_ms,talk_ms", [[call.place, *call.times] for call in listed]
    )
    prices = [[call.place, DAY, *cells(call), rate_id(call)] for call in repriced]
    assert stored("prices") == as_csv("place,period,charged_by,destination,seconds,price,rate_ids", prices)
    rates = [
        (row["id"], row["charged_by"], row["destination"], row["rate"])
        for row in files.read_rows(io.BytesIO(stored("rates")))
    ]
    assert rates == [(str(number), name, cell, rate) for (name, cell), number in ids.items()]

    statement = json.loads(journal.read_file(f"statement-{digest}"))
    leaves = [sha256("\0{},{},{},{}".format(call.id, *call.times).encode()).digest() for call in listed]
    assert statement["records_root"] == root_of(sorted(leaves)).hex()
    for table in "calls", "rates":
        assert statement[f"{table}_sha256"] == sha256(stored(table)).hexdigest()

    totals, parts = read_closed_totals(journal, digest, period), defaultdict(list)
    for call in calls:
        sums = 1, call.seconds, 10_000 * price_of(call, rate), call.billed_s - call.seconds
        parts[call.charged_by, "EUR", "", call.name, rate].append(sums)
    assert {key: astuple(sums) for key, sums in totals.charges} == {
        key: tuple(map(sum, zip(*sums, strict=True))) for key, sums in parts.items()
    }
    assert totals.destinations == files.sum_by_destination(files.read_rows(io.BytesIO(stored("calls"))))
    with without(journal.path / f"calls-{digest}"):
        assert read_closed_totals(journal, digest, period) == totals
    with without(journal.path / f"prices-totals-{digest}"):
        assert read_closed_totals(journal, digest, period) == totals
        with pytest.raises(StoreDamaged, match="prices-totals"):
            journal.verify()


@contextmanager
def without(path):
    hidden = path.rename(path.with_name("hidden"))
    yield
    hidden.rename(path)


@pytest.mark.slow
def test_files_equal_the_model_with_late_and_repriced_calls(account):
    set_rates(account, "0.6", DAY)
    first = record_calls(account, 1, 45)
    account.bill(1)
    check_last_statement(account, DAY, "0.6", first)

    set_rates(account, "0.003", DAY)
    second, late = record_calls(account, 2, 11), record_calls(account, 1, 3)
    account.alpha.restart(is_rebuilt=True)
    account.bill(2)
    refunds = [
        (name, sum(price_of(call, "0.003") - price_of(call, "0.6") for call in first if call.charged_by == name))
        for name in ("alpha", "beta")
    ]
    check_last_statement(
        account, "2027-01-02", "0.003", second, late=late, adjustments=refunds, repriced=in_order(first + late)
    )


@pytest.mark.slow
def test_a_rate_is_not_used_after_its_end_although_it_gives_the_price(account):
    account.deck.write_text("prefix,destination,rate,increment,currency\n44,UK,0.60,60/60,EUR\n")
    account.command("rates", "change", "beta", "--prices", account.deck, "--from", "2027-01-02", "--yes")
    account.alpha.record(
        *(Cdr(str(start), start, 60, is_incoming=True) for start in (at(1, 9), at(1, 99), at(2, 0), at(2, 99)))
    )
    account.bill(1, 2)
    journal = account.alpha.client.journal_of("beta")
    calls = read_closed_calls(journal, *closed_digests(journal))
    assert [row["rate_ids"] for _, row in calls] == ["1", "1", "2", "2"]


@pytest.mark.slow
def test_a_full_disk_leaves_the_period_open_and_no_partial_file(account, monkeypatch):
    @contextmanager
    def filling(path):
        def write(data):
            if path.name.startswith(table) and file.tell() + len(data) > space:
                raise OSError(errno.ENOSPC, "No space left on device")
            file.write(data)

        with replacing_file(path) as file:
            yield SimpleNamespace(write=write)

    account.alpha.record(Cdr("a", at(1, 10), 100, is_incoming=False))
    journal = account.alpha.client.journal_of("beta")
    (journal.path / "calls-0123.new").write_text("left by a crash")
    with monkeypatch.context() as patch:
        patch.setattr(encrypted_files, "replacing_file", filling)
        for table, space in ("records", 0), ("rates", 50), ("calls", 50):  # noqa: B007 - read by ``filling``
            with pytest.raises(StoreFull):
                account.bill(1)
            assert (journal.closings, [*journal.path.glob("*.new"), *journal.path.glob("calls-*")]) == ([], [])
    assert account.bill(1) == 100
    journal.verify()


def test_the_root_is_that_of_the_sorted_leaves_for_any_count():
    leaves = [bytes(32), b"\xff" * 32, *(sha256(bytes([number])).digest() for number in range(33))]
    for count in range(len(leaves)):
        collected = sorted_leaves.SortedLeaves(io.BytesIO())
        for leaf in leaves[:count]:
            collected.add([leaf])
        assert collected.root() == root_of(sorted(leaves[:count]))
