"""Lists the interface that programs may rely on: commands, configuration keys, routes, metrics, errors, signatures.

Each entry maps a name, such as ``command ledgerctl keygen``, to the set of its parts. Only what the help or the manual
shows is listed. To record a release, run this in its working copy:

    PYTHONPATH=scripts python -m tests.interface.snapshot tests/interface/released.json
"""

import dataclasses
import inspect
import json
import re
import sys
from collections import defaultdict
from importlib import import_module
from pathlib import Path

import msgspec
import typer
from manual.metrics import collect_families, kind_of, labels_of, name_of

from ledgerd.carrier.app import gateway
from ledgerd.carrier.app.gateway import PAGE_ROUTES
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.node.api.openapi import openapi_document
from tests.interface.http_interface import http_interface

PROGRAMS = {
    "ledgerd": "ledgerd",
    "ledgerctl": "ledgerctl",
    "ledger-agent": "agent.agent",
    "ledger-settle": "settle.settle",
    "ledger-verify": "verify.verify",
}
PUBLIC_MODULES = ("ledgerd", "ledgerd.own_number", "ledgerd.remote", "ledgerd.audit.light")
REQUIRED = "required by "
"""Prefix of the entries that may shrink, but not grow: the arguments that a command or function cannot do without."""


def take_snapshot(root, *, follow_references=True):
    """Return the interface of the working copy at ``root``, which must be the one that is installed."""
    entries = defaultdict(set)
    sources = (
        commands(),
        configuration(),
        carrier_configuration(),
        routes(root, follow_references=follow_references),
        service_routes(follow_references=follow_references),
        metrics(),
        errors(root),
        documented_imports(root),
    )
    for source in (*sources, *map(signatures, PUBLIC_MODULES)):
        for name, parts in source:
            entries[name].update(parts)
    return entries


def breaks(released, current):
    """Return a line for each released name or part that ``current`` lacks, and for each new requirement."""
    lines = []
    for name, parts in released.items():
        if name.startswith(REQUIRED):
            lines += [f"{name}: {part} is new" for part in sorted(current.get(name, set()) - set(parts))]
        elif name not in current:
            lines.append(f"{name} is missing")
        else:
            lines += [f"{name}: {part} is missing" for part in sorted(set(parts) - current[name])]
    return lines


# -- commands and configuration ----------------------------------------------------------------------------------------


def all_commands():
    """Yield every command and group of every program, with the words that lead to it."""
    remaining = [
        (program, typer.main.get_command(import_module(f"ledgerd.cli.{module}").app))
        for program, module in PROGRAMS.items()
    ]
    while remaining:
        words, command = remaining.pop()
        yield words, command
        remaining += [(f"{words} {name}", child) for name, child in getattr(command, "commands", {}).items()]


def commands():
    for words, command in all_commands():
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        options = [each for each in command.params if each.param_type_name == "option"]
        parts = [f"argument {place}" for place in range(len(arguments))]
        for option in options:
            names = [*option.opts, *option.secondary_opts]
            parts += names if option.is_flag else [f"{name}=" for name in names]
            parts += [f"{name}=..." for name in names if option.multiple]
            variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or []
            parts += [f"${name}" for name in variables]
        required = [f"argument {place}" for place, each in enumerate(arguments) if each.required]
        required += [option.opts[0] for option in options if option.required]
        yield f"command {words}", parts
        yield f"{REQUIRED}{words}", required


def configuration():
    from ledgerd.setup.config import energy_options
    from ledgerd.setup.config import options as config

    for name, kind in (("node", config.NodeConfig), ("agent", config.AgentConfig)):
        yield f"configuration {name}", [field.name for field in dataclasses.fields(kind)]
    yield "configuration energy", energy_options.EnergyTable.__struct_fields__


def carrier_configuration():
    from ledgerd.carrier.app.access.auth_proxy import AuthProxySettings
    from ledgerd.carrier.installation.directory import CarrierSettings, ChainSettings
    from ledgerd.carrier.installation.mail_server import MailSettings
    from ledgerd.carrier.service.chain_settings import OWN_NODE_OPTIONS, SettlementOptions
    from ledgerd.setup.config.options import OPTIONS

    for name, kind in (
        ("carrier.toml", CarrierSettings),
        ("carrier.toml [mail]", MailSettings),
        ("carrier.toml [auth_proxy]", AuthProxySettings),
        ("carrier.toml [settlement]", SettlementOptions),
        ("chain.toml", ChainSettings),
    ):
        fields = msgspec.structs.fields(kind)
        yield f"configuration {name}", [field.encode_name for field in fields]
        yield f"{REQUIRED}{name}", [field.encode_name for field in fields if field.required]
    yield "configuration carrier.toml [node]", set(OPTIONS) - set(OWN_NODE_OPTIONS)


# -- HTTP, metrics and errors ------------------------------------------------------------------------------------------


def routes(root, *, follow_references):
    yield from http_interface(json.loads(openapi_document(SETTLEMENT_API)), follow_references=follow_references)
    yield (
        "routes of the agent",
        re.findall(r'_PATH: Final = b?"(/v1/[^"]*)"', source_text(root, "agent")),
    )


def service_routes(*, follow_references):
    """Yield the routes and schemas of ``ledgerd serve``. They get a prefix, because a node has some of their names."""
    document = json.loads(gateway.service_document())
    yield from http_interface(document, follow_references=follow_references, prefix="service ")
    others = (*gateway.CHAIN_ROUTES, *PAGE_ROUTES)
    yield "other routes of the service", [f"{route.method} {route.path}" for route in others]


def metrics():
    """Yield the metrics of all programs' collectors, with their kinds and labels."""
    for families in collect_families().values():
        for family in families:
            if family.name.startswith("ledger"):
                yield f"metric {name_of(family)}", [kind_of(family), *(f"label {name}" for name in labels_of(family))]


def errors(root):
    yield (
        "error codes",
        re.findall(r'^    code = "([a-z-]+)"', source_text(root, "", "../ledger", "../p2p"), re.MULTILINE),
    )
    logs = (root / "docs/reference/messages.md").read_text().partition("\n## Logs\n")[2]
    for part, events in re.findall(r"^\| `(\w+)` \| (.+?) \|", logs, re.MULTILINE):
        yield f"log events of {part}", re.findall(r"`([^`]+)`", events)


def source_text(root, *packages):
    return "".join(path.read_text() for package in packages for path in (root / "ledgerd" / package).rglob("*.py"))


# -- Python ------------------------------------------------------------------------------------------------------------


def documented_imports(root):
    """Yield the names that pages of the manual import from the project, as far as they exist."""
    text = "".join(path.read_text() for path in (root / "README.md", *(root / "docs").rglob("*.md")))
    for module, names in re.findall(r"^from ((?:ledgerd?|consensus|p2p)[\w.]*) import (.+)", text, re.MULTILINE):
        yield f"module {module}", [name for name in names.split(", ") if hasattr(import_module(module), name)]


def signatures(module_name):
    module = import_module(module_name)
    names = module.__all__
    yield f"module {module_name}", names
    for name in names:
        value, full_name = getattr(module, name), f"{module_name}.{name}"
        if inspect.isfunction(value):
            yield from parameters_of(full_name, value)
        elif inspect.isclass(value):
            members = [member for member in dir(value) if not member.startswith("_") and not hasattr(Exception, member)]
            yield f"class {full_name}", members
            for member in ("__init__", *members):
                if inspect.isfunction(method := getattr(value, member, None)):
                    yield from parameters_of(f"{full_name}.{member}", method)


def parameters_of(name, function):
    parameters = list(inspect.signature(function).parameters.values())
    named = [each for each in parameters if each.kind in {each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY}]
    places = [f"{place}: {each.name}" for place, each in enumerate(named) if each.kind is each.POSITIONAL_OR_KEYWORD]
    yield f"function {name}", [*(each.name for each in named), *places]
    yield f"{REQUIRED}{name}", [each.name for each in named if each.default is each.empty]


def record_release(file):
    """Write the interface of the working copy in the current directory to ``file``, one entry to a line."""
    released = take_snapshot(Path.cwd(), follow_references=False)
    lines = (f"{json.dumps(name)}: {json.dumps(sorted(parts))}" for name, parts in sorted(released.items()))
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record_release(Path(sys.argv[1]))
