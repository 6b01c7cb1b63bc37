"""Use the installed libraries: import every module, show the help of every command, and write every kind of report."""

import pkgutil
import tempfile
from importlib import import_module
from pathlib import Path

import typer
from typer.testing import CliRunner

import ledgerd
from ledgerd.base.runtime.logs import get_log, set_up_logs

PROGRAMS = ("ledgerd", "ledgerctl", "agent.agent", "settle.settle", "verify.verify")
CALLS = "start,caller,callee,duration\n2026-12-01 10:00:00,+442071838750,+442071838751,{}\n"


def run(app: typer.Typer, *words: str) -> None:
    result = CliRunner().invoke(app, words, catch_exceptions=False)
    if result.exit_code:
        raise SystemExit(f"{' '.join(words)}: status {result.exit_code}\n{result.output}")


def show_help(app: typer.Typer, command: object, *words: str) -> None:
    run(app, *words, "--help")
    for name, child in getattr(command, "commands", {}).items():
        show_help(app, child, *words, name)


for module in pkgutil.walk_packages(ledgerd.__path__, "ledgerd."):
    if not module.name.endswith("__main__"):
        import_module(module.name)
for log_format in ("text", "json"):
    set_up_logs("info", log_format)
    get_log("release").info("logged", format=log_format)
for program in PROGRAMS:
    app = import_module(f"ledgerd.cli.{program}").app
    show_help(app, typer.main.get_command(app))
with tempfile.TemporaryDirectory() as directory:
    inputs = {"ours": CALLS.format(60), "theirs": CALLS.format(120), "prices": "prefix,rate\n44,0.10\n"}
    for name, text in inputs.items():
        Path(directory, f"{name}.csv").write_text(text)
    options = [f"--{name}={directory}/{name}.csv" for name in (*inputs, "differences")]
    options += [f"--{kind}={directory}/report.{kind}" for kind in ("json", "html", "xlsx")]
    run(import_module("ledgerd.cli.ledgerctl").app, "compare", *options)
