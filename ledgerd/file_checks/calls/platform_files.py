"""Reads the call files of known platforms with the agent's adapters and presets, before any column is guessed.

They know what the columns do not show: that hold time is billed, or that several rows are one call.
"""

import csv
import gzip
import zlib
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple
from zipfile import is_zipfile

import msgspec

from ledger.cdr import Leg
from ledger.errors import EncodingError, InputError
from ledgerd.base.runtime.clock import EPOCH
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.table_file import TableFile, open_table
from ledgerd.cdr.channels.counting import count_channels_in_table
from ledgerd.cdr.files.document_reader import GZIP_MAGIC, gunzip_reader, read_documents, read_up_to
from ledgerd.cdr.files.file_summary import CallDoubt
from ledgerd.cdr.files.platform_guess import guess_platforms
from ledgerd.cdr.joining import OPEN_GROUPS, merge_groups
from ledgerd.cdr.platforms.base import Adapter, decode_or_none
from ledgerd.cdr.platforms.mapping.adapter import EXPORT, MappedAdapter, read_mapping
from ledgerd.cdr.platforms.mapping.mapped_call import make_mapped_call
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import ADAPTER_FACTORIES
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.verdict.choices import CallFileChoices

BEGIN_BYTES: Final = 256 * 1024
SAMPLE_LINES: Final = 20
FIELDS_MAX: Final = 150
"""Of a platform's own fields, this many are kept for filters and charges."""
UNREADABLE_SHARE_MAX: Final = 0.1
"""A table with more unreadable rows has been edited, e.g. in a spreadsheet, and is read by its columns."""
COLUMNS: Final = {
    "start": "call setup", "answer": "call answer", "end": "call release", "talk": "talk seconds",
    "called": "number called", "caller": "number calling", "call_id": "call identity", "status": "call outcome",
}  # fmt: skip
_ADAPTERS: Final = ("kamailio", "opensips", "freeswitch", "cucm-cdr")
_MASTER_CSV: Final = "freeswitch-csv"
_LEG_IDS: Final = slice(10, 12)
"""The columns ``uuid`` and ``bleg_uuid`` of that file."""
_OTHER_PRESETS: Final = frozenset({"asterisk", _MASTER_CSV, "kamailio-cdrs", "cucm", EXPORT})
"""The layouts of Asterisk and FreeSWITCH are in ``call_columns``, which is much faster, but cannot join the legs of a
call. CUCM has its adapter. Kamailio's table has the number as it was sent, whereas its preset takes the dialled one,
with any access code."""


class PlatformFile(NamedTuple):
    """A platform's calls as a table with ``COLUMNS``, followed by the platform's own fields."""

    path: Path
    choices: CallFileChoices
    remark: str
    doubt: CallDoubt | None = None
    """The calls whose CDRs do not show their real duration. An agent would ask, but a file is read as it is."""


def open_call_table(
    files: Sequence[Path], choices: CallFileChoices, folder: Path
) -> tuple[TableFile, PlatformFile | None]:
    """Open call files as a table, converted if they are a known platform's. Raises ConfigError."""
    platform = _convert(files, choices, folder)
    if platform is None:
        table = open_table(files, CALL_COLUMNS, folder, list(choices.columns.values()), choices.encoding)
        is_archive = not table.unread_parts and any(file.is_file() and is_zipfile(file) for file in files)
        platform = _convert([part.path for part in (table, *table.others)], choices, folder) if is_archive else None
        if platform is None:
            return table, None
    table = open_table(platform.path, CALL_COLUMNS, folder, list(platform.choices.columns.values()))
    return replace(table, name=str(files[0])), platform


def _convert(files: Sequence[Path], choices: CallFileChoices, folder: Path) -> PlatformFile | None:
    """Convert the files of a known platform; None for others, or if the user chooses columns. Raises InputError."""
    if choices.duration_unit or choices.columns.keys() & COLUMNS.keys():
        return None
    platforms = {_platform_of(file) for file in files}
    # Of several files from FreeSWITCH, some may have no bridged call.
    platform, *others = platforms - {""} if _MASTER_CSV in platforms else platforms
    if others or not platform:
        return None
    adapter = _adapter(platform, choices.timezone)
    counts = Counter[str]()
    clocks = adapter.mapping.clocks.values() if isinstance(adapter, MappedAdapter) else ()
    is_zone_open = not choices.timezone and any("%" in clock.form for clock in clocks)
    spooled = folder / "calls.jsonl"
    names = dict.fromkeys(COLUMNS.values())
    doubt = None
    with spooled.open("wb") as spool:
        for call in merge_groups(count_channels_in_table(_read_calls(adapter, files, counts))):
            row = _own_fields(call) | _standard_fields(call, "" if is_zone_open else "Z")
            names |= dict.fromkeys(row if len(names) < FIELDS_MAX else ())
            spool.write(msgspec.json.encode(row) + b"\n")
            counts["calls"] += 1
            doubt = _with_uncertain_call(doubt, call) if call.question else doubt
    if not counts["calls"] or (adapter.table and counts["unreadable"] > UNREADABLE_SHARE_MAX * counts["rows"]):
        return None
    path = folder / "calls.csv"
    with spooled.open("rb") as rows, path.open("w", encoding="utf-8", newline="") as table:
        writer = csv.DictWriter(table, list(names), extrasaction="ignore")
        writer.writeheader()
        writer.writerows(map(msgspec.json.decode, rows))
        # The reconciliation counts these as unreadable.
        writer.writerows(
            {COLUMNS["start"]: "n/a", COLUMNS["called"]: "+" + "9" * 10} for _ in range(counts["unreadable"])
        )
    remark = f"read as {platform}"
    if left_out := counts["rows"] - counts["calls"] - counts["unreadable"]:
        remark += f", which merges or skips {format_count(left_out, 'row')}"
    choices = choices._replace(columns={**COLUMNS, **choices.columns}, duration_unit="seconds")
    return PlatformFile(path, choices, remark, doubt)


def _with_uncertain_call(doubt: CallDoubt | None, call: SourceCall) -> CallDoubt:
    before = doubt or CallDoubt(subject="uncertain_durations", calls=0, seconds=0, from_ms=call.setup_ms, until_ms=0)
    return CallDoubt(
        subject=before.subject,
        calls=before.calls + 1,
        seconds=before.seconds + (call.end_ms - call.answer_ms) // 1000,
        from_ms=min(before.from_ms, call.setup_ms),
        until_ms=max(before.until_ms, call.setup_ms + 1),
    )


@lru_cache(maxsize=64)
def _adapter(platform: str, zone: str) -> Adapter:
    if platform in _ADAPTERS:
        return ADAPTER_FACTORIES[platform]({})
    return MappedAdapter(read_mapping(platform, None, platform, zone or None))


@cache
def _platforms() -> list[str]:
    return [*_ADAPTERS, *(name for name in preset_names() if name not in _OTHER_PRESETS)]


def _platform_of(file: Path) -> str:
    """Return the platform that wrote a file; empty if it is unknown. The table reader reports unreadable files."""
    try:
        if not file.is_file():
            return ""
        with file.open("rb") as stream:
            begin = read_up_to(gunzip_reader(stream.read), BEGIN_BYTES)
        return _guess_platform(begin) or (_MASTER_CSV if _has_both_legs(file, begin) else "")
    except OSError, EOFError, zlib.error, csv.Error, EncodingError:
        return ""


def _guess_platform(begin: bytes) -> str:
    is_json = begin.lstrip()[:1] in {b"{", b"["}
    adapters = {name: _adapter(name, "") for name in _platforms() if is_json == (_adapter(name, "").table is None)}
    sample = begin + b"\n" if is_json else _first_lines(begin)
    return next((name for name in guess_platforms(sample, adapters) if name in adapters), "")


def _has_both_legs(file: Path, begin: bytes) -> bool:
    """Return whether a file is FreeSWITCH's, and any of its rows is the leg that another one names."""
    adapter = _adapter(_MASTER_CSV, "")
    if not guess_platforms(_first_lines(begin), {_MASTER_CSV: adapter}):
        return False
    separator = max(",;\t", key=lambda each: begin.count(each.encode()))
    recent = OrderedDict[str, bool]()
    """For the ID of each leg in the last rows, whether it was named by another."""
    with file.open("rb") as stream:
        opener = gzip.open if stream.read(len(GZIP_MAGIC)) == GZIP_MAGIC else open
    with opener(file, "rt", encoding="latin-1", newline="") as text:
        for row in csv.reader(text, delimiter=separator):
            if len(cells := row[_LEG_IDS]) < 2:
                continue
            own, other = cells
            if recent.get(own) or recent.get(other) is False:
                return True
            recent |= {own: False, other: True} if other else {own: False}
            while len(recent) > OPEN_GROUPS:
                recent.popitem(last=False)
    return False


def _first_lines(begin: bytes) -> bytes:
    return b"".join(begin.splitlines(keepends=True)[:SAMPLE_LINES])


def _read_calls(adapter: Adapter, files: Sequence[Path], counts: Counter[str]) -> Iterator[SourceCall]:
    for file in files:
        try:
            with file.open("rb") as stream:
                for chunk in read_documents(adapter, gunzip_reader(stream.read)):
                    calls = [_parse_call(adapter, found.document) for found in chunk.found if found.fault is None]
                    readable = [call for call in calls if call is not None]
                    counts["rows"] += len(chunk.found) + len(chunk.left_out)
                    counts["unreadable"] += len(chunk.found) - len(readable)
                    yield from readable
        except EncodingError as error:
            raise InputError(error.what, where=str(file), expected=error.expected) from None


def _parse_call(adapter: Adapter, document: bytes) -> SourceCall | None:
    try:
        source = adapter.parse(document)
        return _with_stated_setup(adapter, source) if isinstance(source, SourceCall) else None
    except EncodingError:
        return None


def _with_stated_setup(adapter: Adapter, call: SourceCall) -> SourceCall:
    """Return an unanswered call with the start in its row. A preset that counts back from the end omits ringing."""
    if call.answer_ms or not isinstance(adapter, MappedAdapter):
        return call
    setup = adapter.mapping.clocks.get("setup")
    if setup is None or not setup.is_fallback:
        return call
    from_start = replace(adapter.mapping, clocks={"setup": setup})
    stated = make_mapped_call(from_start, msgspec.json.decode(call.raw), call.raw)
    return msgspec.structs.replace(call, setup_ms=min(stated.setup_ms, call.setup_ms))


def _own_fields(call: SourceCall) -> dict[str, Any]:
    document = decode_or_none(call.raw, dict[str, Any]) or {}
    return {name: value for name, value in document.items() if isinstance(value, str | int | float)}


def _standard_fields(call: SourceCall, zone_mark: str) -> dict[str, str]:
    def time(time_ms: int) -> str:
        return (EPOCH + timedelta(milliseconds=time_ms)).isoformat(" ", "milliseconds").replace("+00:00", zone_mark)

    talk_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    values = {
        "start": time(call.setup_ms),
        "answer": time(call.answer_ms) if call.answer_ms else "",
        "end": time(call.end_ms),
        "talk": f"{talk_ms / 1000:.4f}" if talk_ms % 1000 else str(talk_ms // 1000),
        "called": call.callee,
        "caller": call.caller,
        # The parts of a transferred call share its identifier and its start.
        "call_id": f"{call.call_id} {call.from_tag}" if " " in call.call_id else call.call_id,
        "status": "answered" if call.answer_ms else "failed",
    }
    direction = {"call direction": "inbound"} if call.leg is Leg.TERMINATING else {}
    return {COLUMNS[field]: value for field, value in values.items()} | direction
