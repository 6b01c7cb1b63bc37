"""Reads access logs of streaming servers whose players send Common Media Client Data (CMCD, CTA-5004).

Formats: common and combined of nginx and Apache, the standard log of CloudFront, and JSON of many servers.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from ledger.errors import FieldError
from ledgerd.cdr.platforms.base import COUNTER_MAX, decimal_seconds_to_ms, decode_if_json, decode_or_none
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.cdr.platforms.local_times import parse_utc_ms

IN_QUERY: Final = re.compile(r"[?&;]CMCD=([^&\s\"']*)", re.IGNORECASE)
_KEY: Final = re.compile(r'\s*([a-z][a-z0-9.-]*)(?:=("(?:[^"\\]|\\.)*"?|\([^)]*\)|[^,]*))?(?:,|\Z)', re.IGNORECASE)
_OF_HEADERS: Final = re.compile(r'"((?:[^"\\]|\\.)*)"')
KEYS: Final = frozenset({
    "ab", "bg", "bl", "br", "bs", "bsa", "bsd", "bsda", "cdn", "cid", "cs", "d", "dfa", "dl", "ec", "lab", "lb", "ltc",
    "msd", "mtp", "nor", "nr", "nrr", "ot", "pr", "pt", "rtp", "sf", "sid", "sn", "st", "sta", "su", "tab", "tb", "tbl",
    "tpb", "ts", "v",
})  # fmt: skip
"""The keys of both CMCD versions that a request may have. Keys of vendors are not listed; they contain a hyphen."""
_ESCAPES: Final = {r"\x22": '"', r"\"": '"', r"\x5C": "\\", r"\\": "\\"}
_ESCAPED: Final = re.compile(r'\\x22|\\"|\\x5C|\\\\')
"""Matches quotes and backslashes as nginx and Apache escape them in their logs."""


_ENCODED: Final = re.compile(r"%(?:25)*(?:3D|22|2C)", re.IGNORECASE)
_QUOTED: Final = re.compile(r'"[^"]*"')
_ENCODINGS_MAX: Final = 6
"""The most layers of URL encoding: the player, the server and a log collector may each add one or two."""
_VERSION_MARK: Final = re.compile(r"//[0-9.]+@[A-Z]+/")
"""Matches the version mark that Akamai writes before CMCD: ``//1.0@V/bl=21300,br=3200``."""


def cmcd_in_query(query: str) -> str:
    """Return the CMCD in a URL's query, empty if there is none.

    A query may contain CMCD twice: the links in a playlist may already have the CMCD with which the player requested
    the playlist. The CMCD of the present request comes last, so its values replace the earlier ones.
    """
    return ",".join(map(_decode_cmcd, IN_QUERY.findall(query)))


def _decode_cmcd(text: str) -> str:
    """Remove the URL encoding of CMCD, which may have several layers; quoted values keep their own encoding."""
    for _ in range(_ENCODINGS_MAX):
        if "%" not in text or not _ENCODED.search(_QUOTED.sub("", text)):
            break
        text = unquote(text)
    return _VERSION_MARK.sub("", text, count=1) if text[:2] == "//" else text


def cmcd_in_headers(line: str) -> str:
    """Return the CMCD that a log line quotes from the request headers; empty if there is none."""
    found = [_ESCAPED.sub(lambda escape: _ESCAPES[escape[0]], text) for text in _OF_HEADERS.findall(line)]
    return ",".join(text for text in found if text and _is_cmcd(text))


def _is_cmcd(text: str) -> bool:
    """Return whether a text is CMCD, and not the name of a browser or page.

    CMCD has only known keys and keys of vendors, and at least one known key.
    """
    at = 0
    is_any_known = False
    while at < len(text):
        key = _KEY.match(text, at)
        if key is None or (key[1] not in KEYS and "-" not in key[1]):
            return False
        at = key.end()
        is_any_known = is_any_known or key[1] in KEYS
    return is_any_known and ("=" in text or text in KEYS)


def parse_cmcd(text: str) -> Mapping[str, str]:
    """Return CMCD values by key: ``true`` for a key without a value, and the first item of a list."""
    values = {}
    for key, value in _KEY.findall(text):
        if value[:1] == '"':
            plain = re.sub(r"\\(.)", r"\1", value[1:].removesuffix('"'))
        elif value[:1] == "(":
            plain = re.split(r"[\s;)]", value[1:], maxsplit=1)[0]
        else:
            plain = value.partition(";")[0].strip()
        values[key.lower()] = plain or "true"
    return values


_COMMON: Final = re.compile(
    r"(?P<before>[^\[\"]*)\[(?P<time>[^\]]*)\]\s+\"(?:(?P<method>[A-Z]+)\s+)?(?P<url>(?:[^\s\"]|\"(?!\s))*+)[^\"]*+\"\s+"
    r"(?P<status>[0-9]{3})\s+(?P<octets>[0-9]+|-)(?P<rest>.*)",
    re.DOTALL,
)
"""Matches a line in the common or combined format. The quantifiers for the URL are possessive, so that even a very long
one, which anybody may request, is matched quickly."""
_EXACT: Final = re.compile(r"(?<![0-9.])1[0-9]{9}\.[0-9]{3}(?![0-9.])")
"""Matches nginx's variable ``$msec``, which is more precise than the time in brackets."""
_CLOUDFRONT: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}\t[0-9]{2}:[0-9]{2}:[0-9]{2}\t")

_JSON_TIMES: Final = (
    "msec", "timestamp(ms)", "time", "timestamp", "@timestamp", "time_iso8601", "time_local", "ts", "date",
    "requesttime", "reqtimesec", "edgestarttimestamp",
)  # fmt: skip
_JSON_OCTETS: Final = (
    "bytes_sent", "body_bytes_sent", "bytes", "resp_body_size", "responsesize", "edgeresponsebytes", "totalbytes",
    "response_body_size", "size", "bytes_out", "sc_bytes", "responsebytes",
)  # fmt: skip
_JSON_ADDRESSES: Final = ("remote_addr", "client_ip", "clientip", "clientrequestip", "cliip", "ip", "remoteip", "c_ip")
_JSON_METHODS: Final = (
    "method", "request_method", "clientrequestmethod", "reqmethod", "requestmethod", "cs_method", "httpmethod",
)  # fmt: skip
_JSON_STATUSES: Final = (
    "status", "status_code", "statuscode", "response_status", "edgeresponsestatus", "response_code",
    "sc_status", "httpstatuscode",
)  # fmt: skip
"""Names of the JSON field with the HTTP status, in lower case, with an underscore for a hyphen."""
_TIME_OF_DAY: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]+)?")
_BARE: Final = frozenset({"HEAD", "OPTIONS"})
"""Methods whose responses contain no segment. Browsers use them to ask for permission before a request."""


class SegmentRequest(NamedTuple):
    """A player's request for a segment of a stream, as the server logged it."""

    at_ms: int
    """The time of the server's answer."""
    octets: int
    address: str
    """The viewer's IP address, empty if unknown."""
    cmcd: str
    """The player's CMCD."""
    is_delivered: bool = True
    """The viewer received the segment, and not an error."""


def parse_request(line: str) -> SegmentRequest | None:
    """Return the request in a line of a log, None for one without CMCD.

    Raises FieldError for a line that has CMCD but no time.
    """
    if line[:1] == "{":
        return _parse_json(line)
    if _CLOUDFRONT.match(line):
        return _parse_cloudfront(line.split("\t"))
    found = _COMMON.match(line)
    if found is None:
        if cmcd_in_query(line):
            raise FieldError(
                "the line is truncated or has an unknown format", where="line", expected="an nginx access log line"
            )
        return None
    cmcd = cmcd_in_query(found["url"])
    if not cmcd or "sid=" in found["rest"]:
        # The URL may contain the CMCD of the playlist's request, but headers always belong to this request.
        cmcd = ",".join(filter(None, (cmcd, cmcd_in_headers(found["rest"]))))
    if not cmcd:
        return None
    exact = _EXACT.search(found["rest"]) or _EXACT.search(found["before"])
    at_ms = decimal_seconds_to_ms(exact[0], "time") if exact else parse_utc_ms(found["time"], "time")
    is_delivered = _is_delivered(found["method"] or "", found["status"])
    return SegmentRequest(at_ms, _parse_octets(found["octets"]), _viewer_address(found["before"]), cmcd, is_delivered)


def _is_delivered(method: str, status: str) -> bool:
    """Return whether the viewer received the segment, or had it in the cache; True if the log has no status."""
    return method.upper() not in _BARE and (not status.isdigit() or status[0] == "2" or status == "304")


def _parse_octets(text: object) -> int:
    digits = str(text)
    return min(int(digits), COUNTER_MAX) if digits.isascii() and digits.isdigit() and len(digits) < 20 else 0


def _viewer_address(text: str) -> str:
    """Return the viewer's IP address: the first one in the text before the time; empty if there is none."""
    return next((found for word in text.replace(",", " ").split() if (found := parse_ip_address(word))), "")


def _parse_cloudfront(cells: list[str]) -> SegmentRequest | None:
    cmcd = cmcd_in_query("?" + cells[11]) if len(cells) > 11 else ""
    if not cmcd:
        return None
    at_ms = parse_utc_ms(f"{cells[0]} {cells[1]}", "time")
    is_delivered = _is_delivered(cells[5], cells[8])
    return SegmentRequest(at_ms, _parse_octets(cells[3]), cells[4], cmcd, is_delivered)


def _parse_json(line: str) -> SegmentRequest | None:
    """Return the request in a log line that is a JSON object; None if it has no CMCD."""
    members = decode_or_none(line, dict[str, Any])
    if members is None:
        if cmcd_in_query(line):
            raise FieldError("invalid JSON", where="line", expected="one complete object")
        return None
    values = _flatten(members)
    for text in values.values():
        if ("[" in text or "\t" in text) and (_COMMON.match(text) or _CLOUDFRONT.match(text)):
            # Log collectors wrap the server's line in an object of their own.
            return parse_request(text)
    cmcd = _cmcd_in_json_log_line(values)
    if not cmcd:
        return None
    time = next((values[name] for name in _JSON_TIMES if values.get(name)), "")
    if _TIME_OF_DAY.fullmatch(time):
        time = f"{values.get('date', '')} {time}".strip()
    if not time:
        raise FieldError("missing value", where="time", expected=f"one of {', '.join(_JSON_TIMES)}", actual="none")
    octets, method, status = (
        next((values[name] for name in names if values.get(name)), "")
        for names in (_JSON_OCTETS, _JSON_METHODS, _JSON_STATUSES)
    )
    address = _viewer_address(" ".join(values.get(name, "") for name in _JSON_ADDRESSES))
    return SegmentRequest(
        parse_utc_ms(time, "time"), _parse_octets(octets), address, cmcd, _is_delivered(method, status)
    )


def _cmcd_in_json_log_line(values: Mapping[str, str]) -> str:
    """Return the CMCD in a JSON log line; empty if there is none.

    If the URL has CMCD, and request headers or separate fields as well, all of it is joined.
    """
    in_query = ""
    others = []
    for name, text in values.items():
        if "refer" in name or not ("=" in text or "%3" in text or text == "bs"):
            # The URL of a referrer may contain the CMCD of another request.
            continue
        found = cmcd_in_query(text if "?" in text else f"?{text}")
        in_query = in_query or found
        if not found and _is_cmcd(decoded := _decode_cmcd(text)):
            others.append(decoded)
    return ",".join(filter(None, (in_query, *others)))


def _flatten(members: Mapping[str, Any]) -> dict[str, str]:
    """Return the values of an object and of nested objects by name; the texts of a list are joined.

    If a name occurs several times, the outermost value counts. Values from JSON within a text take precedence over all
    others: such a text is the server's own log line, and a log collector added the fields around it.
    """
    own: dict[str, str] = {}
    inner: dict[str, str] = {}
    in_text: dict[str, str] = {}
    for name, value in members.items():
        found = decode_if_json(value)
        if isinstance(found, dict):
            (inner if found is value else in_text).update(_flatten(found))
        elif isinstance(value, list):
            own[_member_key(name)] = ",".join(text for text in value if isinstance(text, str))
        elif value is not None:
            own[_member_key(name)] = str(value)
    return inner | own | in_text


def _member_key(name: str) -> str:
    return name.lower().replace("-", "_")
