"""The MOS limits accept what platforms report for plausible calls."""

from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import AudioBand, MosKind, Observer, Quality, QualityMethod, Reading
from ledger.models import freeswitch_mos, rtpengine10_mos, rtpengine13_mos
from ledger.rules import limits
from ledger.rules.mos_limits import MosLimits
from tests.ledger.models.published_formulas import FORMULAS, voipmonitor

DEFAULTS = limits.MODULE.defaults
RISING = {"rtcscore_1", "livekit_1"}
"""Formulas that give MOS 5 for a very bad call."""


def quality_of(method: QualityMethod, mean: Reading, **others: Any) -> Quality:
    """Return a quality with a mean, and no counters."""
    fields = {"band": AudioBand.NARROWBAND, "kind": MosKind.CQ, "worst": None, "best": None} | others
    rest = dict.fromkeys(("packets_expected", "packets_lost", "packets_discarded", "loss_events"), 0)
    return Quality(
        method, observer=Observer.CALLER, samples=9, r_milli=None, one_way_us=None, mean=mean, **rest, **fields
    )


@pytest.mark.parametrize(
    "formula", [each for each in FORMULAS if each.__name__ not in RISING], ids=lambda each: each.__name__
)
def test_mos_of_every_known_formula_passes_the_limits(formula: Any) -> None:
    """Each formula's MOS is accepted for up to 25 % loss, a 2 s round trip and 100 ms of jitter."""
    kind = MosKind.LQ if formula is voipmonitor else MosKind.CQ
    for loss in range(26):
        for rtt in range(0, 2_001, 50):
            for jitter in (0, 10, 50, 100):
                mos_milli = round(1000 * formula(rtt, jitter, loss))
                mean = Reading(mos_milli, 1000 * rtt, 1000 * jitter, 10_000 * loss, 0)
                assert MosLimits(DEFAULTS).check(quality_of(QualityMethod.MEASURED, mean, kind=kind)) is None


def test_freeswitch_mos_passes_the_limits() -> None:
    """FreeSWITCH's MOS is accepted for any loss below 50 %, if lost packets are the only flaws that it counts."""
    for lost in range(500):
        received = 1_000 - lost
        rating = freeswitch_mos.rate(received, lost)
        assert rating is not None
        mean = Reading(rating[1], 0, 0, 1_000 * lost, 0)
        assert MosLimits(DEFAULTS).check(quality_of(QualityMethod.FREESWITCH, mean)) is None


WAYS = [
    (QualityMethod.RTPENGINE_10, AudioBand.NARROWBAND, rtpengine10_mos.mos_milli, 100),
    # Beyond 15 % its formula is no rating.
    (QualityMethod.RTPENGINE_13, AudioBand.NARROWBAND, rtpengine13_mos.mos_milli, 15),
    (QualityMethod.RTPENGINE_13, AudioBand.FULLBAND, partial(rtpengine13_mos.mos_milli, fullband=True), 100),
]


@given(st.sampled_from(WAYS), st.data())
def test_the_mean_of_any_reports_of_rtpengine(way: Any, data: st.DataObject) -> None:
    """The mean of any mixture of good and bad rtpengine reports is accepted, with round trips of up to 10 s."""
    method, band, formula, percent_max = way
    inputs = st.tuples(
        st.integers(1, 10_000_000) | st.integers(1, 500_000),
        (st.integers(0, 10_000) | st.integers(0, 50)).map(lambda ms: 1000 * ms),
        (st.just(0) | st.integers(0, percent_max)).map(lambda percent: 10_000 * percent),
    )
    kinds = data.draw(st.lists(st.tuples(inputs, st.integers(1, 50)), min_size=1, max_size=3))
    readings = [Reading(formula(*each), *each, 0) for each, count in kinds for _ in range(count)]
    # rtpengine cuts each mean off: to a tenth, a microsecond, a millisecond, a percent.
    steps = {"mos_milli": 100, "rtt_us": 1, "jitter_us": 1_000, "loss_ppm": 10_000}
    mean = Reading(
        *(sum(getattr(r, f) for r in readings) // (len(readings) * step) * step for f, step in steps.items()), 0
    )
    worst = min(readings, key=lambda reading: reading.mos_milli)
    assert MosLimits(DEFAULTS).check(quality_of(method, mean, band=band, worst=worst)) is None
