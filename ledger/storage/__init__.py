"""The store on disk: rows in LevelDB, encoded transactions in segment files.

``Store.write`` writes LevelDB rows and transactions atomically and durably. Transactions go to append-only segment
files, because LevelDB would copy them repeatedly during compaction. The segments are synced before the rows that
reference them, and the next start after a crash truncates any unreferenced bytes. See docs/spec/protocol.md, "Storage",
for the layout.

Every read verifies a checksum, and damage is repaired from peers (ADR 0028). A full disk only stops writes. If a
LevelDB write fails, the store rejects further writes until the node restarts.

A store may lack the first blocks, after a snapshot and until its backfill (``ledgerd/node/core/backfill/``) is
complete. Code that concludes anything from a missing row, or needs all blocks, must ask ``consensus/held_blocks.py``
first.
"""
