"""How long a month is kept: some time after its end, until its bill stands, or both."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.records.vault.key_files import end_of_month_ms
from ledgerd.records.vault.retention import Retention, parse_retention
from ledgerd.records.vault.vault import Vault


def ms(*date: int) -> int:
    """Return a moment in milliseconds."""
    return int(datetime(*date, tzinfo=UTC).timestamp()) * 1000


@pytest.mark.parametrize(
    ("text", "policy", "said"),
    [
        ("400 days", Retention(days=400), "for 400 days after their month"),
        ("1 day", Retention(days=1), "for 1 day after their month"),
        ("18 months", Retention(months=18), "for 18 months after their month"),
        ("2 years", Retention(months=24), "for 2 years after their month"),
        ("1 Year", Retention(months=12), "for 1 year after their month"),
        ("bill", Retention(until_bill=True), "until the bill of their month is final"),
        (
            "6 months, bill",
            Retention(months=6, until_bill=True),
            "for 6 months after their month and until the bill of their month is final",
        ),
        ("bill,30 days", Retention(days=30, until_bill=True), None),
    ],
)
def test_policy_is_parsed_from_text_and_described(text, policy, said):
    assert parse_retention(text) == policy
    assert said is None or policy.describe("their", "for ") == said


@pytest.mark.parametrize(
    "text",
    [
        "",
        "18",
        "months",
        "0 days",
        "-1 days",
        "1.5 years",
        "101 years",
        "99999 days",
        "6 months, 3 days",
        "bill, bill",
        "6 months,",
    ],
)
def test_invalid_policy_is_refused(text):
    with pytest.raises(ConfigError):
        parse_retention(text)


def test_months_are_those_of_the_calendar():
    policy = Retention(months=18)
    assert not policy.has_expired("2026-11", ms(2028, 6, 1) - 1)
    assert policy.has_expired("2026-11", ms(2028, 6, 1))
    assert not Retention(months=1200).has_expired("2099-12", ms(2199, 12, 31))


@given(month=st.integers(1, 12), months=st.integers(0, 1200), days=st.integers(0, 40_000))
def test_a_longer_policy_ends_later(month, months, days):
    period = f"2026-{month:02}"
    shorter, longer = Retention(days, months), Retention(days + 1, months)
    end_ms = end_of_month_ms(period) + (days + 31 * months) * DAY_MS
    assert shorter.has_expired(period, end_ms)
    assert longer.has_expired(period, end_ms + DAY_MS)
    assert not shorter.has_expired(period, end_of_month_ms(period) + (days + 28 * months) * DAY_MS - 1)


def test_month_does_not_expire_until_its_bill_is_final(tmp_path: Path):
    vault = Vault(tmp_path, bytes(range(32)))
    erasure = vault.erasure
    vault._files.key_file("2026-11").ensure_keys({b"s" * 16})
    vault._files.key_file("2026-12").ensure_keys({b"s" * 16})
    erasure.set_retention(parse_retention("6 months, bill"))
    late_ms = ms(2028, 1, 1)
    assert erasure.expired_months(late_ms) == []
    erasure.mark_bills_final(["2026-11"])
    assert erasure.expired_months(ms(2027, 5, 31)) == []
    assert erasure.expired_months(late_ms) == ["2026-11"]
    # What stands stays so, whatever the policy is meanwhile.
    erasure.set_retention(None)
    assert (erasure.retention, erasure.expired_months(late_ms)) == (None, [])
    erasure.set_retention(Retention(until_bill=True))
    vault.close()
    vault = Vault(tmp_path, bytes(range(32)))
    assert vault.erasure.retention == Retention(until_bill=True, final_bills=frozenset({"2026-11"}))
    assert "kept until the bill of its month is final" in vault.erasure.apply_retention(late_ms)[0].reason
    with pytest.raises(ConfigError):
        vault.erasure.mark_bills_final(["2026-13"])
    vault.close()
