"""The search of release 1.6, which reads and judges every record. It is the model for the search by piece."""

from ledger.errors import StoreDamaged
from ledgerd.cdr.mentions import Mention, MentionFinder
from ledgerd.records.vault.encoding.record_blocks import RecordRow, rows_after
from ledgerd.records.vault.erasure_search import MentionSearch
from ledgerd.records.vault.old_rows.stored_record import HAS_PRIVATE_DATA_SQL, SIDES, decrypt_record, read_row
from ledgerd.records.vault.private_parts import GROUPS, UnreadableBody
from ledgerd.records.vault.vault import Vault

Texts = dict[str, bytes]


def search_each_record(vault: Vault, finder: MentionFinder) -> MentionSearch:
    """Return what a search must report, except for ``last``."""
    db = vault._db
    old_rows = db.execute(f"SELECT number FROM record AS r WHERE {HAS_PRIVATE_DATA_SQL}").fetchall()
    records = {number: _texts_of_row(vault, number) for (number,) in old_rows}
    records |= {row.number: _texts_in_segment(vault, row) for row in rows_after(db, 0, 1_000_000)}
    deferred = {number for (number,) in db.execute("SELECT number FROM kept_back UNION SELECT number FROM due_erasure")}
    search = MentionSearch()
    for number, texts in sorted(records.items()):
        if texts is None:
            search.unreadable += 1
            search.found.append(number)
            continue
        mentions = {name: finder.find(text) for name, text in texts.items()}
        rest = texts.get("rest", b"")
        mentions |= {side: Mention.YES for side in SIDES if finder.is_other_reading(texts.get(side, b""), rest)}
        parties = [
            texts[side].decode("utf-8", "surrogateescape") for side in SIDES if mentions.get(side) is Mention.YES
        ]
        spellings = [party for party in parties if ";ext=" not in party]
        if not any(mentions.values()) or (parties and not spellings):
            continue
        search.found.append(number)
        if number in deferred:
            search.deferred += 1
        elif spellings:
            search.spellings.update(spellings)
        elif Mention.YES in mentions.values():
            search.other_records.append(number)
        else:
            search.national += 1
    return search


def _texts_of_row(vault: Vault, number: int) -> Texts | None:
    try:
        groups = decrypt_record(vault._files, read_row(vault._files, number)).groups
    except UnreadableBody, StoreDamaged:
        return None
    return {name: b"\n".join(field.value for field in group) for name, group in groups.items()}


def _texts_in_segment(vault: Vault, row: RecordRow) -> Texts | None:
    reader = vault._segments
    if reader.segment(row.segment).key_name is None:
        return {}
    try:
        record = reader.records([(row.segment, row.number)]).get(row.number)
    except UnreadableBody, StoreDamaged:
        return None
    if record is None:
        remains = reader.remains_of(row.number)
        return {} if remains and (all(remains.erasures) or not any(remains.erasures)) else None
    caller, callee, *rest = record.fields.values
    texts = {"caller": caller, "callee": callee, "rest": b"\n".join(rest)}
    return {name: text for name, text in texts.items() if not record.fields.erased & GROUPS[name]}
