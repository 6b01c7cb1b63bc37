"""``ledgerctl mos``: calculates the voice quality of a call over a given network, and what reduces it.

Numbers of the command line are converted to integers exactly, without floats.

Source: docs/reference/quality.md.
"""

from decimal import Decimal, InvalidOperation
from typing import Annotated, Any, Final

import typer

from ledger.cdr import MosKind, QualityMethod
from ledger.errors import ConfigError, FieldError
from ledger.models import mos_scales
from ledger.models.quality_rating import (
    METHODS,
    Network,
    QualityRating,
    emodel_of_codec,
    method_name,
    mos_scale_max_milli,
    rate_call_quality,
)
from ledger.models.tables import CODECS, Codec
from ledgerd.cdr.platforms.quality.codec_values import UNCONCEALED_BPL_MILLI, VALUES, CodecValues, find_values
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_json, print_line, print_rows

CODEC_ALIASES: Final = {
    "g711": "PCMU",
    "g711u": "PCMU",
    "g711ulaw": "PCMU",
    "ulaw": "PCMU",
    "g711a": "PCMA",
    "g711alaw": "PCMA",
    "alaw": "PCMA",
    "g7231": "G723-6.3",
    "g723": "G723-6.3",
    "g726": "G726-32",
    "gsmfr": "GSM",
    "g7222": "AMR-WB",
}
"""Other names of codecs than the RTP name, in lower case and without punctuation."""

RTT_MS_MAX: Final = 4_000
JITTER_MS_MAX: Final = 1_000
BURST_RATIO_MAX: Final = 100
IE_MAX: Final = 95
BPL_MAX: Final = 100
PTIME_MS_DEFAULT: Final = 20
BIT_RATE_KBPS_MAX: Final = 510


def mos(
    codec: Annotated[str, typer.Option("--codec", help="Codec name, e.g. G.711; see --list.")] = "",
    rtt: Annotated[str, typer.Option("--rtt", help="Round-trip time in ms.")] = "0",
    jitter: Annotated[str, typer.Option("--jitter", help="Jitter in ms.")] = "0",
    loss: Annotated[str, typer.Option("--loss", help="Packet loss in percent.")] = "0",
    method: Annotated[
        str,
        typer.Option(
            "--method", help="Calculation method, e.g. g107. [default: the E-model for the codec's bandwidth]"
        ),
    ] = "",
    burst_ratio: Annotated[
        str, typer.Option("--burst-ratio", help="Burst ratio: 1 for random loss, higher for bursty loss.")
    ] = "1",
    buffer: Annotated[
        str, typer.Option("--jitter-buffer", help="Jitter buffer delay in ms. [default: twice the jitter]")
    ] = "",
    ptime: Annotated[
        int, typer.Option("--ptime", help="Packet time in ms. [default: 20, or the codec's]", show_default=False)
    ] = 0,
    plc: Annotated[
        bool | None,
        typer.Option(
            "--plc/--no-plc",
            help="Whether the receiver uses packet loss concealment. [default: it does]",
            show_default=False,
        ),
    ] = None,
    bit_rate: Annotated[
        str, typer.Option("--bit-rate", help="Bit rate in kbit/s, e.g. for Opus or AMR-WB. [default: the most usual]")
    ] = "",
    ie: Annotated[
        str, typer.Option("--ie", help="Override the codec's equipment impairment factor (Ie); requires --bpl.")
    ] = "",
    bpl: Annotated[
        str, typer.Option("--bpl", help="Override the codec's packet loss robustness factor (Bpl); requires --ie.")
    ] = "",
    list_codecs: Annotated[
        bool, typer.Option("--list", help="List the codecs and the methods available for each.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Calculate the MOS of a call from delay, jitter and loss, and show what reduces it. Does not require a node.

    Example: ledgerctl mos --codec G.711 --rtt 120 --jitter 12 --loss 0.8
    """
    if list_codecs:
        rows = _codec_rows()
        print_rows(rows, as_json=as_json)
        return
    if method_name(QualityMethod.SIMPLIFIED) == method.lower():
        # This method does not depend on the codec, so --codec is optional.
        codec = codec or "PCMU"
    row, values = _with_agent_values(_with_own_impairment(find_codec(codec, ptime, plc=plc), ie, bpl), bit_rate)
    network = Network(
        rtt_us=_parse_thousandths("--rtt", rtt, RTT_MS_MAX),
        jitter_us=_parse_thousandths("--jitter", jitter, JITTER_MS_MAX),
        loss_ppm=_parse_thousandths("--loss", loss, 100) * 10,
        burst_milli=_parse_thousandths("--burst-ratio", burst_ratio, BURST_RATIO_MAX, minimum=1),
        buffer_us=_parse_thousandths("--jitter-buffer", buffer, JITTER_MS_MAX) if buffer else None,
    )
    chosen = _parse_method(method, row)
    try:
        rating = rate_call_quality(row, chosen, network)
    except FieldError as error:
        where = f"--{error.where.replace('_', '-')}"
        raise ConfigError.from_error(error, where=where) from None
    if values and chosen == emodel_of_codec(row):
        rating.remarks.append(f"The MOS is {values.describe()}.")
    if as_json:
        print_json(_rating_to_json(rating, row, network))
    else:
        _print_rating(rating, row, network)


def find_codec(name: str, ptime_ms: int = 0, *, plc: bool | None = None) -> Codec:
    """Return the data of a codec, such as its impairment, by name, packet time and loss concealment.

    ptime_ms: packet time; 0 means 20 ms if there is data for it, else the first known packet time. plc: None
    means with concealment, if there is data for it. Raises ConfigError with the possible values.
    """
    voices = [codec for codec in CODECS.values() if codec.band]
    names = list(dict.fromkeys(codec.name for codec in voices))
    if not name:
        hint = (
            "Example: ledgerctl mos --codec G.711 --rtt 120 --jitter 12 --loss 0.8. List the codecs with "
            "ledgerctl mos --list"
        )
        raise ConfigError("a codec is required", where="--codec", hint=hint)
    wanted = _normalize_codec_name(CODEC_ALIASES.get(_normalize_codec_name(name), name))
    rows = [codec for codec in voices if _normalize_codec_name(codec.name) == wanted]
    if not rows:
        raise ConfigError("unknown codec", where="--codec", expected=", ".join(names), actual=name)
    if len({codec.concealment for codec in rows}) > 1:
        rows = [codec for codec in rows if (codec.concealment == "plc") == (plc is not False)]
    elif plc and rows[0].concealment != "plc":
        raise ConfigError(f"no data is available for {rows[0].name} with loss concealment", where="--plc")
    if not ptime_ms:
        return next((codec for codec in rows if codec.packet_us == 1000 * PTIME_MS_DEFAULT), rows[0])
    for codec in rows:
        if codec.packet_us == 1000 * ptime_ms:
            return codec
    known = ", ".join(str(codec.packet_us // 1000) for codec in rows)
    raise ConfigError(f"unsupported packet time for {rows[0].name}", where="--ptime", expected=known, actual=ptime_ms)


def _normalize_codec_name(name: str) -> str:
    """Return a codec's name in lower case, with only letters and digits, for comparisons."""
    return "".join(letter for letter in name.lower() if letter.isalnum())


def _parse_thousandths(where: str, text: str, maximum: int, *, minimum: int = 0) -> int:
    """Return a decimal number in thousandths. Raises ConfigError for an invalid number, or one out of bounds."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        number = Decimal("NaN")
    # Comparing a NaN raises an error, so this is checked first.
    if not number.is_finite() or not minimum <= number <= maximum:
        raise ConfigError("out of range", where=where, expected=f"a number from {minimum} to {maximum}", actual=text)
    return int((number * 1000).to_integral_value())


def _with_own_impairment(codec: Codec, ie: str, bpl: str) -> Codec:
    """Return the codec with the user's own Ie and Bpl, unchanged without them. Raises ConfigError if one is missing."""
    if not ie and not bpl:
        return codec
    if not ie or not bpl:
        raise ConfigError("--ie and --bpl must be given together", where="--bpl" if ie else "--ie")
    ie_milli = _parse_thousandths("--ie", ie, IE_MAX)
    bpl_milli = _parse_thousandths("--bpl", bpl, BPL_MAX, minimum=1)
    # The user is responsible for these values, so they count as reliable.
    return codec._replace(ie_milli=ie_milli, bpl_milli=bpl_milli, grade="A")


def _with_agent_values(codec: Codec, bit_rate: str = "") -> tuple[Codec, CodecValues | None]:
    """Give a codec without Ie and Bpl those by which the agent rates it; also return these values with their source.

    Raises ConfigError if the bit rate is invalid or would have no effect.
    """
    has_values = codec.ie_milli is not None and codec.bpl_milli is not None and codec.grade in {"A", "B"}
    if bit_rate and (has_values or len(VALUES[codec.name]) == 1):
        raise ConfigError("a bit rate applies only to AMR, AMR-WB, EVS and Opus, without --ie", where="--bit-rate")
    if has_values:
        return codec, None
    bits_per_s = _parse_thousandths("--bit-rate", bit_rate, BIT_RATE_KBPS_MAX, minimum=4) if bit_rate else 0
    values = find_values(codec.name, bits_per_s)
    if codec.name == "G722" and codec.concealment == "none":
        source = "Ie from G.113 Table IV.1, default Bpl"
        values = values._replace(bpl_milli=UNCONCEALED_BPL_MILLI, source=source, is_estimate=True)
    return codec._replace(ie_milli=values.ie_milli, bpl_milli=values.bpl_milli, grade="B"), values


def _parse_method(name: str, codec: Codec) -> QualityMethod:
    """Return the method with a name such as ``rtpengine-13``; without a name, the E-model for the codec's band."""
    own = emodel_of_codec(codec)
    if not name and own is not None:
        return own
    known = {method_name(method): method for method in METHODS}
    found = known.get(name.lower().replace("_", "-").replace("g.107", "g107").replace("g107-", "g107."))
    if found is None:
        raise ConfigError("unknown method", where="--method", expected=", ".join(known), actual=name)
    return found


def _codec_rows() -> list[dict[str, Any]]:
    """Return table rows of all voice codecs, with the methods that can rate each."""
    rows = []
    for registered in CODECS.values():
        model = emodel_of_codec(registered)
        if model is None:
            continue
        codec, values = _with_agent_values(registered)
        rows.append(
            {
                "codec": codec.name,
                "ptime": f"{codec.packet_us // 1000} ms",
                "concealment": codec.concealment,
                "band": codec.band,
                "Ie": None if codec.ie_milli is None else _format_thousandths(codec.ie_milli, 1),
                "Bpl": None if codec.bpl_milli is None else _format_thousandths(codec.bpl_milli, 1),
                "grade": registered.grade,
                "E-model": method_name(model),
                "values": "estimated" if values and values.is_estimate else "published",
            }
        )
    return rows


def _format_thousandths(milli: int, decimals: int) -> str:
    """Return thousandths as a decimal number, rounded half away from zero: 12345 with 2 decimals is ``12.35``."""
    unit = 10 ** (3 - decimals)
    rounded = (abs(milli) + unit // 2) // unit
    whole, part = divmod(rounded, 10**decimals)
    return f"{'-' if milli < 0 < rounded else ''}{whole}.{part:0{decimals}d}"


def _describe_codec(codec: Codec) -> str:
    """Return a codec as text: ``PCMU, 20 ms, without loss concealment``."""
    concealment = {"plc": ", with loss concealment", "none": ", without loss concealment"}.get(codec.concealment, "")
    return f"{codec.name}, {codec.packet_us // 1000} ms{concealment}"


def _network_classes(network: Network) -> dict[str, str]:
    return {
        "round_trip": mos_scales.rtt_class(network.rtt_us),
        "jitter": mos_scales.jitter_class(network.jitter_us),
        "loss": mos_scales.loss_class(network.loss_ppm),
    }


def _rating_to_json(rating: QualityRating, codec: Codec, network: Network) -> dict[str, Any]:
    """Return a rating as JSON, in the integer units of call records, such as thousandths of a MOS."""
    return {
        "method": method_name(rating.method),
        "band": rating.band.name.lower(),
        "scale": mos_scales.mos_name(MosKind.CQ, rating.band),
        "codec": {"row": codec.row, "name": codec.name, "packet_us": codec.packet_us, "concealment": codec.concealment},
        "r_milli": rating.r_milli,
        "mos_milli": rating.mos_milli,
        "mos_milli_best": mos_scale_max_milli(rating),
        "class": mos_scales.mos_class(rating.mos_milli),
        "points_milli": {
            "start": rating.start_milli,
            "delay": rating.delay_milli,
            "codec": rating.codec_milli,
            "loss": rating.loss_milli,
        },
        "one_way_us": rating.one_way_us if rating.budget else None,
        "budget_us": {part.name: part.us for part in rating.budget},
        "classes": _network_classes(network),
        "remarks": rating.remarks,
    }


def _print_rating(rating: QualityRating, codec: Codec, network: Network) -> None:
    """Print a rating as text."""
    verdict = mos_scales.mos_class(rating.mos_milli)
    name = mos_scales.mos_name(MosKind.CQ, rating.band)
    print_line(f"R {_format_thousandths(rating.r_milli, 2)}  MOS {_format_thousandths(rating.mos_milli, 2)}  {verdict}")
    band = rating.band.name.lower().replace("_", "-")
    best = _format_thousandths(mos_scale_max_milli(rating), 2)
    known = "" if rating.method == QualityMethod.SIMPLIFIED else f" on {_describe_codec(codec)}"
    print_line(f"{method_name(rating.method)}{known} ({name}, {band}; at best {best})")
    print_line("")
    rows: list[dict[str, Any]] = [
        {"component": "start", "one-way ms": None, "R": _format_thousandths(rating.start_milli, 2)},
        *(
            {"component": f"  {part.name}", "one-way ms": _format_thousandths(part.us, 1), "R": None}
            for part in rating.budget
        ),
        {
            "component": "delay",
            "one-way ms": _format_thousandths(rating.one_way_us, 1) if rating.budget else None,
            "R": _format_thousandths(-rating.delay_milli, 2),
        },
        {"component": "codec", "one-way ms": None, "R": _format_thousandths(-rating.codec_milli, 2)},
        {"component": "loss", "one-way ms": None, "R": _format_thousandths(-rating.loss_milli, 2)},
    ]
    print_rows(rows)
    print_line("")
    print_line("  ".join(f"{what.replace('_', ' ')}: {verdict}" for what, verdict in _network_classes(network).items()))
    for remark in rating.remarks:
        print_line(remark)
