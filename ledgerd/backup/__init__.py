"""Backs up the data of a node or an agent, running or stopped, and restores it.

It also restores snapshots of a volume. There is no incremental format: every directory survives a crash, so a snapshot
is a valid copy, and restic or borg stores its changes. ``ledgerd/doctor/backup_check.py`` verifies both, on a restored
copy or on a temporary view of the snapshot. Make any temporary copy of keys or calls with
``ledgerd/base/runtime/copies/scratch_files.py``, so that it is deleted even after a kill.
"""
