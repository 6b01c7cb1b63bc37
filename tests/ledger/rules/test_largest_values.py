"""The documented maximum of each field is the largest value that the rules accept in an otherwise valid record."""

from bisect import bisect_left
from collections.abc import Iterator
from enum import IntEnum
from functools import cache
from itertools import product
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from msgspec import Meta
from msgspec.structs import replace

from ledger.cdr import (
    AudioBand,
    CallRecord,
    DeviceClass,
    Energy,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    Levels,
    MosKind,
    Observer,
    Quality,
    QualityMethod,
    Reading,
    ReleasedBy,
    Service,
    StreamDevice,
    StreamEnergy,
    StreamRecord,
    StreamRecordService,
)
from ledger.codec import Wire
from ledger.genesis import VERSION_NEWEST
from ledger.models import carbon, emodel, energy
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.streaming_session import (
    AudioCodec,
    DeliveryMethod,
    LiveOrOnDemand,
    ScreenClass,
    Shown,
    Stalls,
    Stream,
    StreamMethod,
    StreamQuality,
    VideoCodec,
)

DOCUMENT = Path(__file__).resolve().parents[3] / "docs" / "spec" / "rules.md"
RULES = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle", version=VERSION_NEWEST)
SETUP_MS, MINUTE_MS = 1_767_225_600_000, 60_000
NO_QUANTITIES = {"setup_ms", "answer_ms", "end_ms", "sip_code", "q850_cause", "codec"}
"""Moments, which the record window limits, and codes."""


def integer_fields_of(kind: type[Wire], path: str = "") -> Iterator[tuple[str, tuple[int, int, int]]]:
    """Yield each integer field of a type: its path, its minimum and maximum, and whether it may be null."""
    hints = get_type_hints(kind, include_extras=True)
    for name in kind.__struct_fields__:
        options: tuple[Any, ...] = get_args(hints[name])
        is_nullable = NoneType in options
        hint = options[0] if is_nullable else hints[name]
        if isinstance(hint, type) and issubclass(hint, Wire):
            yield from integer_fields_of(hint, f"{path}{name}.")
        elif isinstance(hint, type) and issubclass(hint, IntEnum):
            yield path + name, (int(min(hint)), int(max(hint)), is_nullable)
        elif get_origin(hint) is Annotated and get_args(hint)[0] is int:
            metas = [meta for meta in get_args(hint)[1:] if isinstance(meta, Meta)]
            least = max(int(meta.ge) for meta in metas if meta.ge is not None)
            most = min(int(meta.le) for meta in metas if meta.le is not None)
            yield path + name, (least, most, is_nullable)


def qualities() -> Iterator[Quality | None]:
    """Yield the quality of one good minute by each method that can rate a codec, without loss."""
    yield None
    good = Reading(4_300, 40_000, 2_000, 0, 0)
    for method in set(QualityMethod) - {QualityMethod.G107_1, QualityMethod.G107_2}:
        mean, r_milli, one_way_us = good, None, None
        if method is QualityMethod.G107:
            r_milli, one_way_us = emodel.R0_MILLI, 50_000
            mean = replace(good, mos_milli=emodel.mos_milli(r_milli))
        elif method is QualityMethod.FREESWITCH:
            r_milli = 93_000
            mean = replace(good, mos_milli=emodel.mos_milli(r_milli))
        elif method in {QualityMethod.RFC3611, QualityMethod.MEASURED}:
            r_milli, one_way_us = 90_000, 50_000
        extremes = (None, None) if method is QualityMethod.G107 else (mean, mean)
        bands = [AudioBand.NARROWBAND]
        if method in {QualityMethod.RTPENGINE_13, QualityMethod.RFC3611, QualityMethod.MEASURED}:
            bands.append(AudioBand.FULLBAND)
        # Nothing lost, some lost, and not counted.
        counts = [(3_000, 0, 0, 0), *([(3_030, 30, 0, 5), (0, 0, 0, 0)] if method is not QualityMethod.G107 else [])]
        for band, counters in product(bands, counts):
            yield Quality(
                method, band, MosKind.CQ, Observer.CALLER, 12, r_milli, one_way_us, *counters, mean, *extremes
            )


def calls() -> Iterator[CallRecord]:
    """Yield a minute of G.711 with each quality, and with energy measured within each boundary."""
    levels = Levels(-20, -60, 50, 1, 1, 1_000, 1_000, 40, 200, 100)
    for quality in qualities():
        for boundary in EnergyBoundary if quality is None else [EnergyBoundary.CORE]:
            used = Energy(
                EnergyMethod.METERED,
                boundary,
                DeviceClass.PHONE,
                120_000,
                0,
                100,
                1_500,
                "GB",
                217_410,
                "ember-2026",
                0,
            )
            yield settled(
                CallRecord(
                    1, Service.VOICE, Leg.ORIGINATING, bytes(32), bytes(16), SETUP_MS, SETUP_MS, SETUP_MS + MINUTE_MS,
                    200, 16, ReleasedBy.CALLER, 1, 3_000, 3_000, 480_000, 480_000, quality, levels, used,
                )
            )  # fmt: skip


def sessions() -> Iterator[StreamRecord]:
    """Yield a minute of video over HTTP that stalled once, rated by somebody else."""
    shown = Shown(VideoCodec.AV1, 3_000, 1_280, 720, 25_000, 50_000)
    quality = StreamQuality(StreamMethod.MEASURED, 4_000, 4_000, 4_000, 4_000, 4_000)
    stream = Stream(
        LiveOrOnDemand.LIVE, DeliveryMethod.ADAPTIVE_HTTP, ScreenClass.LARGE, 1_920, 1_080, 50_000, [shown], 3,
        AudioCodec.AAC_LC, 128, Stalls(2, 2_000, 1_500), 1_250, 10, quality,
    )  # fmt: skip
    used = StreamEnergy(
        EnergyMethod.METERED, EnergyBoundary.MOBILE, StreamDevice.TELEVISION, 6_000_000, 0, 0, 1_000, "GB", 217_410,
        "ember-2026", 0,
    )  # fmt: skip
    yield settled(
        StreamRecord(
            3, StreamRecordService.STREAMING, Leg.ORIGINATING, bytes(32), bytes(16), SETUP_MS, SETUP_MS,
            SETUP_MS + MINUTE_MS, 0, 0, ReleasedBy.CALLER, 0, 0, 0, 0, 24_000_000, None, None, used, stream,
        )
    )  # fmt: skip


def settled(record: Any) -> Any:
    """Return a record with the CO2 that follows from its energy."""
    used = record.energy
    total_mj = energy.total_mj(used.device_mj, used.network_mj, used.server_mj, used.pue_milli)
    return replace(record, energy=replace(used, co2_ug=carbon.co2_ug(total_mj, used.intensity_mg_per_kwh)))


def value_at(value: Any, path: list[str]) -> Any:
    """Return what is at a path, None where a part on the way is missing. Of a list the first one counts."""
    for name in path:
        value = getattr(value[0] if isinstance(value, list) else value, name, None)
    return value


def changed(value: Any, path: list[str], new: int) -> Any:
    """Return a copy with another value at a path."""
    if isinstance(value, list):
        return [changed(value[0], path, new), *value[1:]]
    name, *rest = path
    return replace(value, **{name: changed(getattr(value, name), rest, new) if rest else new})


def largest(record: Any, path: list[str], most: int) -> int:
    """Return the largest value of a field with which a record still holds."""

    def is_refused(value: int) -> bool:
        other = changed(record, path, value)
        return RULES.check_record(other if path[-1] == "co2_ug" else settled(other)) is not None

    own = value_at(record, path)
    return own + bisect_left(range(own + 1, most + 1), True, key=is_refused)


@cache
def largest_values() -> dict[str, int]:
    """Return the largest value of each number in a record of one minute, whatever the rest of it is."""
    found: dict[str, int] = {}
    for record in [*calls(), *sessions()]:
        assert RULES.check_record(record) is None, record
        fields = [*integer_fields_of(type(record))]
        if isinstance(record, StreamRecord):
            fields += [(f"stream.video.{name}", bounds) for name, bounds in integer_fields_of(Shown)]
        for name, (_, most, _) in fields:
            path = name.split(".")
            if name in NO_QUANTITIES or type(value_at(record, path)) is not int:
                continue
            if not isinstance(record, StreamRecord):
                found[name] = max(found.get(name, 0), largest(record, path, most))
            elif name.startswith("stream."):
                found[name] = largest(record, path, most)
            elif name.startswith("octets_"):
                found[f"{name} of a stream"] = largest(record, path, most)
    return found


def test_the_document_has_the_largest_value_of_every_field() -> None:
    section = DOCUMENT.read_text(encoding="utf-8").partition("### The largest values")[2].partition("\n## ")[0]
    rows = [
        [cell.strip() for cell in row.strip("|").split("|")] for row in section.splitlines() if row.startswith("| `")
    ]
    documented = {name.replace("`", ""): value for name, value, _ in rows}
    assert documented == {name: f"{value:,}" for name, value in largest_values().items()}
    assert all(reason.endswith(".") for _, _, reason in rows)
