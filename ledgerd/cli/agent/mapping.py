"""``ledgerctl map``: checks a mapping, the file that describes a platform's CDRs, and tries it on a sample.

Source: docs/connect/mapping.md, "Try it".
"""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, read_mapping
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cli.agent.check import ROWS_SHOWN, convert_and_print, trial_settings
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.output import print_line
from ledgerd.setup.config.options import AgentConfig

map_app = command_group("Test a mapping for a custom platform.")


@map_app.command()
def check(
    mapping: Annotated[str, typer.Argument(metavar="MAPPING", help="A TOML file, or the name of a preset.")],
    sample: Annotated[str, typer.Argument(metavar="[SAMPLE]", help="CDR file; - for standard input.")] = "",
    timezone: Annotated[str, typer.Option(help="Override the mapping's time zone.")] = "",
    rows: Annotated[int, typer.Option(min=0, help="Number of calls to show; all rows are checked.")] = ROWS_SHOWN,
    as_json: Annotated[bool, typer.Option("--json", help="Print all fields, as one JSON object per row.")] = False,
) -> None:
    """Check a mapping and preview the records for sample CDRs, with private values masked.

    Example: ledgerctl map check our-pbx.toml sample.csv

    The exit status is 1 if the mapping is invalid or a row is refused.
    """
    is_preset = mapping in preset_names() and not Path(mapping).exists()
    if not is_preset and not Path(mapping).expanduser().exists():
        presets = ", ".join(preset_names())
        raise ConfigError("no such file or preset", where=mapping, expected=f"a TOML file, or one of {presets}")
    read = read_mapping("tried", None if is_preset else mapping, mapping if is_preset else None, timezone or None)
    if not sample:
        print_line("the mapping is valid; pass a CDR file to test it")
        return
    trial = replace(trial_settings(AgentConfig()).accept_old_calls(), is_masked=True)
    raise typer.Exit(convert_and_print(sample, lambda _: (mapping, MappedAdapter(read)), trial, rows, as_json=as_json))
