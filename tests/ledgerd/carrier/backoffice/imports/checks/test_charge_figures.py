"""The question about a switch's charges states the difference for all calls, not only for a sample."""

import msgspec
import pytest

from ledgerd.carrier.backoffice.imports.checks.charge_figures import describe_figures, value_differences
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.cdr.files.file_summary import ChargeFigures

STORED = {"partner": "beta", "currency": "EUR", "calls": 696, "switch_units": 1_204_900, "units": 1_119_600}
STORED |= {"switch_seconds": 0, "seconds": 0}
SAMPLE = ChargeFigures(**STORED, step=2, difference_units=85_300)


def test_a_sample_is_named_and_scaled():
    assert describe_figures([SAMPLE]) == (
        " For a sample of 696 compared calls with beta: 120.49 EUR by the switch and 111.96 EUR by your rates."
        " For all calls, the differences add up to about 17.06 EUR."
    )
    assert value_differences([[SAMPLE], [SAMPLE, SAMPLE]]) == [Quote(170_600, "EUR"), Quote(341_200, "EUR")]


def test_figures_without_a_difference_or_a_common_currency_have_no_value():
    earlier = msgspec.msgpack.decode(msgspec.msgpack.encode(STORED), type=ChargeFigures)
    assert "add up to" not in describe_figures([earlier, SAMPLE])
    assert value_differences([[SAMPLE], [earlier]]) == value_differences([[SAMPLE], []]) == [None, None]
    assert value_differences([[SAMPLE, msgspec.structs.replace(SAMPLE, currency="USD")]]) == [None]


@pytest.mark.parametrize(
    ("switch_units", "words"),
    [
        (111_960_000, "are about 100 times yours, which suggests different units, such as cents"),
        (18_700, "are about 1/60 of yours"),
        (1_119_000_000, "are about 1,000 times yours"),
        (2_239_200, ""),
        (0, ""),
    ],
)
def test_a_factor_that_suggests_a_wrong_unit_is_named(switch_units, words):
    text = describe_figures([msgspec.structs.replace(SAMPLE, switch_units=switch_units)])
    assert words in text
    assert ("different units" in text) == bool(words)
