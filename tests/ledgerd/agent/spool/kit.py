"""Samples and helpers that several test files share."""

from ledgerd.base.runtime.spool_files import SpoolPosition

START = SpoolPosition(1, 70, 5)
DOCUMENTS = [(1, b""), (127, b"\xffCDR"), *((number, bytes(range(number * 7))) for number in range(1, 30))]
