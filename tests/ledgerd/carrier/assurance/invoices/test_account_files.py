"""The rates of several agreements, as one table for the check of a file."""

import duckdb
import pytest

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.invoices.account_files import write_rates
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.decks.rate_table import RateTable


def agreement(number, first_day, currency="EUR"):
    rows = [PriceRow("44", 0, None, number, 0, 1, 1, 'UK, "fixed"')]
    return PartnerTerms("beta", number, currency, theirs=rows, first_day=first_day)


def test_a_later_agreement_replaces_earlier_ones_from_its_first_day(tmp_path):
    table = RateTable(tmp_path / "rates")
    write_rates(table, [agreement(1, 10), agreement(2, 20), agreement(3, 15)], (10 * DAY_MS, 30 * DAY_MS))
    with duckdb.connect() as db:
        table.load(db)
        for day, rate in ((14, 1), (15, 3), (25, 3)):
            query = "SELECT rate, destination FROM price_list WHERE from_ms <= $1 AND $1 < until_ms"
            assert db.execute(query, [day * DAY_MS]).fetchall() == [(rate, 'UK, "fixed"')]


def test_calls_in_two_currencies_are_not_added_up(tmp_path):
    table, agreements = RateTable(tmp_path / "rates"), [agreement(1, 10), agreement(2, 20, "USD")]
    with pytest.raises(ConfigError, match="currency"):
        write_rates(table, agreements, (10 * DAY_MS, 30 * DAY_MS))
    write_rates(table, agreements, (21 * DAY_MS, 30 * DAY_MS))
    assert table.terms().currency == "USD"
