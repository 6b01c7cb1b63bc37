"""``ledgerctl check``: shows the records that the agent would build from a file of CDRs.

Source: docs/connect/agent.md, "Try a file".
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from ledger.cdr import Leg, Service
from ledger.errors import ConfigError, EncodingError, config_errors
from ledger.genesis import GENESIS_BYTES_MAX, VERSION_NEWEST, genesis_from_json
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.cdr.captures.capture_file import is_capture
from ledgerd.cdr.files.document_reader import Read, gunzip_reader, read_beginning
from ledgerd.cdr.files.platform_guess import guess_platforms
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, read_mapping
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.table_header import find_column_names
from ledgerd.cli.agent.cdr_trial import (
    ConvertedCall,
    FileNote,
    TrialResult,
    TrialSettings,
    convert_file,
)
from ledgerd.cli.agent.cdr_trial_report import TrialReport, result_to_json
from ledgerd.cli.common.former_keys import translate_keys
from ledgerd.cli.common.output import print_line, read_file
from ledgerd.cli.common.reading_progress import reading_progress
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.setup.config.options import AgentConfig, load_agent_config
from ledgerd.setup.founding import DEFAULT_PARAMETERS

ROWS_SHOWN: Final = 10


class UnknownPlatform(ConfigError):
    """No adapter or preset recognises a file."""


def check(
    file: Annotated[str, typer.Argument(metavar="FILE", help="CDR file or packet capture; - for standard input.")],
    source: Annotated[
        str, typer.Option(help="Platform, preset, mapping name or mapping file. [default: detected]")
    ] = "",
    config: Annotated[
        Path | None, typer.Option(help="Agent configuration file (TOML) with mappings and platform settings.")
    ] = None,
    rows: Annotated[int, typer.Option(min=0, help="Number of calls to show; all are checked.")] = ROWS_SHOWN,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object per CDR.")] = False,
) -> None:
    """Preview the records for a CDR file. Nothing is sent or stored.

    Example: ledgerctl check Master.csv --source asterisk

    The exit status is 0 if there are calls and all of them can be recorded. Unless the output is a terminal or --json
    is given, numbers and names are masked: digits become 0 and letters become x.
    """
    options = load_agent_config({}, os.environ, config, translate_keys)
    trial = trial_settings(options)
    trial = replace(trial, is_masked=trial.is_masked and not as_json)

    def choose(begin: bytes) -> tuple[str, Adapter]:
        name, adapter = choose_adapter(source, options, begin)
        return name if source else f"{name}, detected automatically (override with --source NAME)", adapter

    raise typer.Exit(convert_and_print(file, choose, trial, rows, as_json=as_json))


def convert_and_print(
    file: str,
    choose: Callable[[bytes], tuple[str, Adapter]],
    trial: TrialSettings,
    rows: int,
    *,
    as_json: bool,
) -> int:
    """Convert a file of CDRs, and print the results; return 0 if there are calls and all can be recorded, else 1.

    choose: returns the platform's name and adapter for the first bytes of the file. rows: number of calls to show.
    Raises ConfigError, or EncodingError for a file without calls.
    """
    report = TrialReport(rows, is_masked=trial.is_masked)
    with ExitStack() as stack:
        begin, read = read_beginning(gunzip_reader(_open_input(file, stack)))
        name, adapter = choose(begin)
        for result in (_convert_capture if is_capture(begin) else convert_file)(adapter, read, trial):
            report.add_result(result)
            if as_json:
                print_line(result_to_json(result, is_masked=trial.is_masked))
    if report.is_empty:
        raise EncodingError("no calls found", where=file)
    if not as_json:
        report.print_report(name)
    return 0 if report.is_successful else 1


def _convert_capture(adapter: Adapter, read: Read, trial: TrialSettings) -> Iterator[TrialResult]:
    """Convert a capture. Calls that are too old for a chain are shown too, because evidence is often old."""
    oldest_ms = trial.now_ms - trial.parameters.record_window_ms
    too_old = 0
    for result in convert_file(adapter, read, trial.accept_old_calls()):
        too_old += isinstance(result, ConvertedCall) and result.record.end_ms < oldest_ms
        yield result
    if too_old:
        yield FileNote(f"calls that are too old to be recorded on a chain: {too_old:,}")


def _open_input(file: str, stack: ExitStack) -> Read:
    """Open a file or standard input; return its method ``read``. Raises ConfigError."""
    if file == "-":
        return sys.stdin.buffer.read
    with config_errors("cannot be read", file):
        return stack.enter_context(reading_progress(stack.enter_context(Path(file).open("rb")), Path(file).name))


def choose_adapter(source: str, options: AgentConfig, begin: bytes) -> tuple[str, Adapter]:
    """Return name and adapter of the platform that wrote a file. Raises ConfigError.

    source: the platform's name; if empty, the platform is detected from ``begin``, the first bytes of the file.
    """
    by_name = dict(Adapters(options.sources).by_name)
    if source in by_name:
        return source, by_name[source]
    if source and Path(source).expanduser().is_file():
        return source, MappedAdapter(read_mapping("tried", source, None))
    presets = {name: MappedAdapter(read_mapping(name, None, name)) for name in preset_names() if name not in by_name}
    if source in presets:
        return source, presets[source]
    known = ", ".join(sorted({*by_name, *presets}))
    if source:
        raise ConfigError("unknown platform", where="--source", expected=f"{known}, or a mapping file", actual=source)
    found = guess_platforms(begin, {**by_name, **presets})
    if not found:
        columns = ", ".join(find_column_names(begin))
        hint = f"Its columns are {columns}. " if columns else ""
        hint += (
            "Specify the platform with --source. For a table of calls, try ledgerctl connect. "
            "Other formats need a mapping: see docs/connect/mapping.md"
        )
        raise UnknownPlatform("cannot detect the platform", where="FILE", expected=f"CDRs from {known}", hint=hint)
    return found[0], {**by_name, **presets}[found[0]]


def trial_settings(options: AgentConfig) -> TrialSettings:
    """Return the settings for a trial conversion: those of the agent, and the rules of its chain.

    Without a genesis file, the rules of a new chain apply. Numbers and names are masked unless printed to a terminal.
    """
    parameters = DEFAULT_PARAMETERS
    version = VERSION_NEWEST
    pin = default_rule_set_pin(parameters.carbon_basis, version)
    if options.genesis is not None:
        genesis = genesis_from_json(
            read_file(str(options.genesis), bytes_max=GENESIS_BYTES_MAX), where=str(options.genesis)
        )
        parameters = genesis.parameters
        pin = genesis.rules
        version = genesis.version
    profile = CarrierProfile(
        bytes(32),
        leg=Leg[options.leg.upper()],
        service=Service[options.service.upper()],
        region=options.region,
        sensitive=parse_sensitive(options.sensitive, options.region),
    )
    rules = RuleSet(pin, carbon_basis=parameters.carbon_basis, version=version)
    return TrialSettings(profile, rules, parameters, time.time_ns() // 1_000_000, not sys.stdout.isatty())
