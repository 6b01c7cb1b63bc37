"""The conversion of records to rows."""

from random import Random

from msgspec.structs import replace

from ledger.block import BodyItem
from ledger.codec import encode
from ledger.streaming_session import Shown, VideoCodec
from ledgerd.node.api.records.columns import COLUMNS
from ledgerd.node.api.records.duckdb_import import transaction_rows
from tests.integration.api_node import sign
from tests.ledger.stream_samples import good_stream


def test_unknown_video_values_are_not_counted_as_zero() -> None:
    """Versions without bitrate or height counted as 0 in every mean."""
    session = good_stream(Random(5))

    def columns(*video: Shown) -> list[object]:
        record = replace(session, stream=replace(session.stream, video=list(video)))
        (row,) = transaction_rows(encode(sign([encode(record)])), BodyItem(bytes(32), b""), 0)
        names = ("video_kbps", "video_kbps_least", "video_kbps_most", "video_height_px")
        return [row[list(COLUMNS).index(name)] for name in names]

    known, unknown = (
        Shown(VideoCodec.H264, 900, 640, 360, 0, 1_000),
        Shown(VideoCodec.UNKNOWN, 0, 0, 0, 0, 3_000),
    )
    assert columns(known) == [900, 900, 900, 360]
    assert columns(unknown, known) == [900, 900, 900, None]
    assert columns(unknown) == [None] * 4
