"""A later deck changes the rates of its own direction, from its first instant."""

from datetime import UTC, datetime, timedelta

import pytest
from typer.testing import CliRunner

from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
from ledgerd.cli import ledgerctl
from ledgerd.rating.schedule.rates import Tariff
from tests.kits.carrier_kit import make_carrier


@pytest.mark.slow
def test_a_suppliers_new_deck_replaces_its_rates_and_leaves_ours(tmp_path):
    carrier, deck = make_carrier(tmp_path, "alpha"), tmp_path / "deck.csv"
    start = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(2)
    for rate, words in (
        ("0.05", ["partner", "add", "beta", "--prices", deck]),
        ("0.06", ["rates", "change", "beta", "--from", start.date()]),
    ):
        deck.write_text(f"prefix,destination,rate,increment,currency\n33,France,{rate},1/1,EUR\n")
        arguments = [*words, "--their-prices", deck, "--home", carrier.path]
        result = CliRunner().invoke(ledgerctl.app, list(map(str, arguments)))
        assert result.exit_code == 0, result.exception
    schedule, start_ms = OwnRates(carrier, "beta").read_schedule(), 1000 * int(start.timestamp())
    for direction, prices in (("outgoing", [500, 600]), ("incoming", [500, 500])):
        pricer = schedule.rates(Tariff("beta", direction)).pricer(["331"])
        assert [pricer.price("331", 0, time_ms, 60_000)[0] for time_ms in (start_ms - 1, start_ms)] == prices
