"""Voice quality by partner, from the carrier's own records alone."""

from ledger.cdr import Leg
from ledgerd.carrier.billing.legs.call_quality import CallQuality, DayQuality, read_call_quality
from ledgerd.carrier.billing.legs.partner_records import mos_of
from tests.ledgerd.carrier.settlement.live_days import Carrier
from tests.ledgerd.cdr.captures.impaired_calls import Script, Way, record_of
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

SCALE = "measured,cq,narrowband"


def test_each_day_has_the_mean_of_its_own_rated_calls() -> None:
    calls = make_day(77, lambda _: 41_200, calls=60, common_ids=0.5).ours[:6]
    carrier = Carrier("alfa", "bravo", calls, Leg.ORIGINATING)
    records = [carrier.seen(place, call, is_ours=place < 5, leg=Leg.ORIGINATING) for place, call in enumerate(calls)]
    moses = (4_000, 3_000, 4_400, 4_200, 0, 1_000)  # the fifth has none, the sixth is the partner's
    later = (0, 0, DAY_MS, DAY_MS, DAY_MS, 0)
    rated = [
        record._replace(start_ms=MIDNIGHT_MS + ms + 1000 * place, mos_milli=mos, mos_scale=SCALE if mos else "")
        for place, (record, mos, ms) in enumerate(zip(records, moses, later, strict=True))
    ]
    deaf = record_of(Script(to_caller=Way(outage=(0, 20))).captured()).quality
    rated[1] = rated[1]._replace(mos_scale=mos_of(deaf)[1])
    # In two steps: the second one adds to the sums of the first.
    carrier.matching.add_records(rated[:3], 1, MIDNIGHT_MS + 2 * DAY_MS)
    carrier.matching.add_records(rated[3:], 2, MIDNIGHT_MS + 2 * DAY_MS + 1)
    today = MIDNIGHT_MS // DAY_MS
    daily = [DayQuality("2026-12-10", 2, 3_500), DayQuality("2026-12-11", 2, 4_300)]
    by_partner = CallQuality(
        "partner", "bravo", "bravo", SCALE, 4, 3_900, 1, daily, one_way=1, dead_air=0, whole_call=4
    )
    assert read_call_quality(carrier.tables, (today, today + 30))[0] == by_partner
    assert read_call_quality(carrier.tables, (today, today + 30), "charlie") == []
    assert read_call_quality(carrier.tables, (today, today), "bravo")[0].days == daily[:1]
