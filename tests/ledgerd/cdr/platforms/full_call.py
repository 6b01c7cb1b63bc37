"""A parsed call with a value in every field."""

from ledger.cdr import AudioBand, Leg, MosKind, Observer, QualityMethod, ReleasedBy, Service
from ledgerd.cdr.platforms.parsed_calls import ReportStage, SourceCall, SourceQuality, SourceQualityReading

READING = SourceQualityReading(4_300, 24_000, None, 0, 1)
CALL = SourceCall(
    call_id="a84b4c76e66710",
    from_tag="f",
    to_tag="",
    invite_cseq=2**32 - 1,
    caller="sip:anna@example.net",
    callee="J\u00fcrgen",
    source_address="2001:db8::1",
    setup_ms=1_795_249_900_000,
    answer_ms=0,
    end_ms=1_795_249_901_000,
    sip_code=486,
    q850_cause=17,
    released_by=ReleasedBy.CALLEE,
    codec="opus",
    caller_packets=None,
    caller_octets=2**63 - 1,
    callee_packets=0,
    callee_octets=None,
    qualities=(
        SourceQuality(Observer.BOTH, None, READING, None, READING),
        SourceQuality(
            Observer.CALLER, 3, READING, READING, None, QualityMethod.RTPENGINE_13, AudioBand.WIDEBAND, MosKind.LQ,
            93_000, 10, 1, 2, 3, 4, ReportStage(is_end=True, until_ms=5, packets=6), is_relayed=True,
        ),
    ),
    raw='{"a":"\u00fc"}',
    platform="our-pbx",
    leg=Leg.TERMINATING,
    service=Service.EMERGENCY,
    levels=None,
    levels_stage=ReportStage(until_ms=1),
    time_step_ms=60_000,
    notes=("one", "two"),
    legs=("1", "2"),
    request_uri="urn:service:sos",
)  # fmt: skip
