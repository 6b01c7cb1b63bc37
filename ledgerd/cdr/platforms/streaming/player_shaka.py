"""Reads the statistics of Shaka Player: ``player.getStats()`` and ``player.getVariantTracks()``.

The histories show when each track was selected, and when the player played, buffered or paused; from these follows how
long each track was shown. Buffering before the first picture is not a stall. Without histories, the totals are used.

No I/O.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ledger.streaming_session import AudioCodec, Shown, Stalls
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX
from ledgerd.cdr.platforms.fields import Fields
from ledgerd.cdr.platforms.streaming.player_session import (
    Playback,
    count_switches,
    duration_ms,
    read_audio,
    read_count,
    read_kbps,
    read_video_version,
    sum_stalls,
)

HISTORY_MAX: Final = 2_000
"""The most changes of track or state that are read."""


class _PlayerStatePeriod(NamedTuple):
    """A period in which the player was playing, buffering or paused."""

    name: str
    begin_ms: int
    end_ms: int


def read_shaka(stats: Fields, tracks: Sequence[Fields]) -> Playback:
    """Return the playback data in Shaka Player's statistics. tracks: the versions of the video."""
    states = _player_states(stats)
    playing = [state for state in states if state.name == "playing"]
    chosen = _selected_tracks(stats)
    known = {track.text("id"): track for track in tracks}
    shown = _shown_versions(chosen, playing, known) or _shown_without_history(stats, tracks)
    startup_ms = duration_ms(stats, "timeToFirstFrame", "loadLatency")
    sound = next(
        (read_audio(known[track]) for track, _, _ in reversed(chosen) if track in known), (AudioCodec.UNKNOWN, 0)
    )
    return Playback(
        video=shown,
        switches=count_switches(shown) if chosen else None,
        audio_codec=sound[0],
        audio_kbps=sound[1],
        stalls=_stalls(stats, states),
        startup_ms=startup_ms,
        played_ms=duration_ms(stats, "playTime"),
        paused_ms=duration_ms(stats, "pauseTime") or 0,
        frames=read_count(stats, "decodedFrames"),
        frames_dropped=read_count(stats, "droppedFrames"),
        # The first state begins when the manifest was loaded.
        begun_ms=playing[0].begin_ms - (startup_ms or 0)
        if playing
        else min((s.begin_ms for s in states), default=None),
        octets=stats.optional_number("bytesDownloaded", COUNTER_MAX),
    )


def _player_states(stats: Fields) -> list[_PlayerStatePeriod]:
    found = []
    for entry in stats.members("stateHistory")[:HISTORY_MAX]:
        begin_ms = entry.optional_number("timestamp", TIME_MS_MAX, places=3)
        if begin_ms is not None:
            found.append(
                _PlayerStatePeriod(entry.text("state"), begin_ms, begin_ms + (duration_ms(entry, "duration") or 0))
            )
    return found


def _selected_tracks(stats: Fields) -> list[tuple[str, int, int]]:
    """Return id, time of selection and kbit/s of each selected track."""
    found = []
    for entry in stats.members("switchHistory")[:HISTORY_MAX]:
        at_ms = entry.optional_number("timestamp", TIME_MS_MAX, places=3)
        if at_ms is not None and entry.text("type") != "text":
            found.append((entry.text("id"), at_ms, read_kbps(entry, "bandwidth")))
    return sorted(found, key=lambda each: each[1])


def _shown_versions(
    chosen: Sequence[tuple[str, int, int]], playing: Sequence[_PlayerStatePeriod], known: Mapping[str, Fields]
) -> list[Shown]:
    """Return each selected track with the time for which it played."""
    shown = []
    for index, (track, from_ms, kbps) in enumerate(chosen):
        until_ms = chosen[index + 1][1] if index + 1 < len(chosen) else TIME_MS_MAX
        # The first track is selected before anything plays, so it counts from the first state on.
        begin_ms = from_ms if index else 0
        played_ms = sum(max(0, min(until_ms, state.end_ms) - max(begin_ms, state.begin_ms)) for state in playing)
        version = read_video_version(known.get(track) or Fields({"bandwidth": kbps * 1000}), played_ms)
        shown.append(version)
    return [each for each in shown if each.played_ms]


def _shown_without_history(stats: Fields, tracks: Sequence[Fields]) -> list[Shown]:
    """Return the last track as the only one shown, for statistics without a history."""
    played_ms = duration_ms(stats, "playTime")
    if not played_ms:
        return []
    active = next((track for track in tracks if track.value("active") is True), None)
    return [read_video_version(active or stats, played_ms)]


def _stalls(stats: Fields, states: Sequence[_PlayerStatePeriod]) -> Stalls | None:
    first_ms = next((state.begin_ms for state in states if state.name == "playing"), None)
    if first_ms is not None:
        return sum_stalls([s.end_ms - s.begin_ms for s in states if s.name == "buffering" and s.begin_ms >= first_ms])
    buffering_ms = duration_ms(stats, "bufferingTime")
    many = read_count(stats, "stallsDetected")
    if buffering_ms is None or many is None:
        return None
    total_ms = max(0, buffering_ms - (duration_ms(stats, "loadLatency") or 0)) if many else 0
    return Stalls(many, total_ms, None if many > 1 else total_ms)
