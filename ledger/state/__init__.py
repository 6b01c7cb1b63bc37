"""The state of a chain, and how blocks change it: keys, governance, agreements, numbers, and which records count.

``protocol_versions.py`` lists what each version of the protocol adds. Start there to add a transaction or entry.

To detect duplicates, the node checks every record's key against those already on the chain. Three choices keep this
cheap:

- Keys are grouped by the minute of call setup. Most lookups hit the last few minutes, which stay in memory, up to
  2,000,000 keys. If an older minute has 4,096 keys or more, they are sorted into pages on disk, so a late record costs
  one 4 kB read however busy its minute was. See ``final_keys.py``.
- A transaction is checked with one set operation per minute. Its records are examined individually only if there may be
  a duplicate.
- Keys are written only when their block is final (ADR 0003). Until then, each block keeps them in an in-memory
  *overlay* that is visible only on its own branch, so switching branches costs nothing.
"""
