"""Secrets of links on disk: for their owner alone, and gone for good once days are forgotten."""

from pathlib import Path

import pytest

from ledger.errors import ConfigError, StoreDamaged
from ledger.partner_references import ReferenceSecret, day_key, later_secret, move_secrets_forward, secret_on_day
from ledgerd.records.vault.reference_secrets import read_reference_secrets, write_reference_secrets

MEMBER = bytes(range(32))
FIRST = ReferenceSecret("bora", 1, 100, None, b"\1" * 32)
SECOND = ReferenceSecret("bora", 2, 110, 120, b"\2" * 32)
OTHER = ReferenceSecret("cima", 1, 100, None, b"\3" * 32)
ALL = [FIRST, SECOND, OTHER]


def test_secrets_are_readable_only_by_their_member(tmp_path: Path) -> None:
    path = tmp_path / "links"
    assert read_reference_secrets(path, MEMBER) == []
    write_reference_secrets(path, MEMBER, ALL)
    assert read_reference_secrets(path, MEMBER) == ALL
    assert path.stat().st_mode & 0o777 == 0o600
    assert not any(link.secret.hex() in path.read_text() or link.secret in path.read_bytes() for link in ALL)
    with pytest.raises(ConfigError, match="cannot be decrypted with this member secret"):
        read_reference_secrets(path, bytes(32))
    assert [each.name for each in tmp_path.iterdir()] == ["links"]


def test_a_line_of_another_carrier_or_none_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "links"
    write_reference_secrets(path, MEMBER, ALL)
    good = path.read_text()
    path.write_text(good.replace('"cima"', '"dora"'))
    with pytest.raises(ConfigError, match=r"links:3.*cannot be decrypted"):
        read_reference_secrets(path, MEMBER)
    path.write_text(good[:-20])
    with pytest.raises(StoreDamaged, match="invalid line in links file"):
        read_reference_secrets(path, MEMBER)


def test_secret_of_a_day_comes_from_the_latest_agreement_in_force() -> None:
    found = [secret_on_day(ALL, "bora", day) for day in (99, 100, 109, 110, 120, 121)]
    assert found == [None, FIRST, FIRST, SECOND, SECOND, None]
    assert secret_on_day(ALL, "dora", 110) is None


def test_advancing_secrets_drops_earlier_days_and_keeps_later_keys(tmp_path: Path) -> None:
    path = tmp_path / "links"
    kept = move_secrets_forward(ALL, 115)
    write_reference_secrets(path, MEMBER, kept)
    for before, after in zip(ALL, read_reference_secrets(path, MEMBER), strict=True):
        assert (after.day, after.secret) == (115, later_secret(before.secret, 115 - before.day))
        assert after.key_of(130) == before.key_of(130) == day_key(later_secret(before.secret, 130 - before.day))
    assert secret_on_day(kept, "bora", 114) is None
    assert [link.member_id for link in move_secrets_forward(ALL, 121)] == ["bora", "cima"]
