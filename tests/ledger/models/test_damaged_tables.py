"""A node refuses a bundled table that is damaged, because it would rate records differently from its peers."""

from importlib.resources import files

import pytest

from ledger.errors import ConfigError
from ledger.models import tables


@pytest.mark.parametrize(
    ("name", "load", "change", "reason"),
    [
        ("g107_idd.csv", tables.load_delay_impairments.__wrapped__, lambda row: row.split(",")[0], "incomplete rows"),
        ("g107_idd.csv", tables.load_delay_impairments.__wrapped__, lambda row: "", "unexpected rows"),
        ("network_factors.csv", tables._load_factors, lambda row: f"x{row}", "unknown entry"),
    ],
)
def test_table_with_a_damaged_row_is_refused(tmp_path, monkeypatch, name, load, change, reason):
    """A truncated, missing or unknown row is a configuration error that names the table."""
    *rows, last = files("ledger.models").joinpath("tables", name).read_text().splitlines()
    (tmp_path / "tables").mkdir()
    (tmp_path / "tables" / name).write_text("\n".join([*rows, change(last)]))
    monkeypatch.setattr(tables, "files", lambda _: tmp_path)
    with pytest.raises(ConfigError, match=reason) as caught:
        load()
    assert caught.value.where.endswith(name)
