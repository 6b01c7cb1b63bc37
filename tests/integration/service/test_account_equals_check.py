"""For any files that the check accepts, the account and the check give the same amount, which is also the model's.

The files are written in random combinations of the conventions of real exports. ``LEDGERD_SEEDS=100`` tries more.
"""

import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.money import format_total
from tests.integration.service.lone_carrier_kit import lone_carrier
from tests.integration.service.whole_way_kit import until_equal
from tests.ledgerd.file_checks.calls.conventions import Export, Month

FIRST_DAY = datetime.now(UTC).date() - timedelta(9)
DAYS = f"{FIRST_DAY}..{FIRST_DAY + timedelta(4)}"
SEED_WITH_LRNS = 42


def recent_month(seed):
    """Return calls that are new enough to be recorded."""
    month = Month(Random(seed))
    shift = FIRST_DAY - month.first.date()
    month.first, month.change = month.first + shift, month.change and month.change + shift
    month.ours = [replace(call, start=call.start + shift) for call in month.ours]
    return month


def connect(service, file, choices):
    options = [f"--columns={field}={name}" for field, name in choices.ours_columns.items()]
    names = ("timezone", "duration_unit", "country", "dates", "direction")
    options += [f"--{name.replace('_', '-')}={getattr(choices, name)}" for name in names]
    options += [f"--strip-prefix={prefix}" for prefix in choices.strip_prefix]
    done = CliRunner().invoke(
        ledgerctl.app, ["connect", str(file), "--home", str(service.carrier.path), "--yes", *options]
    )
    assert done.exit_code == 0, (done.output, done.exception)


def owed(service):
    draft = service.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{DAYS}")
    return sum(Decimal(payment["amount"]) for payment in draft["payments"])


@pytest.mark.parametrize("seed", [*range(int(os.environ.get("LEDGERD_SEEDS", "4"))), SEED_WITH_LRNS])
def test_the_account_and_the_check_give_the_same_amount(seed, tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.agent.sources.watched_files.SETTLE_S", 0)
    month, calls, deck = recent_month(seed), tmp_path / "calls.csv", tmp_path / "deck.csv"
    assert month.is_by_lrn or seed != SEED_WITH_LRNS
    export = Export(month, "ours")
    export.write(calls, month.ours)
    month.write_deck(deck)
    choices = Choices(
        **export.options(),
        dates=export.date_order() or "",
        direction="outbound",
        strip_prefix=(export.prefix or "none",),
    )
    with rate_calls(calls, deck, choices) as files:
        checked = files.totals().amounts["our amount"]
    assert checked == sum(map(month.price, month.ours))

    with lone_carrier(tmp_path, monkeypatch) as service:
        service.command("partner", "add", "beta", "--their-prices", deck)
        trunk = "Trunk=alpha" if "trunk" in export.fields else "trunk=calls"
        service.command("trunks", "add", "beta", "beta", "--direction", "outgoing", "--field", trunk)
        connect(service, calls, choices)
        until_equal(lambda: owed(service), Decimal(format_total(checked)))
