"""The rows that apply to a code, against a look-up of each instant by itself."""

from random import Random
from typing import NamedTuple

from ledgerd.rating.rate_layers import Layer, visible_spans

INSTANTS = 10


class Row(NamedTuple):
    from_ms: int
    until_ms: int | None
    rate: float


def draw_rows(draw):
    starts = sorted(draw.sample(range(INSTANTS), draw.choice([0, 0, 1, 2, 3])))
    return [Row(start, draw.choice([None, start + draw.randrange(4)]), draw.random()) for start in starts]


def valid_row(rows, instant):
    row = max((row for row in rows if row.from_ms <= instant), default=None)
    return row if row and (row.until_ms is None or instant < row.until_ms) else None


def row_at(layers, instant):
    prior = None
    for layer in (layer for layer in layers if layer.start_ms <= instant):
        prior = prior or valid_row(layer.prior_rows, instant)
        if layer.rows[0].from_ms <= instant if layer.rows else layer.is_complete:
            return valid_row(layer.rows, instant) or prior
    return prior


def test_each_instant_has_the_row_of_the_latest_deck_that_decides_it():
    draw = Random(1)
    for _ in range(500):
        starts = sorted(draw.choices(range(6), k=3), reverse=True)
        layers = [Layer(start, draw.random() < 0.5, draw_rows(draw), draw_rows(draw)) for start in starts]
        first = draw.randrange(3)
        spans = visible_spans(layers, first, INSTANTS) if first else visible_spans(layers, until_ms=INSTANTS)
        assert all(span.from_ms < span.until_ms for span in spans)
        shown = [(instant, span.row) for span in spans for instant in range(span.from_ms, span.until_ms)]
        assert shown == [(instant, row) for instant in range(first, INSTANTS) if (row := row_at(layers, instant))]
