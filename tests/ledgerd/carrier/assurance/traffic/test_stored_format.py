"""Whoever changes the SQL of the stored sums must decide whether those of earlier releases stay valid."""

from zlib import crc32

from ledgerd.carrier.assurance.traffic import table
from ledgerd.carrier.assurance.traffic.legs import ATTEMPTS


def test_the_format_was_reviewed_for_the_present_sql():
    checksum = crc32((table._SCHEMA + ATTEMPTS).encode())
    assert checksum == 575_233_450, "raise table._FORMAT if any result changes, and then enter the new checksum here"
