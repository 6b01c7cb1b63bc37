"""Names the values of options and arguments in help texts: ``FILE``, ``DAYS`` or ``text|json``."""

import re
from pathlib import Path
from typing import Annotated, Any, Final, Literal, get_args, get_origin

_OPTIONS_BY_VALUE: Final = {
    "AMOUNT": "amount",
    "COUNTRY": "country region",
    "CURRENCY": "currency their-currency",
    "DAY": "create-data-on",
    "DIR": "agent-spool backup data folder home keys settle-folder spool vault",
    "DURATION": "keep records-retention retention scrub-interval",
    "FILE": (
        "checkpoint-key genesis ingest-tokens kafka-config key links member-secret next-key out "
        "phone-secret radius-clients revoked-certificates stir-cps-list stir-key stir-roots submit-key "
        "tls-certificate tls-key tokens"
    ),
    "HOST:PORT": (
        "agent-listen api calls-api calls-listen hep listen metrics phone-address public-api radius stir-cps-listen"
    ),
    "LIST": (
        "allowed-hosts certificate-keys hep-senders members peers publish-fields refuse-calls senders "
        "trusted-proxies witnesses"
    ),
    "MS": "jitter jitter-buffer ptime rtt",
    "NAME": "by codec destination feature field member method name observer source",
    "NUMBER": "bpl burst-ratio ie subject",
    "ORDER": "dates",
    "PLACE": "archive number-status records-archive",
    "PERCENT": "loss",
    "PERIOD": "billed period",
    "SECONDS": "clock-tolerance duration every incomplete-call-timeout-s talk-tolerance timeout wait",
    "TEXT": "comment reason reference",
    "TIME": "start until",
    "URL": "agent endpoint from node publish-to stir-certificate url",
    "URLS": "nodes",
    "ZONE": "invoice-timezone theirs-timezone timezone",
}
_VALUES: Final = {f"--{name}": value for value, names in _OPTIONS_BY_VALUE.items() for name in names.split()}
"""What an option takes, in every command that does not declare a ``metavar`` for it."""
_CHOICES: Final = re.compile(r"[\w-]+(?: \| [\w-]+)+")


def option_value_name(flag: str, annotation: Any, description: str) -> str:
    """Name the value of an option after its type, the choices that begin its description, or its flag."""
    kind = _value_type(annotation)
    if get_origin(kind) is Literal:
        return "|".join(filter(None, get_args(kind)))
    if choices := _CHOICES.match(description):
        return choices[0].replace(" ", "")
    if kind is Path:
        return "DIR" if _VALUES.get(flag) == "DIR" else "FILE"
    last_word = flag.rpartition("-")[2].upper()
    if kind in {int, float}:
        return _VALUES.get(flag) or (last_word if last_word in {"DAYS", "HOURS", "MINUTES", "MS", "PORT"} else "N")
    return _VALUES.get(flag, last_word)


def argument_names(arguments: list[Any]) -> list[str]:
    """Return the arguments as a usage line has them: ``PARTNER``, ``[PERIOD]``, ``PREFIX...``."""
    names: list[str] = []
    # In "[DIRECTORY] FILE", the parser requires the first argument and not the second.
    is_shifted = any(each.required and each.metavar.startswith("[") for each in arguments)
    for each in arguments:
        name = each.metavar.removesuffix("...")
        is_bare = each.required or is_shifted or name.startswith("[")
        names.append((name if is_bare else f"[{name}]") + "..." * (each.nargs != 1))
    return names


def _value_type(annotation: Any) -> Any:
    """Return ``Path`` for ``Annotated[list[Path] | None, ...]``."""
    while get_origin(annotation) not in {None, Literal}:
        arguments = get_args(annotation)
        is_annotated = get_origin(annotation) is Annotated
        annotation = arguments[0] if is_annotated else next(each for each in arguments if each is not type(None))
    return annotation
