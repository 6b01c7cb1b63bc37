"""Declares the routes of an HTTP API. The router and the OpenAPI document are both built from these declarations."""

import dataclasses
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cached_property
from typing import Annotated, Any, Final, get_args, get_origin, get_type_hints

from aiohttp import web
from msgspec import Meta, Struct, structs

from ledgerd.base.http.docstrings import describe_fields
from ledgerd.base.http.json_responses import json_response

Handler = Callable[[web.Request], Awaitable[object]]
JSON: Final = "application/json"
Binary = Annotated[str, Meta(extra_json_schema={"format": "binary"})]


@dataclass(frozen=True)
class Parameter:
    """A path or query parameter. It is a path parameter if the route's path contains its name in braces."""

    name: str
    kind: Any
    description: str = ""
    _: KW_ONLY
    is_required: bool = False
    default: object = None
    example: object = None

    @cached_property
    def is_repeatable(self) -> bool:
        """Return whether a request may contain the parameter more than once: its type is a list."""
        kind = get_args(self.kind)[0] if get_origin(self.kind) is Annotated else self.kind
        return get_origin(kind) is list


@dataclass(frozen=True, slots=True)
class Content:
    """The body of a request or response: a value of type ``kind``, in any of the media types. None: no body."""

    kind: Any
    description: str = ""
    _: KW_ONLY
    media_types: Sequence[str] = (JSON,)
    example: object = None


@dataclass(frozen=True)
class Route:
    """An operation of the API.

    Attributes:
        path: in aiohttp's syntax.
        handler: returns a complete response, or a value to send as JSON.
        responses: by status. Without them, the response is 200 with the handler's return type.
        roles: the roles that a token needs. The handler checks them.
        is_token_optional: the roles are needed only for some of the data.
        errors: error statuses besides those that follow from the roles, the body and ``is_public``.
        is_public: the route is also served at the public address for customers.
        allows_head: False if a GET has side effects or streams its response.
    """

    method: str
    path: str
    handler: Handler
    operation_id: str
    summary: str
    description: str = ""
    _: KW_ONLY
    parameters: Sequence[Parameter] = ()
    body: Content | None = None
    responses: Mapping[int, Content] = dataclasses.field(default_factory=dict)
    roles: Sequence[str] = ()
    is_token_optional: bool = False
    errors: Sequence[int] = ()
    is_public: bool = False
    allows_head: bool = True

    @cached_property
    def template(self) -> str:
        """Return the path without the patterns of its parameters."""
        return re.sub(r":[^}]*", "", self.path)

    @cached_property
    def query_parameters(self) -> list[Parameter]:
        """Return the parameters that are not part of the path."""
        return [parameter for parameter in self.parameters if f"{{{parameter.name}}}" not in self.template]

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Call the handler, and encode its result."""
        result = await self.handler(request)
        return result if isinstance(result, web.StreamResponse) else json_response(result)


def add_routes(app: web.Application, routes: Iterable[Route]) -> None:
    """Add routes to an application."""
    for route in routes:
        if route.method == "GET":
            app.router.add_get(route.path, route.handle, allow_head=route.allows_head)
        else:
            app.router.add_route(route.method, route.path, route.handle)


def route_of(request: web.Request) -> Route | None:
    """Return the declaration of the route that a request has matched; None unless ``add_routes`` added it."""
    owner = getattr(request.match_info.handler, "__self__", None)
    return owner if isinstance(owner, Route) else None


def parameters_of(kind: type[Struct], names: Collection[str]) -> list[Parameter]:
    """Return some fields of a request body as query parameters."""
    hints = get_type_hints(kind, include_extras=True)
    descriptions = describe_fields(kind)
    return [
        Parameter(field.name, hints[field.name], descriptions.get(field.name, ""), is_required=field.required)
        for field in structs.fields(kind)
        if field.name in names
    ]


def between(minimum: int, maximum: int) -> Any:
    """Return the type of an integer parameter with these bounds."""
    return Annotated[int, Meta(ge=minimum, le=maximum)]


def text(annotation: Meta) -> Any:
    """Return the type of a string parameter with a documented pattern or list of values."""
    return Annotated[str, annotation]


def file_response(media_type: str, description: str) -> dict[int, Content]:
    """Return the responses of a route that sends a file or a stream instead of JSON."""
    is_text = media_type.startswith("text/") or media_type.endswith("jsonl")
    return {200: Content(str if is_text else Binary, description, media_types=[media_type])}
