"""Addresses of databases, as people write them."""

from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.cdr.databases.address import DatabaseAddress, parse_database_address


def parsed(text: str) -> DatabaseAddress:
    return parse_database_address(text, where="--from")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("postgresql://ledger@db.example/calls", DatabaseAddress("postgresql", "db.example", 0, "ledger", "calls")),
        ("postgres://[2001:db8::1]:6432/c", DatabaseAddress("postgresql", "2001:db8::1", 6432, "", "c")),
        ("MySQL://localhost/c", DatabaseAddress("mysql", "localhost", 0, "", "c", tls=False)),
        (
            "mariadb://a%40b@db/c?table=x.calls&timezone=Europe/Vienna&begin=2026-12-01&tls=off",
            DatabaseAddress("mysql", "db", 0, "a@b", "c", "x.calls", "Europe/Vienna", "2026-12-01", tls=False),
        ),
        (
            "mysql:///c?socket=/run/mysqld/mysqld.sock&tls=on",
            DatabaseAddress("mysql", "", 0, "", "c", socket="/run/mysqld/mysqld.sock"),
        ),
    ],
)
def test_database_urls_are_parsed_and_round_trip(text: str, expected: DatabaseAddress) -> None:
    assert parsed(text) == expected
    assert parsed(str(expected)) == expected


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("sqlite://c", "invalid database URL"),
        ("mysql://db", "the URL has no database name"),
        ("mysql://db:port/c", "invalid database URL"),
        ("mysql://db/c?tabel=x", "unknown option (expected table, timezone,"),
        ("mysql://db/c?timezone=Vienna", "unknown time zone"),
        ("mysql://db/c?begin=yesterday", "invalid date"),
        ("mysql://db/c?tls=yes", "on or off"),
        ("mysql://db/c?password_file=/nowhere/at/all", "no such file"),
    ],
)
def test_error_names_the_fault(text: str, words: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parsed(text)
    assert words in caught.value.sentence()


@pytest.mark.parametrize("text", ["mysql://u:s3cret@db/c", "mysql://db/c?password=s3cret", "mysql://u:s3cret@db/"])
def test_a_password_is_refused_and_not_shown(text: str) -> None:
    with pytest.raises(ConfigError, match="password") as caught:
        parsed(text)
    assert "s3cret" not in caught.value.sentence()


def test_password_file_option_keeps_its_path_and_round_trips(tmp_path: Path) -> None:
    file = tmp_path / "a password"
    file.write_text("x")
    address = parsed(f"mysql://db/c?password_file={file}")
    assert (address.password_file, parsed(str(address))) == (str(file), address)
