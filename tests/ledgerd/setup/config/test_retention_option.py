"""How long a node keeps blocks, as operators write it; and where older ones go."""

from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.audit.archive.storage import FolderStorage, RemoteStorage
from ledgerd.node.programs.ledgerd import open_archive
from ledgerd.setup.config.options import load_config

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("text", "hours"), [("400d", 9_600), ("36h", 36), (" 7 days ", 168), ("1D", 24), ("1 hour", 1)]
)
def test_retention_is_parsed_in_days_or_hours(text: str, hours: int) -> None:
    assert load_config({"retention": text}, {}).retention == hours * HOUR_MS


@pytest.mark.parametrize("text", ["", "400", "0d", "-1d", "1.5d", "5m", "two days", "1d2h"])
def test_invalid_retention_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="400d or 36h"):
        load_config({}, {"LEDGERD_RETENTION": text})


def test_archive_defaults_to_a_folder_in_the_data_directory(tmp_path: Path) -> None:
    flags = {"data": str(tmp_path)}
    assert open_archive(load_config(flags, {})) is None
    place = open_archive(load_config({**flags, "retention": "1d"}, {}))
    assert isinstance(place, FolderStorage)
    assert place.name == str(tmp_path / "archive")
    assert isinstance(open_archive(load_config({**flags, "archive": "memory://calls"}, {})), RemoteStorage)
    # A node that drops no more still reads what it dropped.
    (tmp_path / "archive").mkdir()
    assert isinstance(open_archive(load_config(flags, {})), FolderStorage)
