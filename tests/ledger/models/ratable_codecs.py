"""Selects the codecs that the E-model can rate."""

from ledger.models.tables import Codec


def is_ratable(codec: Codec) -> bool:
    """Return whether a codec is narrowband, has both values, and has grade A or B."""
    return codec.grade in {"A", "B"} and codec.band == "N" and None not in {codec.ie_milli, codec.bpl_milli}
