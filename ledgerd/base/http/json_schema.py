"""Converts Python types to JSON Schema.

``msgspec.json.schema`` cannot be used: it describes protocol values as they are signed (arrays, base64, numbers for
enumerations) rather than in their readable form, and treats a response field with a default as optional.
"""

import dataclasses
from collections.abc import Callable, Iterator
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec

from ledger.codec import Wire
from ledgerd.base.http.docstrings import describe_class, describe_fields
from ledgerd.base.schemas.types import JsonObject, Readable

_SCALARS: Final = {
    str: "string",
    Decimal: "string",
    datetime: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    NoneType: "null",
}


class Usage(NamedTuple):
    """Where a type is used.

    Attributes:
        is_request: in a request, where fields with defaults may be omitted.
        is_readable: within a value that ``Readable`` marks.
    """

    is_request: bool = False
    is_readable: bool = False


class SchemaBuilder:
    """Builds schemas, and collects the named ones to which they refer in ``components``."""

    def __init__(self, name_of: Callable[[type], str]) -> None:
        self.components: dict[str, JsonObject] = {}
        self._name_of = name_of
        self._classes: dict[str, type] = {}
        self._described: set[tuple[str, bool]] = set()

    def schema(self, kind: Any, usage: Usage) -> JsonObject:
        """Return the schema of a type. Raises TypeError if it has no JSON form, or its name is already taken."""
        origin = get_origin(kind)
        arguments = get_args(kind)
        if origin is Annotated:
            return self._annotated(arguments[0], arguments[1:], usage)
        if origin in {Union, UnionType}:
            return _one_of([self.schema(option, usage) for option in arguments if option is not msgspec.UnsetType])
        if origin is Literal:
            return {"type": _SCALARS[type(arguments[0])], "enum": list(arguments)}
        if origin in {list, tuple}:
            return {"type": "array", "items": self.schema(arguments[0], usage)}
        if origin is dict:
            values = self.schema(arguments[1], usage)
            return {"type": "object", **({"additionalProperties": values} if values else {})}
        return {} if kind is Any else self._class(kind, usage)

    def _class(self, kind: type, usage: Usage) -> JsonObject:
        if kind in _SCALARS:
            return {"type": _SCALARS[kind]}
        if kind is date:
            return {"type": "string", "format": "date"}
        if kind is bytes:
            encoding = {"pattern": "^([0-9a-f]{2})*$"} if usage.is_readable else {"contentEncoding": "base64"}
            return {"type": "string", **encoding}
        if issubclass(kind, Enum):
            values = [member.name.lower() if isinstance(member, int) else member.value for member in kind]
            return {"type": "string", "enum": values}
        if not (issubclass(kind, msgspec.Struct) or dataclasses.is_dataclass(kind)):
            raise TypeError(f"{kind} has no JSON schema")
        versions = _versions_of(kind)
        name = self._name_of(versions[0])
        if self._classes.setdefault(name, versions[0]) is not versions[0]:
            raise TypeError(f"{kind} and {self._classes[name]} have the same schema name, {name}")
        # A type that is used both ways is described as in a request, where fewer fields are required.
        if not self._described & {(name, True), (name, usage.is_request)}:
            self._described.add((name, usage.is_request))
            self.components[name] = _merge_versions([self._object(version, usage) for version in versions])
        return _reference(name)

    def _annotated(self, kind: Any, annotations: tuple[object, ...], usage: Usage) -> JsonObject:
        for annotation in annotations:
            if isinstance(annotation, Readable):
                kind = annotation.kind
                usage = usage._replace(is_readable=True)
        schema = self.schema(kind, usage)
        for meta in annotations:
            if isinstance(meta, msgspec.Meta):
                schema |= _keywords(meta, schema, is_bytes=kind is bytes)
                if meta.title:
                    self.components[meta.title] = schema
                    schema = _reference(meta.title)
        return schema

    def _object(self, kind: type, usage: Usage) -> JsonObject:
        config = getattr(kind, "__struct_config__", None)
        omits_defaults = usage.is_request or (config is not None and config.omit_defaults)
        properties: JsonObject = {}
        if config is not None and config.tag_field:
            properties[config.tag_field] = {"type": "string", "enum": [config.tag]}
        required = list(properties)
        descriptions = describe_fields(kind)
        hints = get_type_hints(kind, include_extras=True)
        for field in _fields_of(kind, hints):
            schema = properties[field.encode_name] = self.schema(hints[field.name], usage)
            if field.name in descriptions:
                schema["description"] = descriptions[field.name]
            if usage.is_request and field.default and isinstance(field.default, int | str):
                schema["default"] = field.default
            if field.required or not (omits_defaults or field.default is msgspec.UNSET):
                required.append(field.encode_name)
        return {
            "type": "object",
            "description": describe_class(kind),
            "properties": properties,
            "required": required,
            "additionalProperties": False,
        }


def _fields_of(kind: Any, hints: dict[str, Any]) -> Iterator[msgspec.structs.FieldInfo]:
    if issubclass(kind, msgspec.Struct):
        yield from msgspec.structs.fields(kind)
    else:
        yield from (msgspec.structs.FieldInfo(f.name, f.name, hints[f.name]) for f in dataclasses.fields(kind))


def _versions_of(kind: type) -> list[type]:
    """Return all versions of a protocol type, the first one first. Later ones are subclasses in the same module."""
    if not issubclass(kind, Wire):
        return [kind]
    versions: list[Any] = [[base for base in kind.__mro__ if base.__module__ == kind.__module__][-1]]
    for version in versions:
        versions.extend(later for later in version.__subclasses__() if later.__module__ == kind.__module__)
    return versions


def _merge_versions(versions: list[JsonObject]) -> JsonObject:
    """Return one schema for all versions of a type. Fields that later versions added are optional."""
    merged, *later = versions
    for version in later:
        for name, field in version["properties"].items():
            first = merged["properties"].setdefault(name, field)
            if "enum" in first:
                first["enum"] = list(dict.fromkeys([*first["enum"], *field["enum"]]))
    return merged


def _one_of(options: list[JsonObject]) -> JsonObject:
    values = [option for option in options if option != {"type": "null"}]
    if len(options) == 1:
        return options[0]
    if len(values) == 1 and "type" in values[0]:
        nullable = {**values[0], "type": [values[0]["type"], "null"]}
        return nullable | ({"enum": [*nullable["enum"], None]} if "enum" in nullable else {})
    return {"oneOf": options}


def _keywords(meta: msgspec.Meta, schema: JsonObject, *, is_bytes: bool) -> JsonObject:
    """Return the keywords that an annotation adds to a schema."""
    keywords: JsonObject = {
        "minimum": meta.ge,
        "maximum": meta.le,
        "pattern": meta.pattern and meta.pattern.replace(r"\Z", "$"),
        "description": meta.description,
        "examples": meta.examples,
    }
    if not is_bytes:
        unit = "Items" if schema.get("type") == "array" else "Length"
        keywords |= {f"min{unit}": meta.min_length, f"max{unit}": meta.max_length}
    elif "pattern" in schema and meta.min_length and meta.min_length == meta.max_length:
        keywords["pattern"] = f"^[0-9a-f]{{{2 * meta.min_length}}}$"
    return {name: value for name, value in keywords.items() if value is not None} | (meta.extra_json_schema or {})


def _reference(name: str) -> JsonObject:
    return {"$ref": f"#/components/schemas/{name}"}
