"""Field types that the schemas share.

Their patterns and enumerations are documented but not enforced, so that a program can decode the responses of a newer
release.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Any

from msgspec import Meta


@dataclass(frozen=True, slots=True)
class Readable:
    """Marks a JSON value as the readable form of ``kind``: hex for bytes, names for enumerations and fields."""

    kind: Any


def choices(*values: str) -> Meta:
    """Return an annotation that documents the values of a string."""
    return Meta(extra_json_schema={"enum": list(values)})


def names_of(*kinds: type[IntEnum]) -> Meta:
    """Return an annotation that documents a string as the lower-case name of a member of these enumerations."""
    return choices(*dict.fromkeys(member.name.lower() for kind in kinds for member in kind))


def matching(pattern: str, example: str = "") -> Meta:
    """Return an annotation that documents the pattern of a string."""
    return Meta(extra_json_schema={"pattern": pattern}, examples=[example] if example else None)


JsonObject = dict[str, Any]
Count = Annotated[int, Meta(ge=0)]
TimeMs = Annotated[int, Meta(ge=0, examples=[1_795_231_128_494])]
Hex = Annotated[str, matching("^([0-9a-f]{2})*$")]
Id = Annotated[str, matching("^[0-9a-f]{64}$", "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08")]
ShortId = Annotated[str, matching("^[0-9a-f]{32}$", "9f86d081884c7d659a2feaa0c55ad015")]
KeyId = Annotated[str, matching("^[0-9a-f]{40}$")]
PublicKey = Annotated[str, matching("^[0-9a-f]{66}$")]
Signature = Annotated[str, matching("^[0-9a-f]{128}$")]
MemberName = Annotated[str, matching("^[a-z0-9-]{1,32}$", "alpha")]
Amount = Annotated[str, matching(r"^-?[0-9]+\.[0-9]{2,4}$", "1234.50")]
Moment = Annotated[
    str,
    Meta(
        title="Moment",
        description="A date (midnight UTC), a date and time, or milliseconds since 1970.",
        extra_json_schema={
            "anyOf": [
                {"type": "string", "format": "date"},
                {"type": "string", "format": "date-time"},
                {"type": "string", "pattern": "^[0-9]{13}$"},
            ]
        },
    ),
]
