"""The records, loads, processes and chains that the benchmarks share."""
