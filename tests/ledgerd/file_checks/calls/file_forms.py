"""The same calls, written in many file formats."""

import re
from collections.abc import Callable

PLAIN = """start,answer,end,called,call_id
2026-12-10 10:00:00,2026-12-10 10:00:05,2026-12-10 10:01:05,+442079460001,a1
2026-12-10 11:00:00,,2026-12-10 11:00:20,+442079460002,a2
2026-12-10 12:00:00,2026-12-10 12:00:05,2026-12-10 12:00:35,+33123456789,a3
2026-12-13 13:00:00,2026-12-13 13:00:05,2026-12-13 13:10:05,+12125550142,a4
"""


def day_first(text: str) -> str:
    return text.replace("2026-12-10", "10.12.2026").replace("2026-12-13", "13.12.2026")


FORMS: dict[str, Callable[[str], bytes]] = {
    "as it is": str.encode,
    "semicolons": lambda text: text.replace(",", ";").encode(),
    "tabs, UTF-16, as Excel's Unicode text": lambda text: ("\ufeff" + text.replace(",", "\t")).encode("utf-16-le"),
    "UTF-16 without an order mark": lambda text: text.encode("utf-16-le"),
    "UTF-16 with line ends of an old Mac": lambda text: ("\ufeff" + text.replace("\n", "\r")).encode("utf-16-be"),
    "order mark and line ends of Windows": lambda text: b"\xef\xbb\xbf" + text.replace("\n", "\r\n").encode(),
    "line ends of an old Mac": lambda text: text.replace("\n", "\r").encode(),
    "sep= above": lambda text: b"sep=,\n" + text.encode(),
    "a title, a period and an empty row above": lambda text: b"Calls of the month\nPeriod,December\n\n" + text.encode(),
    "a total below": lambda text: text.encode() + b"Total,,,,4\n",
    "names in capitals with blanks": lambda text: text.replace("called,call_id", "CALLED NUMBER,CALL ID").encode(),
    "quoted cells": lambda text: "\n".join(
        ",".join(f'"{cell}"' for cell in line.split(",")) for line in text.splitlines()
    ).encode(),
    "a quote that never ends": lambda text: text.replace("a2", '"a2').encode(),
    "a name that is two lines": lambda text: text.replace("a2", '"a2\nand more"').encode(),
    "a quote before a comma": lambda text: text.replace("+442079460002,a2", '"+442079460002,a2').encode(),
    "Windows-1252": lambda text: text.replace("a2", "Zoë").encode("cp1252"),
    "dates with points": lambda text: day_first(text).encode(),
    "dates with bars, day first": lambda text: day_first(text).replace(".", "/").encode(),
    "American dates": lambda text: (
        text.replace("2026-12-10", "12/10/2026").replace("2026-12-13", "12/13/2026").encode()
    ),
    "00 before numbers": lambda text: text.replace("+", "00").encode(),
    "numbers as a spreadsheet has them": lambda text: (
        text.replace("+442079460001", "442079460001.0")
        .replace("+33123456789", "3.3123456789E+10")
        .replace("+12125550142", "'+12125550142")
        .encode()
    ),
    "SIP addresses": lambda text: text.replace("+442079460001", "sip:+442079460001@gw.example;user=phone").encode(),
    "offsets from UTC": lambda text: re.sub(r"( \d\d:\d\d:\d\d)", r"\1+01:00", text).encode(),
}
