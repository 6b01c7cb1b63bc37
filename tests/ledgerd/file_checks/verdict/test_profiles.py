"""Supplier profiles keep every choice, and reject invalid values."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.profiles import Parties, Profile, format_profile, parse_profile

CHOICES = Choices(
    timezone="Europe/Vienna", country="43", strip_prefix=("4401",), where=("trunk=a",), increment="60/60",
    holiday=("2026-12-25",), talk_tolerance=5.0,
)  # fmt: skip


@given(st.text(), st.text())
def test_a_saved_profile_reads_back_unchanged(column, address) -> None:
    profile = Profile(msgspec.structs.replace(CHOICES, ours_columns={"called": column}), Parties(address, column))
    assert parse_profile(format_profile(profile).encode(), "a.toml") == profile


def test_the_period_is_not_saved_for_next_month() -> None:
    text = format_profile(Profile(Choices(period="2026-12", memory_mib=500, country="44")))
    assert text.splitlines()[1:] == ['country = "44"']


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_profile_from_a_windows_editor_is_read(encoding) -> None:
    assert parse_profile('country = "GB"\r\n'.encode(encoding), "a.toml").choices.country == "44"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("prefix,rate", "a.toml: invalid supplier profile"),
        ('time_zone = "UTC"', "expected timezone, found time_zone"),
        ("country = 44", "a.toml: invalid value: .*country"),
        ('timezone = "Mars"', "a.toml: timezone: "),
        ('increment = "often"', "a.toml: increment: "),
        ('period = "2026-12"', "period applies to a single check"),
        ('[letter]\nname = "x"', "unknown field"),
    ],
)
def test_an_invalid_profile_is_refused_with_its_key(text, message) -> None:
    with pytest.raises(ConfigError, match=message):
        parse_profile(text.encode(), "a.toml")


def test_options_override_the_profile() -> None:
    saved = Choices(country="43", where=("trunk=a",), ours_columns={"called": "B", "talk": "T"}, dates="day-first")
    options = {"country": "44", "where": ("trunk=b",), "columns": {"called": "To"}, "ours_columns": {"start": "S"}}
    choices = Profile(saved).with_options(options)
    assert (choices.country, choices.where, choices.dates) == ("44", ("trunk=b",), "day-first")
    assert choices.for_side("ours").columns == {"called": "To", "talk": "T", "start": "S"}
