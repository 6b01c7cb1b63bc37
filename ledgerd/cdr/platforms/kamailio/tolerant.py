"""Reads Kamailio CDRs that deviate from the format of ``acc_json``, and leaves out unreadable values.

Values may be JSON (``cdr_pre_encoded_prefix``), numbers or null from a script, ``<null>`` for unset variables, or
``NON-UTF8``. An unreadable value counts as not set, with a note if the record would have contained it.
"""

import difflib
import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import FieldError
from ledgerd.cdr.platforms.base import can_encode_utf8, check_document_size, decode_json
from ledgerd.cdr.platforms.fields import UNSET, check_raw_size

NOT_TEXT: Final = "NON-UTF8"
"""What acc_json writes in place of text that is not UTF-8."""
MISSPELLING: Final = "may be a misspelling of it"
_LIKE_MOS: Final = re.compile(r"(?:^|[^a-z]|avg|average|mean)mos(?:$|[^a-z]|av|mean|score|value|cq|lq)", re.IGNORECASE)
"""The end of each note about a mistyped field name."""
SIMILARITY_MIN: Final = 0.7
"""How similar two names must be, by ``difflib``, to suspect a typing error: ``form`` and ``from`` have 0.75, ``to`` and
``tot`` 0.8."""
_FIELD_NAME: Final = re.compile(r"[A-Za-z_-]{1,20}", re.ASCII)


def _fields_by_module_parameter() -> Mapping[str, str]:
    """Map each parameter of Kamailio's rtpengine module to the field to which docs/kamailio/kamailio.cfg writes it."""
    names: dict[str, str] = {}
    for given, which in (("min", "min"), ("max", "max"), ("average", "avg")):
        for side in ("", "_A", "_B", "_a", "_b"):
            names |= {
                f"mos_{given}{figure}{side}": f"{usual}_{which}{side.lower()}"
                for figure, usual in (
                    ("", "mos"),
                    ("_packetloss", "loss"),
                    ("_jitter", "jitter"),
                    ("_roundtrip", "rtt"),
                )
            }
            names[f"mos_{given}_at{side}"] = f"mos_{which}_at{side.lower()}"
            names[f"mos_average_samples{side}"] = f"mos_samples{side.lower()}"
    return {name: usual for name, usual in names.items() if name != usual}


BY_PARAMETER: Final = _fields_by_module_parameter()
"""The field in kamailio.cfg for each parameter of the rtpengine module. Many proxies name their fields after the
parameters, such as ``mos_average``."""

_decode_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


class ReadableValues(NamedTuple):
    """The fields that could be read from a CDR with invalid ones."""

    values: dict[str, str]
    """Texts by name, of the fields that the ledger reads."""
    raw: bytes
    """The document as JSON, sorted."""
    notes: list[str]
    """One sentence for each field that was left out although the ledger reads it."""


def decode_each_value(document: bytes) -> dict[str, Any]:
    """Decode each value of a JSON object separately; invalid ones are kept as raw text.

    Invalid UTF-8 is replaced by U+FFFD. Raises EncodingError, or FieldError if the JSON is not an object.
    """
    check_document_size(document)
    mended = document.decode("utf-8", "replace").encode()
    try:
        members = _decode_members(mended)
    except msgspec.MsgspecError, RecursionError:
        # Decoding the whole document raises an error that says what is wrong.
        members = checked_object(decode_json(mended))
    return {name: _decoded(value) for name, value in members.items()}


def checked_object(document: object) -> dict[str, Any]:
    """Return ``document`` if it is a JSON object. Raises FieldError."""
    if not isinstance(document, dict):
        raise FieldError("invalid CDR", where="cdr", expected="a JSON object", actual=type(document).__name__)
    return document


def read_tolerantly(
    document: Mapping[str, Any], *, core: frozenset[str], read: frozenset[str], optional: Collection[str] = ()
) -> ReadableValues:
    """Return the readable values of a decoded document.

    core: the required fields. read: all fields that are used in records. optional: further fields, which are returned
    if they are texts. Raises FieldError if a required field is not a text, or if the required fields alone are too long
    for the private field ``raw``.
    """
    values: dict[str, str] = {}
    notes: list[str] = []
    members = {_replace_surrogates(name): value for name, value in document.items()}
    for name, value in list(members.items()):
        text = _text_of(value)
        if name not in read:
            if text and name in optional:
                values[name] = text
            continue
        if text is None:
            if name in core:
                raise FieldError("wrong type", where=name, expected="a string", actual=type(value).__name__)
            # A caller or callee that cannot be read could not be found for erasure, so the raw record must not contain
            # it.
            del members[name]
        if text is None or (text == NOT_TEXT and name not in core):
            notes.append(f"{name} left out: expected a string")
        else:
            values[name] = text
    kept, raw = _shorten(members, core, notes)
    return ReadableValues({name: text for name, text in values.items() if name in kept}, raw, notes)


def describe_mistyped_fields(missing: Iterable[str], others: Collection[str]) -> list[str]:
    """Return a note for each missing field whose name may be mistyped in the document: ``form`` for ``from``."""
    names = [name for name in others if _FIELD_NAME.fullmatch(name)]
    found = ((name, difflib.get_close_matches(name, names, 1, SIMILARITY_MIN)) for name in missing)
    return [f"field {name} is missing: {alike[0]} {MISSPELLING}" for name, alike in found if alike]


def is_like_mos(name: str) -> bool:
    """Return whether a field's name suggests a MOS, as ``mos``, ``avgMOS`` and ``rtp.mos_cq`` do."""
    return _LIKE_MOS.search(name) is not None


def describe_unread_mos(values: Mapping[str, str], unknown: Mapping[str, object]) -> list[str]:
    """Return a note if a CDR has no MOS, but one of its ``unknown`` fields seems to be one."""
    alike = sorted(
        name
        for name, value in unknown.items()
        if value and _FIELD_NAME.fullmatch(name.replace(".", "_")) and is_like_mos(name)
    )
    if not alike or add_kamailio_cfg_names(values).get("mos_avg"):
        return []
    return [f"field mos_avg is missing: {alike[0]} {MISSPELLING}"]


def add_kamailio_cfg_names(values: Mapping[str, str]) -> dict[str, str]:
    """Return a CDR's fields, with rtpengine's figures also under the names that they have in kamailio.cfg.

    Many proxies name these fields after the parameters of Kamailio's rtpengine module instead.
    """
    return {usual: values[name] for name, usual in BY_PARAMETER.items() if name in values} | dict(values)


def original_name(values: Mapping[str, str], name: str) -> str:
    """Return the name that a proxy uses for this field of kamailio.cfg, for error messages."""
    return next((given for given, usual in BY_PARAMETER.items() if usual == name and given in values), name)


def _text_of(value: object) -> str | None:
    """Return a JSON value as text, empty if it is not set; None for a boolean, a list or an object."""
    if isinstance(value, str):
        return "" if value in UNSET else _replace_surrogates(value)
    if value is None:
        return ""
    return repr(value) if isinstance(value, int | float) and not isinstance(value, bool) else None


def _replace_surrogates(text: str) -> str:
    """Return ``text`` without lone surrogates, which are valid in JSON but not in UTF-8."""
    return text if can_encode_utf8(text) else text.encode("utf-8", "replace").decode()


def _decoded(value: Any) -> Any:
    if not isinstance(value, msgspec.Raw):
        return value
    try:
        found = msgspec.json.decode(value)
        _encode_sorted(found)
    except msgspec.MsgspecError, UnicodeError, RecursionError, OverflowError, ValueError:
        # Such as 1e999, or endlessly nested lists.
        return value
    return found


def _shorten(document: dict[str, Any], core: frozenset[str], notes: list[str]) -> tuple[Collection[str], bytes]:
    """Return the names of the fields that can be kept, and the document as JSON with only these fields.

    If the document is too long for the private field ``raw``, its longest fields are left out.
    """
    members = {name: _encoded(value) for name, value in document.items()}
    raw = _encode_sorted(members)
    if len(raw) <= PRIVATE_TEXT_MAX:
        return members.keys(), raw
    sizes = {name: len(name) + len(bytes(value)) for name, value in members.items() if name not in core}
    length = len(raw)
    left_out = set()
    for name in sorted(sizes, key=lambda name: (-sizes[name], name)):
        if length <= PRIVATE_TEXT_MAX:
            break
        left_out.add(name)
        length -= sizes[name]
    raw = _encode_sorted({name: value for name, value in members.items() if name not in left_out})
    check_raw_size(len(raw))
    notes.append(f"{len(left_out)} of the longest fields left out: the CDR exceeds {PRIVATE_TEXT_MAX} bytes")
    return members.keys() - left_out, raw


def _encoded(value: Any) -> msgspec.Raw:
    try:
        return msgspec.Raw(_encode_sorted(value))
    except UnicodeError, OverflowError, TypeError:
        return msgspec.Raw(json.dumps(value, ensure_ascii=False, sort_keys=True).encode("utf-8", "replace"))
