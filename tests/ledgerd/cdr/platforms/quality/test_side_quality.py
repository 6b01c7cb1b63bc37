"""Each side gets the MOS of its own paths, or none: never one that the other side has caused."""

from itertools import product

import pytest

from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.side_figures import find_side_figures
from tests.ledgerd.cdr.platforms.quality.relayed_calls import mos_milli_at, relayed_cdr

SETUP_S = 1_800_000_000
PATHS = "from_customer", "to_customer", "from_supplier", "to_supplier"
RINGING_PACKETS = 350


def sides_of(cdr):
    call = parse_cdr(cdr)
    (_, incoming), (_, outgoing) = find_side_figures(call)
    whole_milli = min(quality.average.mos_milli for quality in call.qualities)
    return None if incoming is None else (whole_milli + incoming, whole_milli + outgoing)


@pytest.mark.parametrize(
    ("sent", "pdd_ms"),
    [
        ((3000, 3000), ""),
        ((3000, 3000), "7900"),
        ((2970, 2970), "7900"),
        ((3000, 3000 + RINGING_PACKETS), "1000"),
        ((3000 + RINGING_PACKETS, 3000 + RINGING_PACKETS), "1000"),
    ],
    ids=["plain", "brief ringing", "late audio", "ringback tone", "early media both ways"],
)
def test_loss_on_any_paths_counts_on_its_own_side(sent, pdd_ms):
    for losses in product((0, 5, 15), repeat=4):
        found = sides_of(relayed_cdr(SETUP_S, **dict(zip(PATHS, losses, strict=True)), sent=sent) | {"pdd_ms": pdd_ms})
        is_direction_shared = (losses[0] and losses[3]) or (losses[1] and losses[2])
        if not is_direction_shared:
            assert found == pytest.approx((mos_milli_at(max(losses[:2])), mos_milli_at(max(losses[2:]))), abs=100), (
                losses
            )


def test_loss_on_both_sides_of_one_direction_is_divided_unless_early_media_may_hide_some():
    cdr = relayed_cdr(SETUP_S, from_customer=5, to_supplier=10)
    assert sides_of(cdr | {"pdd_ms": "7900"}) == pytest.approx((mos_milli_at(5), mos_milli_at(10)), abs=100)
    assert sides_of(cdr) is None


@pytest.mark.parametrize(
    "cdr",
    [
        relayed_cdr(SETUP_S, to_supplier=10, sent=(1500, 3000)),
        relayed_cdr(SETUP_S, to_supplier=10) | {"packets_a": "", "octets_a": ""},
        relayed_cdr(SETUP_S, to_supplier=10) | {"mos_avg_a": ""},
        relayed_cdr(SETUP_S, rtt_ms=(10, 400)) | {"mos_more": ""},
        relayed_cdr(SETUP_S, rtt_ms=(10, 400)) | {"jitter_avg_a": "150"},
    ],
    ids=["silence suppression", "no counter", "one direction", "round trip of the whole call", "jitter"],
)
def test_impairment_that_cannot_be_located_leaves_the_figure_of_the_whole_call(cdr):
    assert sides_of(cdr) is None


def test_delay_counts_on_its_own_side():
    assert sides_of(relayed_cdr(SETUP_S, rtt_ms=(10, 400))) == pytest.approx((4_300, mos_milli_at(0, 400)), abs=100)
