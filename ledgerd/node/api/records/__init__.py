"""Search, statistics and export of final records, with a table in DuckDB. Source: docs/settle/records.md."""
