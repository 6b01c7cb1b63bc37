"""A closed database loses its free blocks, and nothing else."""

import duckdb

from ledgerd.billing.legs.free_blocks import release_free_blocks


def make_database(path):
    with duckdb.connect(path) as db:
        for table in ("dropped", "kept"):
            db.execute(f"CREATE TABLE {table} AS SELECT hash(range) AS value FROM range(80000); CHECKPOINT")
        return db.execute("DROP TABLE dropped; CREATE VIEW shown AS FROM kept; FROM shown").fetchall()


def test_the_file_shrinks_and_keeps_its_rows_in_order(tmp_path):
    rows, size = make_database(path := tmp_path / "o'brien.duckdb"), path.stat().st_size
    path.with_suffix(".duckdb.new").write_text("left by a kill")
    release_free_blocks(path)
    assert path.stat().st_size < 0.7 * size
    assert (list(tmp_path.iterdir()), path.stat().st_mode & 0o777) == ([path], 0o600)
    with duckdb.connect(path) as db:
        assert db.execute("FROM shown").fetchall() == rows


def test_a_file_that_cannot_be_copied_stays_as_it_is(tmp_path):
    make_database(path := tmp_path / "calls.duckdb")
    with duckdb.connect(path, read_only=True) as db:
        ((block,),) = db.execute("SELECT max(block_id) FROM pragma_storage_info('kept')").fetchall()
    damaged = bytearray(path.read_bytes())
    damaged[(block << 18) + 20_000] ^= 1
    path.write_bytes(damaged)
    release_free_blocks(path)
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], damaged)
