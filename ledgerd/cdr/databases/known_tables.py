"""Lists the tables in which platforms store their calls, and how each is read.

Sources: Kamailio's and OpenSIPS' ``acc-create.sql``; the tables ``cdrs`` of Siremis and kamcli. For the others, the
preset names the platform's version and source files.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class KnownTable:
    """A table that a platform creates in its database."""

    platform: str
    name: str
    """The name that the platform gives the table."""
    source: str
    """The name of the included mapping that reads the table's rows; for tables of SIP transactions, the name of the
    adapter."""
    needs: frozenset[str]
    """The columns by which the table is recognized."""
    time: str
    """The column with the time of a call, by which rows without a number are found."""
    is_local: bool = False
    """The table's times may be local, and no column has the time zone."""
    is_utc: bool = False
    """The table's times are always UTC."""
    failures_table: str = ""
    """The name of the separate table with failed calls, if the platform has one."""
    lacks: str = ""
    """A column that only an earlier version of the table has. Tables with it are not recognized, because their
    durations have other units."""
    unchecked: tuple[str, ...] = ()
    """Columns that stored checksums do not cover. They are left out of a row's checksum, so that the agent
    recognises the rows that it has read."""
    also_read: tuple[str, ...] = ()
    """Columns that the preset no longer uses, but that are part of the checksum."""

    @property
    def has_whole_calls(self) -> bool:
        """Return whether each row is a call. In other tables each row is a SIP transaction, and a call has two."""
        return not self.failures_table


def _columns(names: str) -> frozenset[str]:
    return frozenset(names.split())


_ACC: Final = _columns("id method from_tag to_tag callid sip_code time")
_OPENSIPS: Final = _ACC | {"duration", "setuptime", "created"}
_KAMAILIO: Final = _columns("cdr_id src_username dst_username call_start_time duration sip_call_id")
_ASTERISK: Final = _columns("calldate src dst channel dstchannel duration billsec disposition uniqueid")
_FUSIONPBX: Final = _columns("xml_cdr_uuid caller_id_number start_epoch start_stamp billmsec hangup_cause")
_CGRATES: Final = _columns("cgrid run_id origin_id tor setup_time answer_time usage")
_A2BILLING: Final = _columns("uniqueid sessionid starttime sessiontime calledstation src terminatecauseid")
_ASTPP: Final = _columns("uniqueid accountid callerid callednum billseconds disposition callstart")
KNOWN_TABLES: Final = (
    KnownTable("OpenSIPS", "acc", "opensips", _OPENSIPS, "time", is_local=True, failures_table="missed_calls"),
    KnownTable("Kamailio", "acc", "kamailio-acc", _ACC, "time", is_local=True, failures_table="missed_calls"),
    KnownTable("Kamailio", "cdrs", "kamailio-cdrs", _KAMAILIO, "call_start_time", is_local=True),
    KnownTable("FreePBX, Issabel or Asterisk", "cdr", "freepbx", _ASTERISK, "calldate", unchecked=("linkedid",)),
    KnownTable(
        "FusionPBX",
        "v_xml_cdr",
        "fusionpbx",
        _FUSIONPBX,
        "start_stamp",
        unchecked=("end_epoch", "originating_leg_uuid", "cc_side"),
        also_read=("mduration",),
    ),
    KnownTable("CGRateS", "cdrs", "cgrates", _CGRATES, "setup_time", is_local=True, lacks="pdd"),
    KnownTable(
        "A2Billing",
        "cc_call",
        "a2billing",
        _A2BILLING,
        "starttime",
        is_local=True,
        unchecked=("stoptime", "real_sessiontime", "sipiax"),
    ),
    KnownTable("ASTPP", "cdrs", "astpp", _ASTPP, "callstart", is_utc=True),
)
"""The known tables in the order in which they are tried: OpenSIPS' ``acc`` also has all columns of Kamailio's."""


def identify_table(name: str, columns: Collection[str]) -> KnownTable | None:
    """Return the known table with these columns, also if it was renamed; None if there is none."""
    lower = {column.lower() for column in columns}
    fitting = [known for known in KNOWN_TABLES if known.needs <= lower and known.lacks not in lower]
    return next((known for known in fitting if known.name == name), next(iter(fitting), None))


def known_table_names() -> Sequence[str]:
    """Return the names that platforms give their tables."""
    return tuple(dict.fromkeys(known.name for known in KNOWN_TABLES))
