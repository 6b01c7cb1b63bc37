"""SQL stores have the schemas in ``docs/develop/schemas``. The upgrade tests check those of earlier releases."""

import re
import sqlite3
from contextlib import closing

import pytest
from manual.markup import ROOT
from manual.store_schemas import SCHEMAS, STORES, outdated_schemas

from ledgerd.records.vault.vault import Vault
from tests.kits.schema_kit import check_schemas
from tests.ledgerd.records.vault.test_formats import SECRET, vault_of


def test_new_stores_have_the_committed_schemas():
    assert [path.name for path in outdated_schemas()] == [], "run ./scripts/make-reference"
    assert {path.stem for path in SCHEMAS.iterdir()} == set(STORES)


def test_tables_that_are_created_on_first_use_are_in_a_schema():
    source = "".join(path.read_text() for path in (ROOT / "ledgerd").rglob("*.py"))
    schemas = "".join(path.read_text() for path in SCHEMAS.iterdir())
    declared = set(re.findall(r"CREATE TABLE IF NOT EXISTS (?:\w+\.)?(\w+) \(", source))
    assert "assigned_trunks" in declared
    assert declared <= set(re.findall(r"CREATE TABLE (\w+)", schemas))


@pytest.mark.parametrize(
    ("change", "reported"),
    [
        ("ALTER TABLE hold DROP COLUMN released_by", "-    released_by TEXT"),
        ("DROP TABLE kept_back", "-CREATE TABLE kept_back"),
        ("DROP INDEX waiting_pending_call", "-CREATE INDEX waiting_pending_call"),
        ("CREATE TABLE leftover (id INTEGER)", "+CREATE TABLE leftover"),
    ],
)
def test_store_that_differs_from_its_schema_is_reported(tmp_path, change, reported):
    STORES["vault"](tmp_path)
    assert check_schemas(tmp_path) == {"vault"}
    with closing(sqlite3.connect(tmp_path / "vault.sqlite")) as db:
        db.execute(change)
    with pytest.raises(AssertionError, match=re.escape(reported)):
        check_schemas(tmp_path)


@pytest.mark.parametrize("version", range(2, 9))
def test_converted_vault_has_the_committed_schema(tmp_path, version):
    Vault(vault_of(tmp_path / "vault", version), SECRET).close()
    assert check_schemas(tmp_path) == {"vault"}
