"""Words what was assumed about a source's calls, and which of its own charges were not compared.

Source: docs/connect/import.md, "Sources".
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ledgerd.carrier.billing.findings import list_names
from ledgerd.carrier.mediation.sources.source_counts import FileRows
from ledgerd.cdr.files.file_summary import NoteSubject
from ledgerd.file_checks.exports.stated_columns import PRESET_COLUMNS, UNCOMPARED_PRESETS

_TEXTS: Final[dict[NoteSubject, str]] = {
    "talk_time": "The durations in {files} were taken for talk time. Nothing shows whether they include ringing.",
    "uncompared": "The switch's own charges in {files} were not compared for calls that had no trunk or rate then. To "
    "compare them, import each file again.",
    "waiting_charges": "The switch's own charges in {files} were not compared for calls that have no trunk or rate. "
    "They will be compared when these calls are priced.",
}
_NOT_IMPORTED: Final = "The switch's own charges are compared only in imported files. To check them, preview an export."
_NEVER: Final = "If the CDRs have the switch's own charges, these are not compared."


def describe_notes(
    noted: Mapping[tuple[str, NoteSubject], Iterable[str]], rows: Iterable[FileRows], options: Mapping[str, Any]
) -> Mapping[str, list[str]]:
    """Return the notes by source.

    Args:
        noted: the names of files, by source and subject.
        rows: those of all sources.
        options: the ``[sources]`` table of the configuration.
    """
    notes = defaultdict[str, list[str]](list)
    for (source, subject), names in sorted(noted.items()):
        notes[source].append(_TEXTS[subject].format(files=list_names(set(names))))
    for source, is_imported in {(each.source, bool(each.file)) for each in rows}:
        preset = options.get("mapped", {}).get(source, {}).get("preset", source)
        if preset in PRESET_COLUMNS and not is_imported:
            notes[source].append(_NOT_IMPORTED)
        elif preset in UNCOMPARED_PRESETS and _NEVER not in notes[source]:
            notes[source].append(_NEVER)
    return notes
