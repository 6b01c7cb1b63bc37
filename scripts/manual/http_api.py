"""The reference of the HTTP API, from its OpenAPI document."""

import json
from collections.abc import Iterator
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

from manual.markup import anchor_of, table, to_markdown

Json = dict[str, Any]

CONSTRAINTS = {
    "minimum": "at least {:,}",
    "maximum": "at most {:,}",
    "minLength": "length at least {:,}",
    "maxLength": "length at most {:,}",
    "minItems": "at least {:,} items",
    "maxItems": "at most {:,} items",
    "format": "{}",
    "pattern": "matching `{}`",
}


def http_api_page(title: str, document: bytes, page: Path) -> str:
    """Return a page with every route, followed by the schemas that they refer to."""
    return "\n\n".join([f"# {title}", *_Reference(json.loads(document), page).blocks()]) + "\n"


class _Reference:
    def __init__(self, document: Json, page: Path) -> None:
        self._document, self._page = document, page

    def blocks(self) -> Iterator[str]:
        yield self._text(self._document["info"]) + " [The HTTP API](../develop/api.md) explains how to use it."
        yield "## Routes"
        for path, methods in sorted(self._document["paths"].items()):
            for method in sorted(methods.keys() - {"parameters"}):
                yield f"### `{method.upper()} {path}`"
                yield from self._operation(methods[method], methods.get("parameters", []))
        yield "## Schemas"
        for name, schema in sorted(self._document["components"]["schemas"].items()):
            yield f"### {name}"
            yield self._text(schema)
            yield "" if "properties" in schema else f"Type: {self._type(schema)}."
            yield self._fields(schema)

    def _operation(self, operation: Json, shared_parameters: list[Json]) -> Iterator[str]:
        yield f"{self._text(operation, 'summary').removesuffix('.')}. {self._text(operation)}"
        if security := operation.get("security"):
            roles = " and ".join(f"`{role}`" for choice in security for role in choice.get("token", ()))
            token = f"a token with the role {roles}" if roles else "a token"
            yield f"Some uses require {token}." if {} in security else f"Requires {token}."
        rows = [
            (_name(each["name"], each.get("required", False)), each["in"], self._type(each["schema"]), self._text(each))
            for each in map(self._resolve, [*shared_parameters, *operation.get("parameters", ())])
        ]
        yield table(("parameter", "in", "type", "meaning"), rows)
        bodies = {"request": operation["requestBody"]} if "requestBody" in operation else {}
        bodies |= sorted(operation["responses"].items())
        bodies = {status: self._resolve(body) for status, body in bodies.items()}
        rows = [(status, self._content(body), self._text(body)) for status, body in bodies.items()]
        yield table(("", "body", "meaning"), rows)
        for content in bodies.get("request", {}).get("content", {}).values():
            if "example" in content:
                yield f"Example request:\n\n```json\n{json.dumps(content['example'], indent=2)}\n```"
                break
        for status, body in bodies.items():
            for content in body.get("content", {}).values():
                if fields := self._fields(content.get("schema", {})):
                    yield f"Fields of the {status if status == 'request' else f'response {status}'}:\n\n{fields}"
                    break

    def _content(self, body: Json) -> str:
        contents = body.get("content", {}).items()
        return "<br>".join(f"{self._type(each.get('schema', {}))} as `{kind}`" for kind, each in contents)

    def _fields(self, schema: Json) -> str:
        return table(("field", "type", "meaning"), self._field_rows(schema, ""))

    def _field_rows(self, schema: Json, prefix: str) -> Iterator[tuple[str, str, str]]:
        """Yield the fields of a schema and of the unnamed schemas within it."""
        for name, field in schema.get("properties", {}).items():
            yield _name(prefix + name, name in schema.get("required", ())), self._type(field), self._text(field)
            yield from self._field_rows(field, f"{prefix}{name}.")
        for key, step in (("items", "[]."), ("additionalProperties", ".*.")):
            if isinstance(schema.get(key), dict):
                yield from self._field_rows(schema[key], (prefix.removesuffix(".") + step).removeprefix("."))
        for choice in _choices(schema):
            yield from self._field_rows(choice, prefix)

    def _type(self, schema: Json) -> str:
        if "$ref" in schema:
            name = schema["$ref"].removeprefix("#/components/schemas/")
            return self._type(self._resolve(schema)) if "/" in name else f"[{name}](#{anchor_of(name)})"
        kinds = schema.get("type", [])
        if "enum" in schema or "const" in schema:
            choices = [f"`{json.dumps(value)}`" for value in schema.get("enum", [schema.get("const")])]
        elif kinds:
            choices = [self._container(kind, schema) for kind in ([kinds] if isinstance(kinds, str) else kinds)]
        else:
            choices = [self._type(choice) for choice in _choices(schema)] or ["any"]
        notes = [text.format(schema[key]) for key, text in CONSTRAINTS.items() if key in schema]
        notes += [f"default `{json.dumps(schema['default'])}`"] if "default" in schema else []
        notes += [f"e.g. `{json.dumps(example)}`" for example in schema.get("examples", ()) if len(str(example)) < 20]
        return " or ".join(choices) + (f" ({', '.join(notes)})" if notes else "")

    def _container(self, kind: str, schema: Json) -> str:
        inner = {"array": schema.get("items"), "object": schema.get("additionalProperties")}.get(kind)
        return f"{'array' if kind == 'array' else 'map'} of {self._type(inner)}" if isinstance(inner, dict) else kind

    def _resolve(self, part: Json) -> Json:
        if "$ref" not in part:
            return part
        return reduce(getitem, part["$ref"].split("/")[1:], self._document)

    def _text(self, part: Json, key: str = "description") -> str:
        return to_markdown(part.get(key, ""), self._page)


def _choices(schema: Json) -> list[Json]:
    return [*schema.get("oneOf", ()), *schema.get("anyOf", ())]


def _name(name: str, is_required: bool) -> str:
    return f"`{name}`<br>required" if is_required else f"`{name}`"
