"""Routes for the explorer: its files, and the data of its pages."""

from typing import Final

from ledgerd.base.http.routes import Content, Parameter, Route, file_response, text
from ledgerd.base.schemas.types import matching
from ledgerd.node.api.explorer import endpoints, page
from ledgerd.node.api.parameters import BLOCK, Number, count_parameter

_FILE: Final = Parameter("file", text(matching(r"^[a-z0-9_]+\.(css|html|js|svg)$", "app.js")), "The file name.")
_NOT_MODIFIED: Final = {304: Content(None, "Not modified.")}
_FILE_RESPONSES: Final = {
    200: Content(str, media_types=["text/javascript", "text/css", "image/svg+xml", "text/html"]),
    **_NOT_MODIFIED,
}

ROUTES: Final = (
    Route(
        "GET",
        "/v1/search",
        endpoints.get_search,
        "getSearch",
        "Search by id or name",
        "Returns at most 20 results. A search by record key covers only the last few minutes.",
        parameters=[
            Parameter(
                "q",
                text(matching(r"^\s*\S([\s\S]{0,198}\S)?\s*$", "carrier")),
                (
                    "A block height, member name, public key, record (`TX/INDEX` or record key), or at least "
                    "the first 4 digits of a block, transaction, key or statement id."
                ),
                is_required=True,
            )
        ],
        errors=[503],
    ),
    Route("GET", "/v1/explore", endpoints.get_overview, "getOverview", "Get the explorer's overview", errors=[503]),
    Route(
        "GET",
        "/v1/explore/blocks",
        endpoints.get_blocks,
        "getExploreBlocks",
        "List block summaries, highest first",
        parameters=[
            Parameter("before", Number, "Only blocks below this height."),
            count_parameter(endpoints.BLOCKS_MAX, minimum=0),
        ],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/explore/blocks/{block}",
        endpoints.get_block,
        "getExploreBlock",
        "Get a block with its producer and signers",
        parameters=[
            BLOCK,
            Parameter("from", Number, "Index of the first of up to 50 transactions to list.", default=0),
        ],
        errors=[404, 503],
    ),
    Route("GET", "/v1/explore/codecs", endpoints.get_codecs, "getCodecs", "Get the codec registry", is_public=True),
    Route(
        "GET",
        "/",
        page.get_page,
        "getPage",
        "Open the explorer",
        "On the public address, this route serves the customer page instead.",
        responses=file_response("text/html", "The page.") | _NOT_MODIFIED,
        errors=[429],
    ),
    Route(
        "GET",
        "/explorer/{file}",
        page.get_file,
        "getPageFile",
        "Get a static file of the explorer",
        parameters=[_FILE],
        responses=_FILE_RESPONSES | {302: Content(None, "The file is in a subdirectory; see `Location`.")},
        errors=[404],
        is_public=True,
    ),
    Route(
        "GET",
        "/explorer/{directory}/{file}",
        page.get_file,
        "getPageFileInDirectory",
        "Get a static file from an explorer subdirectory",
        parameters=[Parameter("directory", text(matching("^[a-z]+$", "settlement")), "The subdirectory."), _FILE],
        responses=_FILE_RESPONSES,
        errors=[404],
        is_public=True,
    ),
)
