"""Lists what an OpenAPI document promises: routes, parameters, statuses, and fields with their types and values."""

import json
from functools import reduce
from operator import getitem

JSON_TYPES = {str: "string", int: "integer", bool: "boolean", type(None): "null"}


def http_interface(document, *, follow_references, prefix=""):
    """Yield the entries of a snapshot for each schema and route.

    A release is recorded without following references, because named schemas have entries of their own. The current
    document is listed with them, so that a schema that was inline may get a name.
    """

    def resolve(part):
        while "$ref" in part:
            part = reduce(getitem, part["$ref"].split("/")[1:], document)
        return part

    def parts_of(schema, path="", seen=()):
        if schema.get("$ref", "").count("/") > 3:  # It refers to a field, not to a named schema.
            schema = resolve(schema)
        if reference := schema.get("$ref"):
            yield f"{path}<{reference.rpartition('/')[2]}>"
            if follow_references and reference not in seen:
                yield from parts_of(resolve(schema), path, (*seen, reference))
        if path:  # Whether a named schema may be null is recorded where it is used.
            kinds = schema.get("type") or [JSON_TYPES[type(value)] for value in schema.get("enum", ())]
            yield from (f"{path}:{kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds))
        yield from (f"{path}={json.dumps(value)}" for value in schema.get("enum", ()))
        for name, field in schema.get("properties", {}).items():
            yield path + name
            yield from parts_of(field, f"{path}{name}.", seen)
        yield from (f"{path}{name} is always present" for name in schema.get("required", ()))
        for step, key in (("[].", "items"), ("*.", "additionalProperties")):
            if isinstance(schema.get(key), dict):
                yield from parts_of(schema[key], path + step, seen)
        for option in (*schema.get("oneOf", ()), *schema.get("anyOf", ())):
            yield from parts_of(option, path, seen)

    for name, schema in document["components"]["schemas"].items():
        yield f"{prefix}schema {name}", parts_of(schema)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{prefix}route {method.upper()} {path}"
            parts, required = _operation_entries(operation, parts_of, resolve)
            yield route, parts
            yield f"required by {route}", required


def _operation_entries(operation, parts_of, resolve):
    """Return what a route accepts and returns, and what a request must have."""
    parts, required = [f"id {operation['operationId']}"], []
    for parameter in operation.get("parameters", ()):
        name = f"{parameter['in']} {parameter['name']}"
        parts += [name, *parts_of(parameter["schema"], f"{name} ")]
        required += [name] if parameter.get("required") else []
    for status, body in {"request": operation.get("requestBody"), **operation["responses"]}.items():
        parts += [status] if body else []
        for media_type, content in (body or {}).get("content", {}).items():
            parts += [f"{status} {media_type}", *parts_of(content["schema"], f"{status} ")]
            required += resolve(content["schema"]).get("required", []) if status == "request" else []
    return parts, required
