"""Serves the files of the explorer's web page, with a strict Content-Security-Policy.

Source: docs/start/explorer.md, "Security and privacy".
"""

import importlib.resources
import re
from functools import cache
from hashlib import sha256
from typing import Final, NamedTuple

from aiohttp import web

from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.page_headers import CONTENT_SECURITY_POLICY, CONTENT_TYPES, HEADERS
from ledgerd.node.api.context import CONTEXT

PAGE: Final = "index.html"
CUSTOMERS_PAGE: Final = "customers.html"
SERVICE_PAGE: Final = "service.html"
_SETTLEMENT_LINK: Final = re.compile(rb'<a href="#/settlement"[^>]*>Settlement</a>(?: \xc2\xb7\s)?')
"""Matches the tab, and the link in the footer with the dot after it."""


class PageFile(NamedTuple):
    """A file of the explorer's web page."""

    body: bytes
    content_type: str
    etag: str


@cache
def page_files() -> dict[str, PageFile]:
    """Return the files of the explorer's web page by path, such as ``settlement/review.js``."""
    root = importlib.resources.files("ledgerd").joinpath("explorer")
    files = {}
    for prefix, directory in [("", root), *((f"{entry.name}/", entry) for entry in root.iterdir() if entry.is_dir())]:
        for entry in directory.iterdir():
            content_type = CONTENT_TYPES.get("." + entry.name.rpartition(".")[2])
            if content_type is not None and entry.is_file():
                body = entry.read_bytes()
                files[prefix + entry.name] = PageFile(body, content_type, sha256(body).hexdigest()[:32])
    return files


@cache
def _page_without_settlement() -> PageFile:
    """Return the start page without its links to settlement. Removing them by script would make the tabs jump."""
    page = page_files()[PAGE]
    return PageFile(_SETTLEMENT_LINK.sub(b"", page.body), page.content_type, f"{page.etag}-no-settlement")


async def get_page(request: web.Request) -> web.Response:
    """Return the start page of the explorer. It has a Settlement tab only if the node has a settlement service."""
    if request.app[CONTEXT].parts.settlement is None:
        return _respond_with(request, _page_without_settlement())
    return _file_response(request, PAGE)


async def get_customers_page(request: web.Request) -> web.Response:
    """Return the start page for customers."""
    return _file_response(request, CUSTOMERS_PAGE)


async def get_service_page(request: web.Request) -> web.Response:
    """Return the start page of a carrier's service, which covers all partners."""
    return _file_response(request, SERVICE_PAGE)


async def get_file(request: web.Request) -> web.Response:
    """Return a file of the web page. Raises NotFound."""
    name = request.match_info["file"]
    if "directory" in request.match_info:
        return _file_response(request, f"{request.match_info['directory']}/{name}")
    return _file_response(request, name)


def _file_response(request: web.Request, name: str) -> web.Response:
    file = page_files().get(name)
    if file is None:
        raise NotFound("file not found", where="path", actual=name)
    return _respond_with(request, file)


def _respond_with(request: web.Request, file: PageFile) -> web.Response:
    headers = {**HEADERS, "ETag": f'"{file.etag}"'}
    phone = request.app[CONTEXT].parts.phone if CONTEXT in request.app else None
    if phone is not None:
        # Telephones in browsers connect to the carrier's SIP proxy.
        policy = CONTENT_SECURITY_POLICY.replace("connect-src 'self'", f"connect-src 'self' {phone.origin}")
        headers["Content-Security-Policy"] = policy
    etags = request.if_none_match or ()
    if any(tag.value in {file.etag, "*"} for tag in etags):
        return web.Response(status=304, headers=headers)
    return web.Response(body=file.body, headers={**headers, "Content-Type": file.content_type})
