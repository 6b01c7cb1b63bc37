"""Generates an OpenAPI 3.1 document from routes and the types of their bodies."""

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Final, get_type_hints

import msgspec
from aiohttp import web

from ledgerd.base.http.errors import TITLES, URN
from ledgerd.base.http.json_responses import PROBLEM_TYPE
from ledgerd.base.http.json_schema import SchemaBuilder, Usage
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.schemas.submissions import Problem
from ledgerd.base.schemas.types import JsonObject

ERRORS: Final = {
    400: "Invalid request. `field` names the offending field or parameter.",
    401: "The token is missing, invalid or expired.",
    403: "The token or signature does not permit this request.",
    404: "Not found.",
    408: "The request body stopped arriving; see `Retry-After`.",
    409: "The request conflicts with an earlier submission or with the current state.",
    413: "The request body is too large.",
    415: "Unsupported media type.",
    421: "The `Host` header is not one of the server's allowed hosts.",
    422: (
        "The request violates a rule, has an invalid signature, or is outside the chain's time window. For a "
        "batch, see `refused`."
    ),
    429: "Too many requests; see `Retry-After`.",
    500: "Internal error.",
    503: "Temporarily unavailable, or not configured for this request; see `Retry-After`.",
    507: "The disk is full; see `Retry-After`.",
}
_TOKEN: Final = {"type": "http", "scheme": "bearer", "description": "Create a token with `ledgerctl token new`."}


def make_document(
    info: JsonObject, routes: Iterable[Route], name_of: Callable[[type], str] = attrgetter("__name__")
) -> bytes:
    """Return the document as JSON. name_of: returns the schema name of a class."""
    builder = SchemaBuilder(name_of)
    paths: dict[str, JsonObject] = {}
    statuses: set[int] = set()
    for route in routes:
        paths.setdefault(route.template, {})[route.method.lower()] = _operation(route, builder)
        statuses |= _error_statuses(route)
    problems = {
        f"Problem{status}": _content(Content(Problem, ERRORS[status], media_types=[PROBLEM_TYPE]), builder, Usage())
        for status in sorted(statuses)
    }
    for name in builder.components.keys() & {"Problem", "Refusal"}:
        builder.components[name]["properties"]["type"]["enum"] = sorted({URN + kind.code for kind in TITLES})
    schemas = dict(sorted(builder.components.items()))
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {**info, "version": "1", "license": {"name": "MIT", "identifier": "MIT"}},
            "servers": [{"url": "/"}],
            "paths": paths,
            "components": {"securitySchemes": {"token": _TOKEN}, "responses": problems, "schemas": schemas},
        }
    )


def mount_document(document: bytes, *, base: str, needs_token: Callable[[str, str], bool]) -> bytes:
    """Return a document for an API that is served at ``base``, behind a check of tokens.

    needs_token: by method and path, whether that check applies, even where the API itself needs no role.
    """
    mounted = msgspec.json.decode(document)
    mounted["servers"] = [{"url": base}]
    for path, operations in mounted["paths"].items():
        for method, operation in operations.items():
            security = operation.get("security", [{}])
            if {} in security and needs_token(method.upper(), path):
                operation["security"] = [option or {"token": []} for option in security]
                operation["responses"].setdefault("401", {"$ref": "#/components/responses/Problem401"})
    return msgspec.json.encode(mounted)


def _operation(route: Route, builder: SchemaBuilder) -> JsonObject:
    operation: JsonObject = {"operationId": route.operation_id, "summary": route.summary}
    if route.description:
        operation["description"] = route.description
    if route.roles:
        operation["security"] = [*([{}] if route.is_token_optional else []), {"token": list(route.roles)}]
    if route.parameters:
        operation["parameters"] = [_parameter(parameter, route, builder) for parameter in route.parameters]
    if route.body is not None:
        operation["requestBody"] = {"required": True, **_content(route.body, builder, Usage(is_request=True))}
    responses = {str(status): {"$ref": f"#/components/responses/Problem{status}"} for status in _error_statuses(route)}
    for status, content in (route.responses or {200: _returned_content(route)}).items():
        responses[str(status)] = _content(content, builder, Usage())
    return operation | {"responses": dict(sorted(responses.items()))}


def _returned_content(route: Route) -> Content:
    kind = get_type_hints(route.handler, include_extras=True)["return"]
    if kind in {web.Response, web.StreamResponse}:
        raise TypeError(f"{route.operation_id} must declare its responses, because its handler returns {kind}")
    return Content(kind)


def _error_statuses(route: Route) -> set[int]:
    return {
        *(400, 421, 500, *route.errors),
        *((401, 403) if route.roles else ()),
        *((408, 413, 415) if route.body else ()),
        *((429,) if route.is_public else ()),
    } - route.responses.keys()


def _parameter(parameter: Parameter, route: Route, builder: SchemaBuilder) -> JsonObject:
    schema = builder.schema(parameter.kind, Usage(is_request=True))
    is_query = parameter in route.query_parameters
    description = schema.pop("description", "")
    example, *_ = schema.pop("examples", [None])
    if parameter.example is not None:
        example = parameter.example
    return {
        "name": parameter.name,
        "in": "query" if is_query else "path",
        "required": parameter.is_required or not is_query,
        "description": parameter.description or description,
        "schema": schema if parameter.default is None else schema | {"default": parameter.default},
        **({} if example is None else {"example": example}),
    }


def _content(content: Content, builder: SchemaBuilder, usage: Usage) -> JsonObject:
    described: JsonObject = {
        "description": content.description or ("The request body." if usage.is_request else "Success.")
    }
    if content.kind is None:
        return described
    media: JsonObject = {"schema": builder.schema(content.kind, usage)}
    if content.example is not None:
        media["example"] = content.example
    return described | {"content": dict.fromkeys(content.media_types, media)}
