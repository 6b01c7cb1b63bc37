"""When an alarm is sent, sent again, and ended."""

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.alarm_log import update_alarms
from ledgerd.carrier.assurance.detectors.findings import AlarmFinding, Money


def finding(kind, subject="Cuba", units=100):
    stake = Money(units, "EUR")
    return AlarmFinding(
        kind=kind, partner="beta", subject=subject, title="", text="", stake=stake, since_ms=0, filters={}
    )


def test_failing_supplier_is_one_alarm_that_is_sent_at_most_hourly():
    alarms, sent_ms = [], set()
    for minute in range(180):
        findings = [finding("asr-drop", f"zone {number}") for number in range(min(minute + 1, 50))]
        alarms = update_alarms(alarms, findings, ["asr-drop"], 60_000 * minute)
        sent_ms |= {alarm.sent_ms for alarm in alarms}
    assert (len(alarms), len(alarms[0].subjects), sent_ms) == (1, 50, {0, HOUR_MS})


def test_dismissed_fraud_returns_when_it_grows_tenfold_or_moves():
    kind = "unusual-spending"
    alarms = [replace(update_alarms([], [finding(kind)], [], 0)[0], dismissed_by="ann")]
    later = finding(kind, units=999), finding(kind, units=1_000), finding(kind, "Chad")
    assert [update_alarms(alarms, [each], [], 1)[0].needs_action for each in later] == [False, True, True]


def test_alarm_ends_only_after_a_check_without_its_cause():
    cause = [finding("mos-drop")]
    alarms = update_alarms([], cause, [], 0)
    assert update_alarms(alarms, [], ["mos-drop"], 12 * HOUR_MS) == update_alarms(alarms, [], [], 5 * DAY_MS) == alarms
    ended = update_alarms(alarms, [], ["mos-drop"], DAY_MS)
    again = update_alarms(ended, cause, [], 2 * DAY_MS)
    assert [(alarm.has_ended, alarm.needs_action) for alarm in again] == [(True, True), (False, True)]
    assert update_alarms(ended, [], [], 36 * DAY_MS) == []


def test_thousands_are_separated_in_text_but_not_in_the_amount_field():
    stakes = Money(35_803_000, "EUR"), Money(35_803_000, "JPY"), Money()
    assert [str(stake) for stake in stakes] == ["3,580.30 EUR", "3,580 JPY", "an unknown amount"]
    assert [stake.amount for stake in stakes] == ["3580.30", "3580", ""]
