"""Lays out the help of a command: usage, arguments, its own options, connection options, and examples last."""

import re
from collections.abc import Iterator
from typing import Any, Final

from ledgerd.cli.common.options import typer_parameters
from ledgerd.cli.common.value_names import argument_names, option_value_name

OWN_OPTIONS: Final = "Options"
CONNECTION_OPTIONS: Final = "Connection options (by default taken from the carrier's directory)"
_CONNECTION_FLAGS: Final = frozenset({"--home", "--url", "--node", "--token", "--token-file", "--ca-file"})
_CONNECTION_VARIABLES: Final = (
    "LEDGERD_CHAIN",
    "LEDGER_SETTLE_SUBMIT_KEY",
    "LEDGER_SETTLE_MEMBER_SECRET",
    "LEDGER_SETTLE_KEY",
    "LEDGER_SETTLE_FOLDER",
)
_EXAMPLE: Final = "Example: "
_RANGES: Final = ((r"([\d.]+)<=x<=([\d.]+)", r"\1 to \2"), (r"\bx>=", "at least "), (r"\bx<=", "at most "))


class HelpLayout:
    """Replaces typer's help in a command or group. A paragraph of the docstring that begins ``Example:`` goes last.

    Attributes:
        examples: whole command lines.
    """

    help: str | None
    examples: list[str]

    def __init__(self: Any, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        paragraphs = (self.help or "").split("\n\n")
        self.examples = [" ".join(each.split()[1:]) for each in paragraphs if each.startswith(_EXAMPLE)]
        self.help = "\n\n".join(each for each in paragraphs if not each.startswith(_EXAMPLE))
        for argument in _of_kind(self.params, "argument"):
            argument.metavar = argument.metavar or argument.name.upper()

    def collect_usage_pieces(self: Any, ctx: Any) -> list[str]:  # noqa: ARG002 - as typer calls it
        """Return the words of the usage line that follow the command's name."""
        required = [_option_label(self, each) for each in _of_kind(self.params, "option") if each.required]
        subcommand = ["COMMAND [ARGS]..."] if hasattr(self, "commands") else []
        return ["[OPTIONS]", *argument_names(_of_kind(self.params, "argument")), *required, *subcommand]

    def format_options(self: Any, ctx: Any, formatter: Any) -> None:
        """Write the commands, arguments and options to the help text."""
        if hasattr(self, "commands"):
            self.format_commands(ctx, formatter)
        for title, rows in self.help_sections(ctx).items():
            with formatter.section(title):
                formatter.write_dl(rows)

    def help_sections(self: Any, ctx: Any) -> dict[str, list[tuple[str, str]]]:
        """Return the arguments and options with their descriptions, by the title of their section."""
        sections: dict[str, list[tuple[str, str]]] = {"Arguments": [], OWN_OPTIONS: []}
        for parameter, row in self.help_rows(ctx):
            sections.setdefault(_section_of(self, parameter), []).append(row)
        titles = sorted(sections, key=lambda title: title == CONNECTION_OPTIONS)
        return {title: sections[title] for title in titles if sections[title]}

    def help_rows(self: Any, ctx: Any) -> Iterator[tuple[Any, tuple[str, str]]]:
        """Yield each parameter that is not hidden, with its label and description."""
        for parameter in self.get_params(ctx):
            if (record := parameter.get_help_record(ctx)) is None:
                continue
            text = record[1]
            for pattern, words in _RANGES:
                text = re.sub(pattern, words, text)
            if parameter.param_type_name == "argument":
                text = re.sub(r"\s*\[required\]$|; required(?=\]$)", "", text)
                yield parameter, (parameter.metavar.removesuffix("...").strip("[]"), text)
            else:
                yield parameter, (_option_label(self, parameter), text)

    def format_epilog(self: Any, ctx: Any, formatter: Any) -> None:
        """Write the end of the help text. Examples are not wrapped, so that they can be copied."""
        super().format_epilog(ctx, formatter)  # type: ignore[misc]
        if self.examples:
            with formatter.section("Example" if len(self.examples) == 1 else "Examples"):
                formatter.write("".join(f"  {line}\n" for line in self.examples))


def _of_kind(parameters: list[Any], kind: str) -> list[Any]:
    return [each for each in parameters if each.param_type_name == kind]


def _option_label(command: Any, option: Any) -> str:
    label = ", ".join(sorted(option.opts, key=lambda flag: flag.startswith("--")))
    if option.is_flag:
        return " / ".join([label, *option.secondary_opts])
    if option.metavar:
        return f"{label} {option.metavar}"
    declared = next(each for each in typer_parameters(command.callback.__wrapped__) if each.name == option.name)
    return f"{label} {option_value_name(option.opts[0], declared.annotation, option.help or '')}"


def _section_of(command: Any, parameter: Any) -> str:
    if parameter.param_type_name == "argument":
        return "Arguments"
    flags = {flag for each in command.params for flag in each.opts}
    # Where --home is the only such option, or is absent, a section of its own would not help.
    has_defaults = "--home" in flags and len(flags & _CONNECTION_FLAGS) > 1
    if has_defaults and (parameter.opts[0] in _CONNECTION_FLAGS or parameter.envvar in _CONNECTION_VARIABLES):
        return CONNECTION_OPTIONS
    panel = getattr(parameter, "rich_help_panel", None)
    return panel if isinstance(panel, str) else OWN_OPTIONS
