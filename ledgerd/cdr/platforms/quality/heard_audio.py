"""Rates what each side of a captured or mirrored call heard, and names one-way audio and dead air.

The record gets the worse direction, with the method ``measured``. Nodes only accept ``g107`` for the direction and the
codecs that they can recompute, and using it for those calls alone would split the good and the bad calls of one route
between two scales. Dead air is recorded as a worst reading with 100 % loss.

Source: docs/reference/quality.md, "Captures and mirrored traffic".
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import AudioBand, Observer, Quality, QualityMethod
from ledger.models import emodel, emodel_wide
from ledger.models.delay import total_us
from ledger.models.mos_scales import MOS_MILLI_MAX, R_PERCENT, mos_of_r
from ledger.models.quality_rating import PPM, Network, delay_budget
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.rules.mos_limits import mos_lost_to_delay_milli
from ledger.rules.record_flags import RATABLE_MS
from ledgerd.cdr.platforms.codec_names import PACKET_US_DEFAULT, find_codecs
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.codec_values import UNCONCEALED_BPL_MILLI, CodecValues, find_values

NO_ROUND_TRIP: Final = "the round-trip time is unknown without RTCP: the MOS assumes no network delay"
UNEQUAL: Final = "unequal directions"
LATE_AUDIO: Final = "late audio"
LATE_PPM_MIN: Final = 10_000
"""The share of late packets from which they are reported."""
ONE_WAY_PPM: Final = 950_000
"""A side that missed this share of the audio heard nothing, apart from a few packets."""
UNEQUAL_MILLI: Final = 300
"""The difference in MOS from which both directions are reported."""
PACKETS_MIN: Final = 30
"""Five seconds of the sparsest audio: silence descriptors of AMR, one every 160 ms."""

_SCALES: Final = {AudioBand.WIDEBAND: emodel_wide.WIDEBAND_2019, AudioBand.FULLBAND: emodel_wide.FULLBAND}
_SIDES: Final[Mapping[Observer, str]] = {Observer.CALLER: "the caller", Observer.CALLEE: "the callee"}


class AudioFault(StrEnum):
    """A fault that a listener notices at once."""

    ONE_WAY = "one-way audio"
    DEAD_AIR = "dead air"


class Heard(NamedTuple):
    """The audio in one direction. The fields other than ``observer`` are the figures in a CDR."""

    observer: Observer
    expected: int = 0
    """The packets that were sent outside dead air."""
    lost: int = 0
    loss_events: int = 0
    jitter_us: int = 0
    rtt_us: int = 0
    dead_ms: int = 0
    """The total length of dead air."""
    dead_at_ms: int = 0
    """The beginning of the longest dead air, after setup."""
    outages: int = 0
    packet_us: int = 0
    bit_rate: int = 0
    reports: int = 0
    """The number of RTCP reports from which the figures are; 0 if they were measured in a capture."""
    late: int = 0
    """The packets that arrived too late to be played."""

    @property
    def dead_packets(self) -> int:
        """Return the number of packets that would have filled the dead air."""
        return divide_half_up(1000 * self.dead_ms, self.packet_us or PACKET_US_DEFAULT)

    @property
    def discarded(self) -> int:
        """Return the number of late packets that were not lost on the rest of their way."""
        return max(min(self.late, self.expected - self.lost), 0)

    @property
    def missing_ppm(self) -> int:
        """Return the share of the expected audio that did not arrive."""
        return divide_half_up(PPM * (self.lost + self.dead_packets), self.expected + self.dead_packets)


class RatedAudio(NamedTuple):
    """The rating of a call."""

    qualities: tuple[SourceQuality, ...]
    """One for each direction, the worse first."""
    notes: list[str]
    basis: str
    """The model and the source of the codec's values."""


def rate_audio(directions: Sequence[Heard], codec: str, talk_ms: int) -> RatedAudio | None:
    """Return the rating of a call; None if it is too short, or has too little audio."""
    usable = [heard for heard in directions if heard.expected + heard.dead_packets >= PACKETS_MIN]
    if talk_ms < RATABLE_MS or not usable:
        return None
    rated = sorted(((_rate_direction(heard, codec), heard) for heard in usable), key=_worst_first)
    quality, worse = rated[0]
    # The record must show dead air even if it was in the better direction.
    quality = replace(quality, lowest=next((each.lowest for each, _ in rated if each.lowest), None))
    deaf = [heard for heard in usable if heard.missing_ppm >= ONE_WAY_PPM]
    if len(deaf) > 1:
        quality = replace(quality, observer=Observer.BOTH)
    notes = [_describe_dead_air(heard, is_one_way=deaf == [heard]) for heard in usable if heard.dead_ms]
    notes += [
        f"{LATE_AUDIO}: {heard.late:,} packets reached {_SIDES.get(heard.observer, 'one side')} too late to be played"
        for heard in usable
        if heard.late and PPM * heard.late >= LATE_PPM_MIN * heard.expected
    ]
    scores = {heard.observer: each.average.mos_milli for each, heard in rated}
    if not notes and scores.keys() == _SIDES.keys() and max(scores.values()) - min(scores.values()) >= UNEQUAL_MILLI:
        shown = " and ".join(f"{scores[side] / 1000:.2f} for {name}" for side, name in _SIDES.items())
        notes.append(f"{UNEQUAL}: the MOS is {shown}")
    if not worse.rtt_us and not deaf:
        notes.append(NO_ROUND_TRIP)
    basis = f"{find_values(codec, worse.bit_rate).describe()}, for the worse direction"
    return RatedAudio((quality, *(each for each, _ in rated[1:])), notes, basis)


def _worst_first(rated: tuple[SourceQuality, Heard]) -> tuple[int, int]:
    return rated[0].average.mos_milli, -rated[1].missing_ppm


def find_audio_fault(quality: Quality | None) -> AudioFault | None:
    """Return the fault that a record's quality shows."""
    if quality is None or quality.worst is None or quality.worst.loss_ppm < PPM:
        return None
    is_one_way = quality.mean.loss_ppm >= ONE_WAY_PPM and quality.observer is not Observer.BOTH
    return AudioFault.ONE_WAY if is_one_way else AudioFault.DEAD_AIR


def _describe_dead_air(heard: Heard, *, is_one_way: bool) -> str:
    side = _SIDES.get(heard.observer, "one side")
    if is_one_way:
        doubt = "" if heard.reports or heard.expected else ", or that direction was not captured"
        return f"{AudioFault.ONE_WAY}: no audio reached {side}{doubt}"
    return f"{AudioFault.DEAD_AIR}: no audio reached {side} for {divide_half_up(heard.dead_ms, 1000):,} s"


def _rate_direction(heard: Heard, codec: str) -> SourceQuality:
    values = find_values(codec, heard.bit_rate)
    loss_ppm = heard.missing_ppm
    row = (find_codecs(codec) or [CODECS[0]])[0]._replace(packet_us=heard.packet_us or PACKET_US_DEFAULT)
    network = Network(heard.rtt_us, min(heard.jitter_us, emodel.ONE_WAY_US_MAX), loss_ppm)
    one_way_us = min(total_us(delay_budget(row, network)), emodel.ONE_WAY_US_MAX)
    r_milli = rate_r_milli(values, heard, one_way_us)
    rtt_us = heard.rtt_us or None
    quality = SourceQuality(
        heard.observer,
        samples=heard.reports or 1,
        average=SourceQualityReading(mos_of_r(r_milli, values.band), rtt_us, heard.jitter_us, loss_ppm),
        lowest=SourceQualityReading(emodel.MOS_MILLI_MIN, None, None, PPM, heard.dead_at_ms) if heard.dead_ms else None,
        method=QualityMethod.MEASURED,
        band=values.band,
        r_milli=r_milli,
        one_way_us=one_way_us,
    )
    if heard.reports:
        return quality
    expected = heard.expected + heard.dead_packets
    lost = heard.lost + heard.dead_packets
    events = min(max(heard.loss_events + heard.outages, 1), lost, expected - lost + 1)
    return replace(
        quality, packets_expected=expected, packets_lost=lost, packets_discarded=heard.discarded, loss_events=events
    )


def rate_r_milli(values: CodecValues, heard: Heard, one_way_us: int) -> int:
    """Return R by the E-model of the codec's band.

    Loss counts as random, because with a burst ratio, further isolated losses could raise R. Late packets count as
    lost. No codec can conceal dead air, so it has the weight of unconcealed loss.
    """
    expected = heard.expected + heard.dead_packets
    weighted = heard.lost + heard.discarded + heard.dead_packets * values.bpl_milli // UNCONCEALED_BPL_MILLI
    inputs = values.ie_milli, values.bpl_milli, weighted, expected
    if values.band in _SCALES:
        r_milli = emodel_wide.r_milli_unclamped(_SCALES[values.band], *inputs, one_way_us=one_way_us)
    else:
        r_milli = emodel.r_milli_unclamped(*inputs, emodel.RANDOM_MILLI, one_way_us=one_way_us)
    # The wider models stay above MOS 1 even if nothing arrives, which the chain's limits do not allow.
    best_milli = emodel.MOS_MILLI_MAX
    floor_milli = emodel.MOS_MILLI_MIN
    limit_milli = min(
        floor_milli + (best_milli - floor_milli) * (PPM - heard.missing_ppm) // PPM,
        MOS_MILLI_MAX[values.band] - mos_lost_to_delay_milli(one_way_us),
    )
    if mos_of_r(max(r_milli, 0), values.band) > limit_milli:
        r_milli = emodel.r_milli_of(1000 * limit_milli) * R_PERCENT[values.band] // 100
    return max(r_milli, 0)
