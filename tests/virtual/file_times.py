"""Moves the times of files to the virtual date. With the kernel's, every file would seem to be from the future."""

import os
import time

from harness.virtual_clock import NS

DAY_NS = 86_400 * NS


def shift_file_times(patch, start_ns):
    """Report the times of files as if it were ``start_ns`` now. Call this on real time."""
    offset_ns = start_ns - time.time_ns()
    # An earlier time was set by a program that has the virtual date already.
    earliest_real_ns = time.time_ns() - DAY_NS

    def shifted(read_status):
        def read(*arguments, **options):
            _, (values, fields) = read_status(*arguments, **options).__reduce__()
            for name in ("st_mtime", "st_ctime"):
                if fields[f"{name}_ns"] > earliest_real_ns:
                    fields[f"{name}_ns"] += offset_ns
                    fields[name] = fields[f"{name}_ns"] / NS
            return os.stat_result(values, fields)

        return read

    for name in ("stat", "lstat", "fstat"):
        patch.setattr(os, name, shifted(getattr(os, name)))
    patch.setattr(os.DirEntry, "stat", shifted(os.DirEntry.stat))
