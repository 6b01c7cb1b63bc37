"""Adapter for rtpengine: reads quality figures from its JSON answer to ``query`` or ``delete``.

The figures under an SSRC are the quality heard by the side with this SSRC. Caller and callee are distinguished by the
labels ``A`` and ``B``, or by their tags when the report is merged with its call. The answer does not identify the call,
so the sender adds ``call-id``: docs/connect/voice-metrics.md.

Up to mr13.3, the SSRCs of a side are in each stream. Later releases have them in each media object, together with the
figures unless ``ssrc-reporting`` is changed.

Units of rtpengine: MOS times 10 with 0 for none, round trips in microseconds, jitter in whole milliseconds, loss in
whole percent, times in seconds since 1970; octets include the 12 octets of each RTP header.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import mul
from typing import Any, Final

from msgspec.structs import astuple, replace

from ledger.cdr import OCTETS_MAX, Observer, QualityMethod
from ledger.errors import FieldError
from ledgerd.cdr.platforms.base import TIME_MS_MAX, U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.fields import Fields, decode_fields
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    RelayedAudio,
    RelayedSide,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
)
from ledgerd.cdr.platforms.quality.relayed_audio import without_good_relay_mos
from ledgerd.cdr.platforms.quality.rtpengine_formulas import method_of_options

NAME: Final = "rtpengine"

SIDES_MAX: Final = 64
"""The most sides (tags) of a call. A conference with more is not a call between two parties."""
NEGATIVE_LOSS_MIN: Final = 2**23
"""A phone that received duplicates reports a negative loss, which rtpengine shows as a number of at least this."""
UNITS: Final = (100, 1, 1000, 10_000)
"""rtpengine's units of MOS, round trip, jitter and loss, in the units of ``SourceQualityReading``."""


def make_rtpengine(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for rtpengine's answers. Raises ConfigError. options: see ``method_of_options``."""
    return Adapter(
        NAME,
        DocumentKind.RTPENGINE,
        partial(read_rtpengine_response, method_of_options(NAME, options)),
        has_calls=False,
    )


@dataclass(frozen=True, slots=True)
class _CallSide:
    """One side of the call, caller or callee, as rtpengine's answer describes it."""

    tag: str
    """The side's From or To tag; empty if rtpengine does not know it."""
    label: str
    codec: str
    packets: int
    octets: int | None
    """The payload octets, without RTP headers; None if unknown."""
    heard: SourceQuality | None
    relayed: RelayedSide


def read_rtpengine_response(method: QualityMethod, document: bytes) -> SourcePart:
    """Parse rtpengine's answer. ``call-id`` and ``tags`` are required. Raises FieldError naming the field."""
    fields, raw = decode_fields(document)
    call_id = fields.identifier("call-id")
    if fields.text("result") == "error":
        reason = fields.text("error-reason")
        raise FieldError("the rtpengine query failed", where="result", expected="ok", actual=reason)
    if "tags" not in fields.names() and fields.text("warning"):
        raise FieldError(
            "rtpengine has no record of this call", where="tags", expected="the call's participants", actual="a warning"
        )
    tags = fields.member("tags")
    if tags is None or len(tags.names()) > SIDES_MAX:
        found = "none" if tags is None else len(tags.names())
        raise FieldError(
            "invalid list of call participants", where="tags", expected=f"at most {SIDES_MAX}", actual=found
        )
    created_s = fields.optional_number("created", TIME_MS_MAX // 1000)
    by_ssrc = fields.member("SSRC") or Fields({})
    # Paths contain the tag's index instead of the tag, which is private, because notes are shown to others.
    named = [(name, tags.value(name), f"tags[{index}]") for index, name in enumerate(tags.names())]
    members = [(name, Fields(value, where, fields.notes)) for name, value, where in named if isinstance(value, dict)]
    sides = [_read_side(name, member, by_ssrc, created_s) for name, member in members]
    # An answer about one dialog leaves out the other branches, but the caller is still subscribed to them.
    is_forked = len(sides) > 2 or any(len(member.members("subscriptions")) > 1 for _, member in members)
    if sides and not is_forked and (earlier := _find_earlier_ssrcs([member for _, member in members], by_ssrc)):
        # They belong to the side that has changed its SSRC, so its latest one has fewer reports.
        index = min(range(len(sides)), key=lambda index: _count_reports(sides[index].heard))
        sides[index] = _read_side(*members[index], by_ssrc, created_s, earlier)
    caller, callee, known = _find_caller_and_callee(sides)
    if not known:
        heard = _merge_ssrcs([side.heard for side in sides])
        measured = [] if heard is None else [heard]
        call = None
    else:
        measured = _qualities(caller.heard if caller else None, callee.heard if callee else None)
        call = _make_call(call_id, raw, caller, callee)
        if caller and callee:
            signalled_s = fields.optional_number("last signal", U32_MAX)
            call.relayed = RelayedAudio(
                caller=caller.relayed,
                callee=callee.relayed,
                method=method,
                is_forked=is_forked,
                negotiated_s=max(signalled_s - created_s, 0) if signalled_s and created_s else 0,
            )
    qualities = tuple(
        replace(quality, samples=min(quality.samples or 0, U32_MAX), method=method) for quality in measured
    )
    if is_forked and not known and sum(side.heard is not None for side in sides) < 2:
        qualities = tuple(without_good_relay_mos(qualities))
    notes = tuple(fields.notes)
    return SourcePart(
        platform=NAME,
        join=("call-id", call_id),
        role=PartRole.QUALITY,
        call=call,
        qualities=qualities,
        levels=None,
        raw=raw,
        notes=notes,
    )


def _make_call(call_id: str, raw: str, caller: _CallSide | None, callee: _CallSide | None) -> SourceCall:
    """Return tags, codec and counters of the call, from its two sides."""
    return SourceCall(
        platform=NAME,
        call_id=call_id,
        raw=raw,
        from_tag=caller.tag if caller else "",
        to_tag=callee.tag if callee else "",
        codec=(caller and caller.codec) or (callee and callee.codec) or "",
        caller_packets=caller.packets if caller else None,
        caller_octets=caller.octets if caller else None,
        callee_packets=callee.packets if callee else None,
        callee_octets=callee.octets if callee else None,
    )


def _find_caller_and_callee(sides: Sequence[_CallSide]) -> tuple[_CallSide | None, _CallSide | None, bool]:
    """Return caller and callee, and whether they could be identified.

    They are identified by their labels. If several sides of a forked call have the same label, the one with the most
    packets is chosen. Without labels, the first side counts as the caller. This is corrected by the tags when the
    report is merged with its call.
    """
    labelled = {
        label: max(
            (side for side in sides if side.label.upper() == label),
            key=lambda side: (side.packets, side.tag),
            default=None,
        )
        for label in ("A", "B")
    }
    if any(labelled.values()):
        return labelled["A"], labelled["B"], True
    if len(sides) <= 2 and any(side.tag for side in sides):
        return sides[0], sides[1] if len(sides) == 2 else None, True
    return None, None, False


def _find_earlier_ssrcs(sides: Sequence[Fields], by_ssrc: Fields) -> list[Fields]:
    """Return the figures of the SSRCs that no side names, because rtpengine before mr12.4 names only the latest.

    With video, they may belong to another stream, so there are none.
    """
    medias = [media for side in sides for media in side.members("medias")]
    streams = [stream for media in medias for stream in media.members("streams")]
    has_lists = any("ingress SSRCs" in part.names() for part in (*medias, *streams))
    if has_lists or any(media.value("type") == "video" for media in medias):
        return []
    latest = {str(stream.value("SSRC")) for stream in streams if "RTP" in _flags(stream)}
    earlier = (by_ssrc.value(ssrc) for ssrc in by_ssrc.names() if ssrc not in latest)
    return [Fields(figures, "SSRC", by_ssrc.notes) for figures in earlier if isinstance(figures, dict)]


def _count_reports(heard: SourceQuality | None) -> int:
    return (heard.samples or 0) if heard else 0


def _read_side(
    name: str, fields: Fields, by_ssrc: Fields, created_s: int | None, earlier: Sequence[Fields] = ()
) -> _CallSide:
    """Return one side of the call, with its audio streams combined; video streams are ignored.

    earlier: the figures of its SSRCs that the answer does not attribute to it.
    """
    ssrcs: dict[int, Fields] = {}
    codec = ""
    packets = 0
    octets: int | None = 0
    audio = [media for media in fields.members("medias") if media.text("type") in {"", "audio"}]
    # The relay has no port for a line that the answer refused, such as one that offered SRTP.
    audio.sort(key=lambda media: not any(stream.value("local port") for stream in media.members("streams")))
    for media in audio:
        codec = codec or media.text("codec").partition("/")[0]
        entries = media.members("ingress SSRCs")
        for stream in media.members("streams"):
            if "RTP" not in _flags(stream):
                continue
            entries += [*stream.members("ingress SSRCs"), stream]
            stats = stream.member("stats")
            if stats is not None:
                more_packets, more_octets = _counters(stats)
                packets += more_packets
                octets = None if octets is None or more_octets is None else octets + more_octets
        for entry in entries:
            ssrc = entry.optional_number("SSRC", U32_MAX)
            if ssrc is not None:
                ssrcs.setdefault(ssrc, entry)
    sources = [_figures_of_ssrc(by_ssrc, ssrc) or entry for ssrc, entry in ssrcs.items()]
    sources += earlier
    heard = _merge_ssrcs([_read_heard_quality(source, created_s) for source in sources])
    relayed = (
        _read_relayed_side(audio[0], sources, has_reports=heard is not None) if audio else RelayedSide(is_held=True)
    )
    reports = _count_reports(heard) if audio and "rtcp-mux" in _flags(audio[0]) else 0
    if packets > reports:
        # RTCP that shares the port of RTP also shares its counter.
        packets -= reports
    tag = "" if name.startswith("<untagged ") else fields.text("tag") or name
    return _CallSide(
        tag=tag, label=fields.text("label"), codec=codec, packets=packets, octets=octets, heard=heard, relayed=relayed
    )


def _read_relayed_side(audio: Fields, sources: Sequence[Fields], *, has_reports: bool) -> RelayedSide:
    """Return the state of a side's audio line, as docs/kamailio/ledger.cfg reads it. sources: its SSRCs."""
    losses = [source.value("cumulative loss") for source in sources]
    lost = max((loss for loss in losses if isinstance(loss, int) and 0 <= loss < NEGATIVE_LOSS_MIN), default=0)
    streams = audio.members("streams")
    if not streams:
        return RelayedSide(lost=lost, is_held=True)
    flags = _flags(audio)
    last_rtp_s = streams[0].optional_number("last packet", U32_MAX)
    last_rtcp_s = None
    rtcp_stats = streams[1].member("stats") if len(streams) > 1 else None
    if "rtcp-mux" in flags and has_reports:
        last_rtcp_s = last_rtp_s
    elif rtcp_stats is not None and rtcp_stats.optional_number("packets", OCTETS_MAX):
        last_rtcp_s = streams[1].optional_number("last packet", U32_MAX)
    endpoint = streams[0].member("advertised endpoint")
    has_address = endpoint is not None and bool(endpoint.text("address").strip("0.:"))
    is_two_way = "send" in flags and "recv" in flags and has_address
    return RelayedSide(lost=lost, last_rtp_s=last_rtp_s, last_rtcp_s=last_rtcp_s, is_held=not is_two_way)


def _figures_of_ssrc(by_ssrc: Fields, ssrc: int) -> Fields | None:
    """Return the quality figures that rtpengine's answer has for one SSRC, None if it has none."""
    found = by_ssrc.value(str(ssrc))
    if not isinstance(found, dict):
        return None
    return Fields(found, f"SSRC[{by_ssrc.names().index(str(ssrc))}]", by_ssrc.notes)


def _flags(fields: Fields) -> list[object]:
    flags = fields.value("flags")
    return flags if isinstance(flags, list) else []


def _counters(stats: Fields) -> tuple[int, int | None]:
    """Return packets, and octets without RTP headers; None if the octets are fewer than the headers need."""
    packets = stats.optional_number("packets", OCTETS_MAX) or 0
    octets = stats.optional_number("bytes", OCTETS_MAX)
    # A telephone on hold sends packets shorter than an RTP header, to keep its address translation (NAT) open.
    return packets, None if octets is None else stats.rtp_payload_octets("bytes", octets, packets)


def _read_heard_quality(fields: Fields, created_s: int | None) -> SourceQuality | None:
    """Return the quality figures of one SSRC, None if there are none."""
    mean = fields.member("average MOS")
    average = _read_mos_reading(mean, None, is_mean=True)
    if mean is None or average is None:
        return None
    lowest = _read_mos_reading(fields.member("lowest MOS"), created_s)
    highest = _read_mos_reading(fields.member("highest MOS"), created_s)
    return SourceQuality(Observer.UNKNOWN, mean.optional_number("samples", U32_MAX) or 0, average, lowest, highest)


def _read_mos_reading(
    fields: Fields | None, created_s: int | None, *, is_mean: bool = False
) -> SourceQualityReading | None:
    """Return one quality reading, None if it has no MOS, which rtpengine writes as 0."""
    if fields is None or fields.raw_text("MOS") == "0":
        return None
    mos = fields.optional_number("MOS", 50, least=10)
    if mos is None:
        return None
    reported_s = None if is_mean else fields.optional_number("reported at", TIME_MS_MAX // 1000)
    return SourceQualityReading(
        mos_milli=mos * 100,
        rtt_us=_optional_figure(fields, "round-trip time", U32_MAX, 1, is_mean),
        jitter_us=_optional_figure(fields, "jitter", U32_MAX, 1000, is_mean),
        loss_ppm=_optional_figure(fields, "packet loss", 100, 10_000, is_mean),
        # Both times are in whole seconds, so a report may seem to precede the session.
        at_ms=None if created_s is None or reported_s is None else max(0, reported_s - created_s) * 1000,
    )


def _optional_figure(fields: Fields, name: str, most: int, unit: int, is_mean: bool) -> int | None:
    """Return a figure that accompanies a MOS, times ``unit``; None if it is missing.

    An invalid figure becomes 0 in a mean, and None in any other reading.
    """
    found = fields.optional_number(name, most)
    if found is None:
        return 0 if is_mean and name in fields.names() else None
    return found * unit


def _merge_ssrcs(found: Sequence[SourceQuality | None]) -> SourceQuality | None:
    """Return the quality of several SSRCs as one: means weighted by reports, and the extremes of all."""
    heard = [each for each in found if each is not None]
    if len(heard) <= 1:
        return heard[0] if heard else None
    samples = [each.samples or 0 for each in heard]
    return _combine_qualities(Observer.UNKNOWN, heard, sum(samples), [max(each, 1) for each in samples])


def _combine_qualities(
    observer: Observer, heard: Sequence[SourceQuality], samples: int, weights: Sequence[int]
) -> SourceQuality:
    """Return the weighted mean and the extremes of several qualities.

    Each figure of the mean is rounded down to rtpengine's unit, as rtpengine does. A figure is None in the result if
    one of the qualities lacks it.
    """
    total = sum(weights)
    means = [
        None if None in figures else sum(map(mul, figures, weights, strict=True)) // (total * unit) * unit
        for unit, *figures in zip(UNITS, *(astuple(each.average)[:4] for each in heard), strict=True)
    ]
    lowest = _extreme_reading([each.lowest for each in heard], 1)
    highest = _extreme_reading([each.highest for each in heard], -1)
    return SourceQuality(observer, samples, SourceQualityReading(means[0] or 0, *means[1:]), lowest, highest)


def _extreme_reading(readings: Sequence[SourceQualityReading | None], sign: int) -> SourceQualityReading | None:
    """Return the reading with the lowest MOS, or with the highest if ``sign`` is -1; the earliest of equal ones."""
    known = [reading for reading in readings if reading is not None]
    return min(
        known,
        key=lambda reading: (sign * reading.mos_milli, *(figure or 0 for figure in reversed(astuple(reading)))),
        default=None,
    )


def _qualities(caller: SourceQuality | None, callee: SourceQuality | None) -> list[SourceQuality]:
    """Return the quality heard by the caller, by the callee, and, if both are known, their mean.

    The mean is calculated like Kamailio's, from the two means and their numbers of reports.
    """
    sides = ((Observer.CALLER, caller), (Observer.CALLEE, callee))
    found = [replace(heard, observer=observer) for observer, heard in sides if heard is not None]
    if len(found) == 2:
        found.append(_combine_qualities(Observer.BOTH, found, sum(each.samples or 0 for each in found) // 2, [1, 1]))
    return found
