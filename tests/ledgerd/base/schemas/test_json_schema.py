"""The schema generated for a type describes the JSON that is really sent or accepted."""

from enum import IntEnum
from operator import attrgetter
from typing import Annotated

import msgspec
import pytest

from ledger.codec import Bytes16, Wire
from ledgerd.base.http.json_schema import SchemaBuilder, Usage
from ledgerd.base.schemas.chain import Health
from ledgerd.base.schemas.types import JsonObject, Readable


class Colour(IntEnum):
    RED = 1


class Signed(Wire, frozen=True):
    """A protocol value."""

    id: Bytes16
    colour: Colour | None


class LaterSigned(Signed, frozen=True):
    added: int


class Body(msgspec.Struct):
    """A body.

    Attributes:
        size, other: in bytes;
            None if unknown.
    """

    signed: Annotated[JsonObject, Readable(Signed)]
    sender: str = msgspec.field(name="from")
    """The ``From`` header."""
    size: int | None = 5
    note: str | msgspec.UnsetType = msgspec.UNSET


def components_of(kind, **usage):
    builder = SchemaBuilder(attrgetter("__name__"))
    builder.schema(kind, Usage(**usage))
    return builder.components


def test_a_field_with_a_default_is_optional_only_in_a_request():
    assert components_of(Body)["Body"]["required"] == ["signed", "from", "size"]
    assert components_of(Body, is_request=True)["Body"]["required"] == ["signed", "from"]


def test_descriptions_come_from_docstrings():
    body = components_of(Body)["Body"]
    assert body["description"] == "A body."
    assert body["properties"]["from"] == {"type": "string", "description": "The `From` header."}
    assert body["properties"]["size"] == {"type": ["integer", "null"], "description": "In bytes; null if unknown."}


def test_a_protocol_value_is_described_in_readable_form_with_all_its_versions():
    signed = components_of(Body)["Signed"]
    assert signed["required"] == ["id", "colour"]
    assert signed["properties"] == {
        "id": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
        "colour": {"type": ["string", "null"], "enum": ["red", None]},
        "added": {"type": "integer"},
    }


def test_two_classes_cannot_share_a_schema_name():
    with pytest.raises(TypeError, match="same schema name"):
        components_of(Body | msgspec.defstruct("Body", ["other"]))


def test_a_response_of_a_newer_release_can_be_decoded():
    health = msgspec.json.decode(b'{"status": "new", "head_height": 2, "final_height": 1, "new": 0}', type=Health)
    assert health == Health("new", 2, 1)
