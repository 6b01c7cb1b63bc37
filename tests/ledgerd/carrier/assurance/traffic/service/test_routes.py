"""How a request selects calls."""

from datetime import date

import pytest

from ledger.errors import FieldError
from ledgerd.carrier.assurance.traffic.service.routes import TrafficSearch


@pytest.mark.parametrize("prefix", ["4479", "+44 79", "004479"])
def test_a_prefix_may_be_written_in_any_international_form(prefix):
    selection = TrafficSearch(number="1", prefix=prefix, product="-", last_day=date(1971, 1, 7)).selection()
    assert (selection.days, selection.values) == ((365, 371), {"prefix": "4479", "product": ""})


@pytest.mark.parametrize("fields", [{"prefix": "079"}, {"last_day": date.min}, {"last_day": date.max}])
def test_a_national_prefix_or_an_impossible_date_is_refused(fields):
    with pytest.raises(FieldError):
        TrafficSearch(number="1", **fields).selection()
