"""A copy of the call database is one complete file, whatever other readers do meanwhile."""

import shutil
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

from ledgerd.carrier.billing.legs.call_database import CallDatabase, LocalReader, open_read_only
from tests.ledgerd.carrier.billing.legs.test_conversion import CALLS, contents


class InterruptedReader(LocalReader):
    """After each statement, another connection begins a transaction that lists the tables of all databases."""

    def __init__(self, db, others):
        super().__init__(db)
        self.others = others

    @contextmanager
    def cursor(self):
        with self.db.cursor() as cursor:

            def execute(*arguments):
                cursor.execute(*arguments)
                self.others.enter_context(self.db.cursor()).execute("BEGIN; FROM duckdb_tables()").fetchall()
                return cursor

            yield SimpleNamespace(execute=execute)


def test_a_copy_is_complete_while_other_transactions_have_it_open(tmp_path):
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0)) as tables, ExitStack() as others:
        tables.db.execute(CALLS)
        tables.use_legs()
        for name in ("first", "second"):
            InterruptedReader(tables.db, others).copy_to(tmp_path / name)
            with open_read_only(shutil.copy(tmp_path / name, tmp_path / "backup.duckdb")) as backup:
                assert contents(backup) == contents(tables)
