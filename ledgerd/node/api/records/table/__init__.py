"""Storage of the table of records: immutable Parquet files, their catalogue, and the work that maintains them.

A user's own record of a call is marked by a null in ``counts``, which needs no new column and so no rebuild.
"""
