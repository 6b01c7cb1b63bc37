"""Reads sample calls for ``ledgerctl connect`` from a file, folder, database or Kafka topic, or from a port.

Nothing is stored or changed.

Source: docs/connect/connect.md.
"""

import asyncio
import io
import os
from collections import defaultdict
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

from ledger.errors import ConfigError, EncodingError
from ledgerd.agent.discovery.source import CallSource
from ledgerd.agent.sources.followed_table import USUAL_HISTORY_MS, find_start_day
from ledgerd.agent.sources.hep_options import parse_hep_settings
from ledgerd.agent.sources.hep_receiver import sample_calls
from ledgerd.agent.sources.kafka_messages import MessageReader
from ledgerd.agent.sources.radius_server import parse_radius_settings, sample_requests
from ledgerd.base.kafka.clients import read_newest_messages
from ledgerd.base.kafka.topic_address import parse_topic_address
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.listeners import listen_errors
from ledgerd.cdr.captures.capture_file import is_capture
from ledgerd.cdr.databases.address import parse_database_address
from ledgerd.cdr.files.database_cdrs import preview_database
from ledgerd.cdr.files.document_reader import (
    GZIP_MAGIC,
    check_supports_growing_files,
    gunzip_reader,
    read_beginning,
)
from ledgerd.cdr.files.platform_guess import ARCHIVE_MAGICS, LOCAL_TIME_PLATFORMS
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.kamailio.system_log import is_system_log
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.cdr_trial import (
    ConvertedCall,
    RefusedCdr,
    TrialResult,
    TrialSettings,
    convert_call,
    convert_documents,
    convert_file,
)
from ledgerd.cli.agent.check import UnknownPlatform, choose_adapter
from ledgerd.cli.agent.file_patterns import choose_patterns
from ledgerd.cli.common.reading_progress import reading_progress
from ledgerd.setup.config.options import AgentConfig

CALLS_MAX: Final = 10
SAMPLE_DOCUMENTS_MAX: Final = 200
"""Maximum number of CDRs to read from a source: enough to see which data its calls lack."""
LAST_DOCUMENTS_MAX: Final = 5_000
"""More than the part of a file that is read can have."""
FILES_MAX: Final = 30
TAIL_BYTES: Final = 256 * 1024
"""Number of bytes that are read from the end of a long file, in addition to the line with the column names."""


class CallSample(NamedTuple):
    """Some calls of a source of CDRs, and the settings for reading it."""

    source: CallSource
    """The source, with settings that were detected from its calls, such as the platform."""
    results: list[TrialResult]
    profile: tuple[Path, str] | None = None
    """For an export: the path and the contents of its profile."""
    is_zone_assumed: bool = False
    """For an export: neither it nor the user states its time zone."""


def read_sample(
    call_source: CallSource,
    options: AgentConfig,
    timezone: str,
    trial: TrialSettings,
    wait_s: int,
    *,
    history_ms: int = USUAL_HISTORY_MS,
) -> CallSample:
    """Read some calls of a source, and detect the settings for reading it. Raises ConfigError or EncodingError.

    timezone: the time zone of CDRs that name none. wait_s: how long to wait for calls if the source is a port.
    history_ms: how far back a database is read.
    """
    name, table = next(iter(call_source.watch.items()), ("", {}))
    configured = Adapters({**options.sources, **call_source.sources})
    adapters = configured.by_name
    if "database" in table:
        return _sample_database(call_source, name, adapters, timezone, trial, history_ms)
    if "hep" in table:
        sample = _listen(
            table["hep"],
            sample_calls(
                parse_hep_settings(name, table), configured.built_in["hep"], wait_s=wait_s, calls_max=CALLS_MAX
            ),
        )
        trial = replace(trial, now_ms=now_ms())
        return CallSample(call_source, [convert_call(line, call, trial) for line, call in enumerate(sample.calls, 1)])
    if "radius" in table:
        adapter = configured.built_in["radius"]
        requests = _listen(
            table["radius"],
            sample_requests(parse_radius_settings(name, table), adapter, wait_s=wait_s, calls_max=CALLS_MAX),
        )
        trial = replace(trial, now_ms=now_ms())
        return CallSample(call_source, list(convert_documents(adapter, _number_documents(requests), trial)))
    if "topic" in table:
        return _sample_topic(call_source, name, options, timezone, trial)
    if "directory" in table:
        return _sample_folder(call_source, name, options, timezone, trial)
    if "follow" in table:
        return _sample_file(call_source, name, options, timezone, trial)
    return CallSample(call_source, [])


def _listen[T](address: str, sampling: Coroutine[object, object, T]) -> T:
    """Return what arrives at a port. Raises ConfigError if it cannot be opened."""
    with listen_errors(address, "Stop the program that listens there, which may be your agent, or choose another port"):
        return asyncio.run(sampling)


def _sample_database(
    call_source: CallSource,
    name: str,
    adapters: Mapping[str, Adapter],
    timezone: str,
    trial: TrialSettings,
    history_ms: int,
) -> CallSample:
    address = parse_database_address(call_source.watch[name]["database"], where=name)
    source = call_source.watch[name].get("source", "")
    # A mapping has a time zone of its own.
    address = address if address.timezone or source else replace(address, timezone=timezone)
    if call_source.password:
        # The database libraries read these variables. The agent gets a password file, with its configuration.
        os.environ["PGPASSWORD" if address.kind == "postgresql" else "MYSQL_PWD"] = call_source.password
    calls = preview_database(address, adapters, source, rows=SAMPLE_DOCUMENTS_MAX)
    results = [
        result
        for adapter, some, left_out in calls.documents
        for result in convert_documents(adapter, [*_number_documents(some), *left_out], trial)
    ]
    watch = {name: {**call_source.watch[name], "database": str(address)}}
    found = replace(call_source, watch=watch, found=f"the table {calls.table}, {calls.platform or source}")
    start_day = "" if address.begin == "end" else find_start_day(address.begin, trial.now_ms // 1000, history_ms)
    return _without_history(CallSample(found, results), start_day)


def _without_history(sample: CallSample, start_day: str) -> CallSample:
    """Return a table's sample without the calls that its first run skips. If it has no others, they are still shown."""

    def is_skipped(result: TrialResult) -> bool:
        if not isinstance(result, ConvertedCall):
            return False
        return datetime.fromtimestamp(result.record.setup_ms // 1000, UTC).date().isoformat() < start_day

    wanted = [result for result in sample.results if not is_skipped(result)]
    if len(wanted) == len(sample.results):
        return sample
    note = (
        f"calls before {start_day} are skipped ({len(sample.results) - len(wanted):,} of the last "
        f"{len(sample.results):,} rows). To change that, set begin in the URL"
    )
    return CallSample(replace(sample.source, notes=(*sample.source.notes, note)), wanted or sample.results)


def _sample_topic(
    call_source: CallSource, name: str, options: AgentConfig, timezone: str, trial: TrialSettings
) -> CallSample:
    """Return the newest calls of a Kafka topic."""
    table = call_source.watch[name]
    address = parse_topic_address(table["topic"], where=name)
    messages = asyncio.run(read_newest_messages(address, options.kafka_config, SAMPLE_DOCUMENTS_MAX))
    if not messages:
        return CallSample(call_source, [])
    platform, adapter, sources = _detect_platform(messages[0], table.get("source", ""), call_source, options, timezone)
    reader = MessageReader(adapter)
    documents = [one for value in messages for one in reader.read(value, str(address))]
    watch = {platform: {**table, "source": platform}}
    results = list(convert_documents(adapter, _number_documents(documents), trial))
    return CallSample(replace(call_source, watch=watch, sources=sources), results)


def _number_documents(documents: Sequence[FoundDocument]) -> list[FoundDocument]:
    """Return CDRs numbered from 1, for sources without line numbers."""
    return [one._replace(line=line) for line, one in enumerate(documents, 1)]


def _sample_file(
    call_source: CallSource, name: str, options: AgentConfig, timezone: str, trial: TrialSettings
) -> CallSample:
    """Return the newest calls of a file, with the settings for reading it.

    If the platform adds calls to the same file, the agent will follow it; otherwise it will read new files in its
    folder.
    """
    file = Path(call_source.watch[name]["follow"])
    if not file.exists():
        return CallSample(call_source, [])
    begin = _read_first_bytes(file)
    platform, adapter, sources = _detect_platform(
        begin, call_source.watch[name].get("source", ""), call_source, options, timezone
    )
    results = _convert_newest_calls(file, begin, adapter, trial)
    table: dict[str, Any] = {"source": platform, "directory": str(file.parent), "pattern": f"*{file.suffix}"}
    if not is_capture(begin):
        with suppress(EncodingError):
            check_supports_growing_files(adapter)
            table = {"source": platform, "follow": str(file)}
    return CallSample(
        replace(call_source, watch={platform if name == "calls" else name: table}, sources=sources), results
    )


def _sample_folder(
    call_source: CallSource, name: str, options: AgentConfig, timezone: str, trial: TrialSettings
) -> CallSample:
    """Return calls of a folder's newest files, with the settings for reading the folder.

    The settings have one section ``[watch.NAME]`` for each platform that wrote files there.
    """
    table = call_source.watch[name]
    folder = Path(table["directory"])
    source = table.get("source", "")
    files = [path for path in folder.glob(table.get("pattern", "*")) if path.is_file() and path.name[:1] != "."]
    files.sort(key=lambda path: path.stat().st_mtime, reverse=True)
    names = defaultdict[str, list[str]](list)
    results: list[TrialResult] = []
    sources = dict(call_source.sources)
    for file in files[:FILES_MAX]:
        try:
            begin = _read_first_bytes(file)
            platform, adapter, more = _detect_platform(begin, source, call_source, options, timezone)
        except ConfigError:
            continue
        names[platform].append(file.name)
        sources |= more
        if len(results) < SAMPLE_DOCUMENTS_MAX:
            try:
                results += _convert_newest_calls(file, begin, adapter, trial)
            except EncodingError as error:
                results.append(RefusedCdr(0, EncodingError(error.sentence(), where=file.name), ""))
    if files and not names:
        raise UnknownPlatform("unrecognised file format", where=str(folder), hint="See docs/connect/mapping.md")
    watch: dict[str, dict[str, Any]] = {}
    for platform, own in names.items():
        others = {name for each in names.values() for name in each} - set(own)
        patterns = [table["pattern"]] if "pattern" in table else choose_patterns(platform, own, others)
        for number, pattern in enumerate(patterns, 1):
            section = platform if number == 1 else f"{platform}-{number}"
            watch[section] = {"source": platform, "directory": str(folder), "pattern": pattern}
    notes = (*call_source.notes, *_notes_on_other_files(files, names, watch))
    return CallSample(replace(call_source, watch=watch or call_source.watch, sources=sources, notes=notes), results)


def _notes_on_other_files(
    files: Sequence[Path], previewed: Mapping[str, Sequence[str]], watch: Mapping[str, Mapping[str, Any]]
) -> Iterator[str]:
    """Yield a sentence on each file that was not recognised, or that no pattern matches. files: the newest first."""
    recognised = {name for names in previewed.values() for name in names}
    for place, file in enumerate(files):
        is_watched = any(fnmatchcase(file.name, table["pattern"]) for table in watch.values())
        if place < FILES_MAX and file.name not in recognised:
            fate = "and will be moved to failed/ unless it changes" if is_watched else "so it is skipped"
            yield f"{file.name}: its format was not recognised, {fate}"
        elif not is_watched:
            yield f"{file.name}: its name is unlike those of the {FILES_MAX} newest files, so it is skipped"


def read_last_calls(table: Mapping[str, Any], options: AgentConfig, trial: TrialSettings) -> list[ConvertedCall]:
    """Return the calls at the end of a followed file, or in a directory's newest files; none if it is unreadable."""
    adapter = Adapters(options.sources).by_name.get(table.get("source", ""))
    if adapter is None or not {"follow", "directory"} & table.keys():
        return []
    results = list[TrialResult]()
    with suppress(OSError, EncodingError):
        if "follow" in table:
            files = [Path(table["follow"])]
        else:
            found = Path(table["directory"]).glob(table.get("pattern", "*"))
            files = sorted(filter(Path.is_file, found), key=lambda path: path.stat().st_mtime)[-FILES_MAX:]
        for file in files:
            results += _convert_newest_calls(file, _read_first_bytes(file), adapter, trial, most=LAST_DOCUMENTS_MAX)
    return [result for result in results if isinstance(result, ConvertedCall)]


def _read_first_bytes(file: Path) -> bytes:
    with file.open("rb") as stream:
        return read_beginning(gunzip_reader(stream.read))[0]


def _detect_platform(
    begin: bytes, source: str, call_source: CallSource, options: AgentConfig, timezone: str
) -> tuple[str, Adapter, dict[str, Mapping[str, Any]]]:
    """Return the platform that wrote a file, its adapter, and the sections ``[sources.NAME]`` that the adapter needs.

    begin: the first bytes of the file.
    """
    if not source and begin.startswith(ARCHIVE_MAGICS):
        raise UnknownPlatform("the file is a workbook or an archive", where="PLACE")
    sources = {**options.sources, **call_source.sources}
    platform, adapter = choose_adapter(source, replace(options, sources=sources), begin)
    own = dict(call_source.sources)
    if platform in LOCAL_TIME_PLATFORMS and "timezone" not in sources.get(platform, {}):
        own[platform] = {**sources.get(platform, {}), "timezone": timezone}
        adapter = Adapters({**sources, **own}).by_name[platform]
    elif platform in preset_names() and isinstance(adapter, MappedAdapter):
        mapping = sources.get("mapped", {}).get(platform, {})
        if "file" not in mapping:
            own["mapped"] = {platform: {"preset": platform, "timezone": timezone, **mapping}}
            adapter = Adapters(own).by_name[platform]
    return platform, adapter, own


def _convert_newest_calls(
    file: Path, begin: bytes, adapter: Adapter, trial: TrialSettings, *, most: int = SAMPLE_DOCUMENTS_MAX
) -> list[TrialResult]:
    """Convert the newest CDRs of a file as an agent would, and return the results."""
    with file.open("rb") as stream:
        has_rows = adapter.table is not None or begin[:1] == b"{" or is_system_log(begin)
        if not has_rows or file.stat().st_size <= 2 * TAIL_BYTES or begin.startswith(GZIP_MAGIC):
            with reading_progress(stream, file.name) as read:
                return list(islice(convert_file(adapter, gunzip_reader(read), trial), most))
        has_names = adapter.table is not None and adapter.table.has_names
        names = stream.readline() if has_names else b""
        stream.seek(-TAIL_BYTES, os.SEEK_END)
        stream.readline()
        newest = io.BytesIO(names + stream.read())
        return list(islice(convert_file(adapter, newest.read, trial), most))
