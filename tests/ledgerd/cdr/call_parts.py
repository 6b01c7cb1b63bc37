"""The parts of one call, as different sources report them."""

from msgspec.structs import replace

from ledger.cdr import Observer, ReleasedBy
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
)

JOIN = ("call-id", "c")
NOTHING = SourceCall(
    platform="kamailio",
    call_id="c",
    from_tag="f",
    to_tag="t",
    invite_cseq=0,
    caller="",
    callee="",
    source_address="",
    setup_ms=0,
    answer_ms=0,
    end_ms=0,
    sip_code=0,
    q850_cause=0,
    released_by=ReleasedBy.UNKNOWN,
    codec="",
    caller_packets=None,
    caller_octets=None,
    callee_packets=None,
    callee_octets=None,
    qualities=(),
    raw="{}",
)
INVITE = replace(
    NOTHING,
    caller="sip:a@x",
    callee="sip:b@x",
    invite_cseq=1,
    setup_ms=1000,
    answer_ms=2000,
    sip_code=200,
    time_step_ms=1000,
)
BYE = replace(NOTHING, end_ms=9000, q850_cause=16, released_by=ReleasedBy.CALLER)
CALL = replace(INVITE, end_ms=9000, released_by=ReleasedBy.CALLEE)


def part(role: PartRole, call: SourceCall | None, raw: str = "{}", **changes: object) -> SourcePart:
    """Return a part of the call ``c``."""
    return replace(SourcePart("p", JOIN, role, call, (), None, raw), **changes)


def reading(mos_milli: int = 4000, rtt_us: int | None = 1000, jitter_us: int | None = 0) -> SourceQualityReading:
    return SourceQualityReading(mos_milli, rtt_us, jitter_us, 0, None)


def quality(observer: Observer = Observer.CALLER, samples: int | None = 3, **changes: object) -> SourceQuality:
    return replace(SourceQuality(observer, samples, reading(), None, None), **changes)


def begin(**changes: object) -> SourcePart:
    return part(PartRole.BEGIN, replace(INVITE, **changes), '{"method":"INVITE"}')


def end(**changes: object) -> SourcePart:
    return part(PartRole.END, replace(BYE, **changes), '{"method":"BYE"}')


def report(*qualities: SourceQuality, raw: str = "{}", **changes: object) -> SourcePart:
    return part(PartRole.QUALITY, None, raw, qualities=qualities, **changes)
