"""Every fixture and generated call becomes a record that all nodes accept."""

from collections.abc import Iterator

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import (
    AudioBand,
    DeviceClass,
    EnergyMethod,
    Leg,
    Levels,
    MosKind,
    Observer,
    QualityMethod,
    ReleasedBy,
    Service,
)
from ledger.errors import EncodingError
from ledger.models.energy import DEVICE_POWER_MW
from ledger.models.tables import CODECS, NETWORK_FACTORS
from ledger.rules.record_flags import RATABLE_PACKETS
from ledgerd.cdr.joining import merge_call
from ledgerd.cdr.platforms import registry
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX, Adapter
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    Source,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
    merge_key,
)
from ledgerd.records.builder import CarrierProfile, EnergyProfile, build_record
from tests.ledger.models.ratable_codecs import is_ratable
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.fuzzing import damaged
from tests.ledgerd.records.builder_kit import KEY, SALTS, energy_profile, recorded
from tests.ledgerd.records.validity_kit import (
    CASES,
    FIXTURES,
    READ_BY,
    bodies_of,
    holds,
)

LONG_CALL = replace(recorded("answered"), end_ms=recorded("answered").answer_ms + 600_000, qualities=())
"""A call that reports of any length fit into."""


def calls_of(sources: list[Source]) -> Iterator[SourceCall]:
    """Return the calls that documents tell of: whole ones, those of two parts, and one for each report."""
    begun = {}
    for source in sources:
        if isinstance(source, SourceCall):
            yield source
        elif source.role is PartRole.BEGIN:
            begun[merge_key(source)] = source
    for source in sources:
        if isinstance(source, SourcePart) and source.role is PartRole.END:
            yield merge_call(begun[merge_key(source)], source)
        elif isinstance(source, SourcePart) and source.role is PartRole.QUALITY:
            yield replace(LONG_CALL, qualities=source.qualities, levels=source.levels)


@pytest.mark.parametrize(("name", "adapter"), CASES, ids=[f"{name} {adapter.name}" for name, adapter in CASES])
def test_every_fixture_builds_a_valid_record_on_every_leg(name: str, adapter: Adapter) -> None:
    """On every side of the call, with energy and without; nothing that the platform measured is refused."""
    documents = [document for body in bodies_of(name, adapter) for document in split_documents(adapter, body)[0]]
    calls = list(calls_of([adapter.parse(document) for document in documents]))
    assert calls
    for call in calls:
        for leg in Leg:
            built = build_record(replace(call, leg=leg), CarrierProfile(KEY, energy=energy_profile()), SALTS)
            record = holds(built)
            assert (record.setup_ms, record.leg) == (call.setup_ms, leg)
            assert [text for text in built.warnings if " left out: " in text] == []


def test_every_fixture_and_every_adapter_is_tried() -> None:
    files = {str(path.relative_to(FIXTURES)) for path in FIXTURES.rglob("*") if path.is_file()}
    files = {name for name in files if not name.startswith(("vaults/", "freeswitch-1.10.12/"))}
    others = {
        "README.md",
        "built-in-c-by-1.9.jsonl",
        "database-pbx.toml",
        "hep/kamailio-5.6.3.hep",
        "hep/asterisk-22.10.hep",
        "hep/journal-1.0.0",
        "packed-kamailio-cdr.json",
        "statement-1.2.0.zip",
        "statement-format-2.zip",
        "stir_identity.json",
    }
    assert files - others == set(READ_BY) - {"rtcp-xr"}
    tried = {adapter.name for _, adapter in CASES}
    assert {make({}).name for name, make in registry.ADAPTER_FACTORIES.items() if name != "mapped"} <= tried


@pytest.mark.parametrize(("name", "adapter"), CASES, ids=[f"{name} {adapter.name}" for name, adapter in CASES])
@settings(max_examples=15)
@given(st.data())
def test_damaged_fixture(name: str, adapter: Adapter, data: st.DataObject) -> None:
    """What an adapter still reads of damaged documents becomes a record that holds, with what it has of quality."""
    documents = [document for body in bodies_of(name, adapter) for document in split_documents(adapter, body)[0]]
    try:
        source = adapter.parse(data.draw(damaged(documents)))
    except EncodingError:
        return
    if isinstance(source, SourcePart):
        source = replace(LONG_CALL, qualities=source.qualities, levels=source.levels)
    holds(build_record(source, CarrierProfile(KEY, energy=energy_profile()), SALTS))


# -- calls made up -----------------------------------------------------------------------------------------------------

COUNTS = st.none() | st.sampled_from([0, 1, 249, 250, 3_000, 2**42 - 1, 2**42, COUNTER_MAX]) | st.integers(0, 10**5)
FIGURES = st.none() | st.sampled_from([-1, 0, 1, 2**32 - 1, 2**32, 2**70]) | st.integers(0, 10**6)
COUNTERS = st.sampled_from([-1, 2**63, 2**70]) | st.integers(0, 5_000)
READINGS = st.builds(
    SourceQualityReading,
    mos_milli=st.just(0) | st.integers(900, 5_000),
    rtt_us=FIGURES,
    jitter_us=FIGURES,
    loss_ppm=FIGURES,
    at_ms=FIGURES,
)
QUALITIES = st.builds(
    SourceQuality,
    observer=st.sampled_from(Observer),
    samples=FIGURES,
    average=READINGS,
    lowest=st.none() | READINGS,
    highest=st.none() | READINGS,
    method=st.sampled_from(QualityMethod),
    band=st.sampled_from(AudioBand),
    kind=st.sampled_from(MosKind),
    r_milli=st.none() | st.integers(-1, 150_000),
    one_way_us=FIGURES,
    packets_expected=COUNTERS,
    packets_lost=COUNTERS,
    packets_discarded=COUNTERS,
    loss_events=COUNTERS,
)
SMALL = st.none() | st.integers(-130, 300)
LEVELS = st.builds(Levels, *[SMALL] * 5, *[st.none() | st.integers(-1, 70_000)] * 5)
CODEC_NAMES = sorted({codec.name for codec in CODECS.values()} | {"", "pcma", "X-OWN"})


@st.composite
def source_calls(draw: st.DrawFn) -> SourceCall:
    """A call whose times are in order, for a moment, an hour, or years; its counters as an adapter bounds them."""
    spans = st.sampled_from([0, 1, 999, 20_000]) | st.integers(0, 3_600_000) | st.integers(0, 10**11)
    setup_ms = draw(st.just(0) | st.integers(10**12, TIME_MS_MAX - 2 * 10**11))
    rings_ms = draw(st.none() | spans)
    answer_ms = 0 if rings_ms is None else setup_ms + rings_ms
    return SourceCall(
        platform="kamailio",
        call_id=draw(st.text(max_size=4)),
        from_tag="f",
        to_tag="t",
        invite_cseq=1,
        caller="+442071838750",
        callee="sip:b@example.org",
        source_address="",
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=max(setup_ms, answer_ms) + draw(spans),
        sip_code=draw(st.sampled_from([0, 100, 200, 486, 699])),
        q850_cause=draw(st.integers(0, 127)),
        released_by=draw(st.sampled_from(ReleasedBy)),
        codec=draw(st.sampled_from(CODEC_NAMES)),
        caller_packets=draw(COUNTS),
        caller_octets=draw(COUNTS),
        callee_packets=draw(COUNTS),
        callee_octets=draw(COUNTS),
        qualities=tuple(draw(st.lists(QUALITIES, max_size=3))),
        raw="{}",
        leg=draw(st.none() | st.sampled_from(Leg)),
        service=draw(st.none() | st.sampled_from(Service)),
        levels=draw(st.none() | LEVELS),
        time_step_ms=draw(st.sampled_from([1, 1_000, 60_000])),
    )


@st.composite
def energy_profiles(draw: st.DrawFn) -> EnergyProfile:
    """A carrier's figures, at the bounds of its device class and between."""
    device = draw(st.sampled_from(DeviceClass))
    least_mw, most_mw = DEVICE_POWER_MW[device]
    method, boundary = draw(st.sampled_from(sorted(NETWORK_FACTORS)))
    return energy_profile(
        device_class=device,
        device_mw=draw(st.sampled_from([least_mw, most_mw]) | st.integers(least_mw, most_mw)),
        network_method=EnergyMethod(method),
        boundary=boundary,
        server_mw=draw(st.sampled_from([0, 1, 10**6])),
        pue_milli=draw(st.integers(1_000, 3_000)),
    )


def test_a_figure_that_is_left_out_of_several_readings_is_named_once() -> None:
    reading = SourceQualityReading(0, None, 4_294_967_295, None, None)
    quality = SourceQuality(Observer.CALLER, None, reading, None, reading, QualityMethod.G107)
    call = SourceCall(platform="kamailio", call_id="a", from_tag="f", raw="{}", qualities=(quality,))
    warnings = build_record(call, CarrierProfile(KEY), SALTS).warnings
    assert sum(text.startswith("jitter left out") for text in warnings) == 1


@given(source_calls(), st.none() | energy_profiles())
def test_any_call_with_times_in_order(call: SourceCall, profile: EnergyProfile | None) -> None:
    """No call is lost, whatever its counters, quality and levels; what is left out is said, once for each thing."""
    built = build_record(call, CarrierProfile(KEY, energy=profile), SALTS)
    record = holds(built)
    assert (record.setup_ms, record.answer_ms, record.end_ms) == (call.setup_ms, call.answer_ms, call.end_ms)
    left_out = [text.split(":")[0] for text in built.warnings if " left out: " in text]
    assert len(left_out) == len(set(left_out))
    assert ("quality left out" in left_out) == (bool(call.qualities) and record.quality is None)
    assert ("levels left out" in left_out) == (call.levels is not None and record.levels is None)
    assert ("energy left out" in left_out) == (profile is not None and record.energy is None)


RATABLE = sorted({codec.name for codec in CODECS.values() if is_ratable(codec)})


@given(st.data(), st.sampled_from(RATABLE), st.sampled_from(Leg))
def test_complete_figures_of_a_receiver_are_rated(data: st.DataObject, codec: str, leg: Leg) -> None:
    """Counters and delay without a MOS: the E-model of the codec, and every node computes the same."""
    received, lost = data.draw(st.integers(0, 5_000)), data.draw(st.integers(0, 5_000))
    assume(received + lost >= RATABLE_PACKETS)
    found = SourceQuality(
        observer=Observer.CALLEE if leg is Leg.TERMINATING else Observer.CALLER,
        samples=None,
        average=SourceQualityReading(0, None, None, None, None),
        lowest=None,
        highest=None,
        # The simplified formula is calculated by itself, and needs jitter.
        method=data.draw(st.sampled_from(sorted(set(QualityMethod) - {QualityMethod.SIMPLIFIED}))),
        one_way_us=data.draw(st.integers(0, 2_000_000)),
        packets_expected=received + lost,
        packets_lost=lost,
        packets_discarded=data.draw(st.integers(0, received)),
        loss_events=data.draw(st.integers(1, min(lost, received + 1))) if lost else 0,
    )
    call = replace(
        LONG_CALL, leg=leg, codec=codec, caller_packets=received, callee_packets=received, qualities=(found,)
    )
    built = build_record(replace(call, caller_octets=None, callee_octets=None), CarrierProfile(KEY), SALTS)
    quality = holds(built).quality
    assert built.warnings == []
    assert quality is not None
    assert quality.method in {QualityMethod.G107, QualityMethod.G107_1, QualityMethod.G107_2}
    assert (quality.packets_expected, quality.packets_lost) == (received + lost, lost)


def test_counters_and_energy_beyond_any_call_are_left_out() -> None:
    call = replace(LONG_CALL, caller_octets=2**42)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert (record.octets_sent, record.octets_received) == (0, LONG_CALL.callee_octets)
    (warning,) = warnings
    assert warning.startswith("caller octet count left out: expected at most ")
    call = replace(LONG_CALL, end_ms=LONG_CALL.answer_ms + 10**12)
    record, _, warnings = build_record(call, CarrierProfile(KEY, energy=energy_profile(device_mw=10_000)), SALTS)
    assert record.energy is None
    assert [text.split(" mJ")[0] for text in warnings] == [f"energy left out: {10**13}"]
