"""Storage of the table of records: immutable Parquet files, their catalogue, and the work that maintains them."""
