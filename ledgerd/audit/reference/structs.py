"""Second, independent implementation of the audit: every struct in protocol.md, with its fields and bounds."""

from ledgerd.audit.reference.wire import (
    COUNT_MAX,
    TIME_MAX,
    Array,
    Bytes,
    Choice,
    Maybe,
    Number,
    Struct,
    Text,
    Versions,
)

COUNT = Number(0, COUNT_MAX)
U8 = Number(0, 2**8 - 1)
U16 = Number(0, 2**16 - 1)
U32 = Number(0, 2**32 - 1)
TIME_MS = Number(0, TIME_MAX)
BYTES16, BYTES20, BYTES32, BYTES33, BYTES64 = (Bytes(size) for size in (16, 20, 32, 33, 64))
MEMBER_ID = Text(r"[a-z0-9-]{1,32}")
NAME = Text(r"[a-z0-9][a-z0-9._-]{0,63}")
ENDPOINT = Text(r"(wss?://[A-Za-z0-9.:\[\]_-]{1,200})?")
ZONE = Text(r"[A-Z]{2}(-[A-Z0-9]{1,3})?")
ZONE_OR_EMPTY = Text(r"([A-Z]{2}(-[A-Z0-9]{1,3})?)?")
TABLE_ID = Text(r"[a-z0-9][a-z0-9.-]{0,31}")
WEIGHT = Number(1, 10**9)
VERSION = Number(1, 1)
PROTOCOL_VERSION = Number(1, 2**16 - 1)

# -- genesis -------------------------------------------------------------------------------------------------------

PARAMETERS = Struct(
    "Parameters",
    slot_ms=Number(100, 60_000),
    epoch_slots=Number(1, 1_000_000),
    producer_count=Number(1, 21),
    max_unfinal=Number(2, 10_000),
    heartbeat_slots=Number(1, 1_000_000),
    record_window_ms=Number(60_000, 31_622_400_000),
    block_records_max=Number(1, 1_000_000),
    block_bytes_max=Number(1_024, 268_435_456),
    member_share_milli=Number(1, 1_000),
    carbon_basis=Text("lifecycle|direct"),
)
MEMBER_KEY = Struct("MemberKey", public_key=BYTES33, roles=Number(1, 7))
CANDIDATE = Struct("Candidate", key_id=BYTES20, endpoint=ENDPOINT, grid_zone=ZONE_OR_EMPTY)
GENESIS_MEMBER = Struct(
    "GenesisMember", member_id=MEMBER_ID, weight=WEIGHT, keys=Array(MEMBER_KEY, 1, 64), candidate=Maybe(CANDIDATE)
)
DELEGATION = Struct("Delegation", member_id=MEMBER_ID, candidate_id=MEMBER_ID, weight=WEIGHT)
RULE_PARAMETER = Struct("RuleParameter", name=NAME, value=COUNT)
RULE_PIN = Struct("RulePin", module=NAME, version=U16, vectors_sha256=BYTES32, parameters=Array(RULE_PARAMETER, 0, 64))
TABLE_PIN = Struct("TablePin", table_id=NAME, sha256=BYTES32)
RULE_SET_PIN = Struct("RuleSetPin", modules=Array(RULE_PIN, 0, 64), tables=Array(TABLE_PIN, 0, 64))
GENESIS = Struct(
    "Genesis",
    version=PROTOCOL_VERSION,
    name=NAME,
    genesis_time_ms=TIME_MS,
    parameters=PARAMETERS,
    members=Array(GENESIS_MEMBER, 1, 1_000),
    delegations=Array(DELEGATION, 0, 4_000),
    rules=RULE_SET_PIN,
)

# -- the state -----------------------------------------------------------------------------------------------------

PRODUCER = Struct("Producer", member_id=MEMBER_ID, key_id=BYTES20, public_key=BYTES33)
PRODUCERS = Array(PRODUCER, 0, 21)
MEMBER_ENTRY = Struct("MemberEntry", weight=COUNT, cleared_height=COUNT)
KEY_ENTRY = Struct(
    "KeyEntry",
    member_id=MEMBER_ID,
    public_key=BYTES33,
    roles=Number(1, 7),
    standing=Choice(0, "revoked active retiring"),
)
STRUCK_ENTRY = Struct("StruckEntry", height=COUNT, is_out=Number(0, 1))
EPOCH_ENTRY = Struct("EpochEntry", epoch=COUNT, seed=BYTES32, seats=PRODUCERS)
TURN = Struct("ProducerSlotCounts", sealed=COUNT, missed=COUNT)
TURNS_ENTRY = Struct("ProducerSlotCountsEntry", turns=Array(TURN, 0, 21))
PENDING_SET = Struct("PendingSet", height=COUNT, producers=PRODUCERS)
VOTING_ENTRY = Struct("VotingEntry", set_id=COUNT, producers=PRODUCERS, pending=Maybe(PENDING_SET))
PROTOCOL_ENTRY = Struct("ProtocolEntry", version=U16, decisions=COUNT, height=COUNT)

WRITTEN_RULE = Struct("WrittenRule", name=NAME, verdict=Choice(1, "refuse flag"), text=Text(r"[ -~]{1,500}"))
WRITTEN_RULES = Array(WRITTEN_RULE, 0, 32)
WRITTEN_ENTRY = Struct("WrittenRulesEntry", rules=WRITTEN_RULES)
HORIZON_ENTRY = Struct("RetentionEntry", oldest_day=COUNT, complete_day=COUNT, since_height=COUNT)
COUNTED_DAY = Struct("DailyRecordDigest", digest=BYTES32, records=COUNT)
SPENT_ENTRY = Struct("UsedTransactionsEntry", until_ms=TIME_MS, tx_ids=Array(BYTES32, 1, 64))
DAY = Number(0, 47_481)
AGREEMENT_NUMBER = Number(1, 2**32)
MAILBOX_ENTRY = Struct("MailboxEntry", public_key=BYTES33)
DISPUTE_RULES = Struct(
    "DisputeRules", answer_days=Number(1, 366), silence=Choice(1, "accepted dropped"), arbiter=Maybe(BYTES33)
)
AGREEMENT_ENTRY = Struct(
    "AgreementEntry",
    number=AGREEMENT_NUMBER,
    first_day=DAY,
    last_day=Maybe(DAY),
    terms=BYTES32,
    public_keys=Array(BYTES33, 2, 2),
    disputes=DISPUTE_RULES,
)
STATED_PERIOD = Struct(
    "PeriodStatementDigests", first_day=DAY, last_day=DAY, digests=Array(Maybe(BYTES32), 2, 2), agreed=Maybe(BYTES32)
)
STATEMENT_ENTRY = Struct("StatementEntry", periods=Array(STATED_PERIOD, 0, 80))
REASON = Choice(
    1,
    "rate destination shortfall volume time_zone midnight declaration double_count commitment reverse_charge duration",
)
DISPUTE_STATE = Struct(
    "DisputeState",
    dispute_id=BYTES32,
    opened_by=Number(0, 1),
    said_by=Number(0, 1),
    reason=REASON,
    statement=BYTES32,
    document=BYTES32,
    stage=Choice(1, "waiting rejected referred accepted dropped withdrawn decided"),
    changed_ms=TIME_MS,
    due_ms=Maybe(TIME_MS),
    rules=DISPUTE_RULES,
)
DISPUTE_ENTRY = Struct("DisputeEntry", disputes=Array(DISPUTE_STATE, 0, 16))
PREFIX = Text(r"([1-9][0-9]{0,9})?")
RANGE_ENTRY = Struct("NumberRangeEntry", member_id=MEMBER_ID, announces_all=Number(0, 1), granted_by=Maybe(MEMBER_ID))
WISH = Struct("NumberVote", prefix=PREFIX, member_id=Maybe(MEMBER_ID), until_ms=TIME_MS)
WISHES_ENTRY = Struct("NumberVotesEntry", wishes=Array(WISH, 1, 100))
POINTS = Array(
    Struct(
        "InterconnectionPoint",
        name=NAME,
        address=Text(r"sips?:[A-Za-z0-9.:\[\]_-]{1,200}(;transport=(udp|tcp|tls|sctp|ws|wss))?"),
        grid_zone=ZONE_OR_EMPTY,
        capacity=Choice(1, "tens hundreds thousands ten_thousands"),
    ),
    0,
    16,
)
POINTS_ENTRY = Struct("InterconnectionEntry", points=POINTS)
WARNING_REASON = Choice(1, "forged one_ring pumped test_calls nuisance hijacked")
WARNED = Struct("WarnedPrefix", prefix=PREFIX, reason=WARNING_REASON, until_ms=TIME_MS)
WARNINGS_ENTRY = Struct("WarningsEntry", warnings=Array(WARNED, 1, 64))
ALLOWANCE_ENTRY = Struct("AllowanceEntry", megabytes=Number(10, 10**9))
USAGE_ENTRY = Struct("DailyUsageEntry", day=Number(0, 47_481), record_bytes=COUNT, other_bytes=COUNT)
LOG_RANGE = Struct("LogRange", restarts=COUNT, first=COUNT, last=COUNT, time_ms=TIME_MS, digest=BYTES32)
CARRIER_CHECKPOINT = Struct("CarrierCheckpoint", number=COUNT, previous=BYTES32, books=LOG_RANGE, batches=LOG_RANGE)
ANCHOR_ENTRY = Struct("AnchorEntry", latest=CARRIER_CHECKPOINT, first_books=LOG_RANGE)

# -- records -------------------------------------------------------------------------------------------------------

READING = Struct(
    "Reading", mos_milli=Number(1_000, 5_000), rtt_us=U32, jitter_us=U32, loss_ppm=Number(0, 1_000_000), at_ms=U32
)
QUALITY = Struct(
    "Quality",
    method=Choice(1, "g107 g107_1 g107_2 rtpengine_10 rtpengine_13 freeswitch rfc3611 measured simplified"),
    band=Choice(1, "narrowband wideband super_wideband fullband"),
    kind=Choice(1, "lq cq tq vq avq"),
    observer=Choice(0, "unknown caller callee both"),
    samples=U32,
    r_milli=Maybe(Number(0, 148_000)),
    one_way_us=Maybe(U32),
    packets_expected=COUNT,
    packets_lost=COUNT,
    packets_discarded=COUNT,
    loss_events=COUNT,
    mean=READING,
    worst=Maybe(READING),
    best=Maybe(READING),
)
LEVELS = Struct(
    "Levels",
    signal_dbm0=Maybe(Number(-128, 126)),
    noise_dbm0=Maybe(Number(-128, 126)),
    rerl_db=Maybe(U8),
    burst_density=Maybe(U8),
    gap_density=Maybe(U8),
    burst_ms=Maybe(U16),
    gap_ms=Maybe(U16),
    jitter_buffer_ms=Maybe(U16),
    jitter_buffer_max_ms=Maybe(U16),
    end_system_delay_ms=Maybe(U16),
)
ENERGY = Struct(
    "Energy",
    method=Choice(1, "average_kwh_gb power_marginal power_attributed metered"),
    boundary=Choice(1, "core core_access core_access_cpe mobile"),
    device_class=Choice(0, "none phone smartphone laptop desktop conference"),
    device_mj=Number(0, 2**40 - 1),
    network_mj=Number(0, 2**40 - 1),
    server_mj=Number(0, 2**40 - 1),
    pue_milli=Number(0, 8_000),
    grid_zone=ZONE,
    intensity_mg_per_kwh=U32,
    intensity_table=TABLE_ID,
    co2_ug=Number(0, 2**42 - 1),
)
_MOS_MILLI = Number(1_000, 5_000)

SHOWN = Struct(
    "Shown",
    codec=Choice(0, "unknown h264 h265 vp9 av1 vp8 h266 mpeg2"),
    kbps=U32,
    width_px=U16,
    height_px=U16,
    fps_milli=U32,
    played_ms=U32,
)
STREAM = Struct(
    "Stream",
    content=Choice(0, "unknown live on_demand"),
    delivery=Choice(1, "adaptive_http progressive real_time"),
    screen=Choice(0, "unknown large handheld"),
    screen_width_px=U16,
    screen_height_px=U16,
    played_ms=U32,
    video=Array(SHOWN, 0, 8),
    switches=Maybe(U32),
    audio_codec=Choice(0, "unknown mp2 ac3 aac_lc he_aac opus eac3 mp3"),
    audio_kbps=U32,
    stalls=Maybe(Struct("Stalls", count=U32, total_ms=U32, longest_ms=Maybe(U32))),
    frames=Maybe(U32),
    frames_dropped=Maybe(U32),
    quality=Maybe(
        Struct(
            "StreamQuality",
            method=Choice(1, "summary_1 p1203_0 p1203_1 p1203_2 p1203_3 p1204_3 p1204_4 p1204_5 measured"),
            mos_milli=_MOS_MILLI,
            audio_milli=Maybe(_MOS_MILLI),
            video_milli=Maybe(_MOS_MILLI),
            coding_milli=Maybe(_MOS_MILLI),
            stalling_milli=Maybe(_MOS_MILLI),
        )
    ),
)
_FIRST_RECORD = Struct(
    "CallRecord",
    version=VERSION,
    service=Choice(1, "voice video conference webrtc emergency streaming"),
    leg=Choice(1, "originating terminating transit"),
    party_commitment=BYTES32,
    call_commitment=BYTES16,
    setup_ms=TIME_MS,
    answer_ms=TIME_MS,
    end_ms=TIME_MS,
    sip_code=Number(0, 699),
    q850_cause=Number(0, 127),
    released_by=Choice(0, "unknown caller callee network"),
    codec=U16,
    packets_sent=COUNT,
    packets_received=COUNT,
    octets_sent=Number(0, 2**42 - 1),
    octets_received=Number(0, 2**42 - 1),
    quality=Maybe(QUALITY),
    levels=Maybe(LEVELS),
    energy=Maybe(ENERGY),
)
_LINKED_RECORD = Struct("LinkedRecord", **(_FIRST_RECORD.fields | {"version": Number(2, 2), "link": Bytes(40)}))
_STREAM_ENERGY = Struct(
    "StreamEnergy",
    **(
        ENERGY.fields | {"device_class": Choice(0, "none phone smartphone laptop desktop conference television tablet")}
    ),
)
_STREAM_RECORD = Struct(
    "StreamRecord",
    **(
        _FIRST_RECORD.fields
        | {
            "version": Number(3, 3),
            "service": Choice(6, "streaming"),
            "energy": Maybe(_STREAM_ENERGY),
            "stream": STREAM,
        }
    ),
)
_CONFERENCE_RECORD = Struct(
    "ConferenceRecord",
    **(
        _LINKED_RECORD.fields
        | {
            "version": Number(4, 4),
            "conference": Struct("Conference", topology=Choice(1, "mesh mcu sfu"), participants=Number(1, 65_535)),
        }
    ),
)
CALL_RECORD = Versions((1, _FIRST_RECORD), (2, _LINKED_RECORD), (2, _STREAM_RECORD), (3, _CONFERENCE_RECORD))
PRIVATE_FIELD = Struct(
    "PrivateField",
    name=Text("caller|callee|call_id|from_tag|to_tag|addresses|raw"),
    salt=BYTES32,
    value=Bytes(0, 65_536),
)

# -- transactions --------------------------------------------------------------------------------------------------

ENVELOPE = Struct(
    "Envelope",
    version=VERSION,
    chain_id=BYTES32,
    kind=Choice(
        1,
        "records key candidate delegate propose approve evidence amend erasure agreement letter mailbox "
        "statement dispute grant announcing points warning anchor",
    ),
    member_id=MEMBER_ID,
    key_id=BYTES20,
    created_ms=TIME_MS,
    expires_ms=TIME_MS,
    item_count=Number(1, 1_000),
    items_root=BYTES32,
)
TRANSACTION = Struct("Transaction", envelope=ENVELOPE, signature=BYTES64, items=Array(Bytes(1, 524_288), 1, 1_000))
KEY_CHANGE = Struct(
    "KeyChange",
    operation=Choice(1, "add rotate revoke"),
    public_key=Maybe(BYTES33),
    roles=Number(0, 7),
    key_id=Maybe(BYTES20),
)
KEY_CHANGES = Struct("KeyChanges", changes=Array(KEY_CHANGE, 1, 16))
CANDIDATE_CHANGE = Struct("CandidateChange", candidate=Maybe(CANDIDATE))
DELEGATIONS = Struct("Delegations", parts=Array(Struct("DelegationPart", candidate_id=MEMBER_ID, weight=WEIGHT), 0, 64))
PROPOSAL = Struct(
    "Proposal",
    action=Choice(1, "admit reweigh remove readmit seats allowance"),
    member_id=Maybe(MEMBER_ID),
    weight=Number(0, 10**9),
    keys=Array(MEMBER_KEY, 0, 64),
    seats=Number(0, 21),
    expires_ms=TIME_MS,
)
PROPOSAL_ENTRY = Struct("ProposalEntry", proposer=MEMBER_ID, proposal=PROPOSAL, approvals=Array(MEMBER_ID, 0, 1_000))
APPROVAL = Struct("Approval", proposal_id=BYTES32)

# -- blocks and votes ----------------------------------------------------------------------------------------------

MOS_TOTAL = Struct("MosTotal", method=U16, kind=U16, count=COUNT, sum_milli=COUNT, minimum_milli=COUNT)
TOTALS = Struct(
    "Totals",
    records=COUNT,
    void=COUNT,
    talk_ms=COUNT,
    octets=COUNT,
    device_mj=COUNT,
    network_mj=COUNT,
    server_mj=COUNT,
    co2_ug=COUNT,
    mos=Array(MOS_TOTAL, 0, 45),
)
HEADER = Struct(
    "Header",
    version=PROTOCOL_VERSION,
    chain_id=BYTES32,
    height=COUNT,
    slot=COUNT,
    parent_id=BYTES32,
    producer_key_id=BYTES20,
    rule_set=BYTES32,
    tx_count=U32,
    tx_root=BYTES32,
    totals=TOTALS,
    state_root=BYTES32,
    history_root=BYTES32,
    qc_hash=BYTES32,
)
VOTE = Struct("Vote", s_height=COUNT, s_id=BYTES32, t_height=COUNT, t_id=BYTES32, key_id=BYTES20, signature=BYTES64)
CERTIFICATE_PART = Struct("CertificatePart", set_id=COUNT, signers=Bytes(1, 3), signatures=Array(BYTES64, 1, 21))
CERTIFICATE = Struct(
    "Certificate",
    s_height=COUNT,
    s_id=BYTES32,
    t_height=COUNT,
    t_id=BYTES32,
    parts=Array(CERTIFICATE_PART, 1, 2),
)
SEALED_HEADER = Struct("SealedHeader", header=HEADER, signature=BYTES64, certificate=Maybe(CERTIFICATE))
BODY_ITEM = Struct("BodyItem", tx_id=BYTES32, void_bitmap=Bytes(0, 125))
BODY = Array(BODY_ITEM, 0, 65_535)
SIGNED_HEADER = Struct("SignedHeader", header=HEADER, signature=BYTES64)
EVIDENCE = Struct("Evidence", public_key=BYTES33, votes=Array(VOTE, 0, 2), headers=Array(SIGNED_HEADER, 0, 2))
VOTING_PROOF = Struct(
    "VotingProof", header=HEADER, voting=VOTING_ENTRY, siblings=Array(BYTES32, 0, 256), certificate=CERTIFICATE
)
HEAD = Struct("Head", first_height=COUNT, final_height=COUNT, final_id=BYTES32)
DECISION = Struct(
    "Decision",
    number=Number(1, 2**32),
    version=Number(2, 2**16 - 1),
    parameters=Maybe(PARAMETERS),
    rules=Maybe(RULE_SET_PIN),
    first_epoch=COUNT,
    last_epoch=COUNT,
    written=Maybe(WRITTEN_RULES),
)
KEY_SIGNATURE = Struct("KeySignature", key_id=BYTES20, signature=BYTES64)
AMENDMENT = Struct("SignedDecision", decision=DECISION, consents=Array(KEY_SIGNATURE, 1, 1_000))
MONTH = Text(r"[0-9]{4}-(0[1-9]|1[0-2])")
ERASED = Struct(
    "Erased",
    rule=Text(r"request|bill|[1-9][0-9]{0,4} (day|month)s?(, bill)?"),
    first_month=MONTH,
    last_month=MONTH,
    records=COUNT,
    day_ms=TIME_MS,
)
ERASURES = Struct("Erasures", erased=Array(ERASED, 1, 100))
MAILBOX = Struct("Mailbox", public_key=Maybe(BYTES33))
LETTER = Struct("Letter", member_id=MEMBER_ID, sender_key=BYTES33, addressee_key=BYTES33, sealed=Bytes(1, 65_536))
OFFER = Struct(
    "Offer",
    number=AGREEMENT_NUMBER,
    first_day=DAY,
    terms=BYTES32,
    public_key=BYTES33,
    expires_ms=TIME_MS,
    disputes=DISPUTE_RULES,
)
ACCEPTED = Struct("Accepted", offer=OFFER, consent=KEY_SIGNATURE, public_key=BYTES33)
AGREEMENT = Struct("Agreement", member_id=MEMBER_ID, accepted=Maybe(ACCEPTED))
STATED = Struct("Stated", member_id=MEMBER_ID, first_day=DAY, last_day=DAY, digest=BYTES32)
DISPUTE_STEP = Struct(
    "DisputeStep",
    member_id=MEMBER_ID,
    step=Choice(1, "open accept reject counter withdraw refer decide"),
    opening=Maybe(Struct("DisputeOpening", reason=REASON, statement=BYTES32)),
    dispute_id=Maybe(BYTES32),
    document=Maybe(BYTES32),
    signature=Maybe(BYTES64),
)
PREFIXES = Array(PREFIX, 1, 100)
PAYLOADS = {
    2: KEY_CHANGES,
    3: CANDIDATE_CHANGE,
    4: DELEGATIONS,
    5: PROPOSAL,
    6: APPROVAL,
    7: EVIDENCE,
    8: AMENDMENT,
    9: ERASURES,
    10: AGREEMENT,
    11: LETTER,
    12: MAILBOX,
    13: STATED,
    14: DISPUTE_STEP,
    15: Struct("Grant", prefixes=PREFIXES, member_id=Maybe(MEMBER_ID)),
    16: Struct("Announcing", prefixes=PREFIXES, announces_all=Number(0, 1)),
    17: Struct("PointsOf", points=POINTS),
    18: Struct("WarningChange", prefix=PREFIX, reason=WARNING_REASON, until_ms=Maybe(TIME_MS)),
    19: CARRIER_CHECKPOINT,
}
"""The type of the payload by kind of transaction, for transactions without records."""

# -- receipts ------------------------------------------------------------------------------------------------------

PENDING_PART = Struct(
    "PendingPart",
    height=COUNT,
    producers=Array(Struct("NamedKey", member_id=MEMBER_ID, public_key=BYTES33), 0, 21),
)
FINAL_PROOF = Struct(
    "FinalProof",
    header=HEADER,
    pending=Maybe(PENDING_PART),
    siblings=Array(BYTES32, 0, 256),
    t_id=BYTES32,
    parts=Array(Struct("SignedPart", signers=Bytes(1, 3), signatures=Array(BYTES64, 1, 21)), 1, 2),
)
PACKED = Text(r"(?s:.{0,65536})")
FLAG = Number(0, 1)
OTHER_KEYS = Array(
    Struct(
        "OtherKey",
        member_id=MEMBER_ID,
        public_key=BYTES33,
        roles=Number(1, 7),
        standing=Choice(0, "revoked active retiring"),
        path=PACKED,
    ),
    1,
    4,
)
RECEIPT = Struct(
    "Receipt",
    version=Number(3, 3),
    personal_data=FLAG,
    chain_id=BYTES32,
    tx_id=BYTES32,
    index=COUNT,
    void=FLAG,
    height=COUNT,
    block_ms=TIME_MS,
    record=CALL_RECORD,
    envelope=Struct(
        "EnvelopePart",
        member_id=MEMBER_ID,
        created_ms=TIME_MS,
        expires_ms=TIME_MS,
        item_count=Number(1, 1_000),
        items_root=BYTES32,
    ),
    signature=BYTES64,
    key=Struct(
        "KeyPart", public_key=BYTES33, roles=Number(1, 7), standing=Choice(0, "revoked active retiring"), path=PACKED
    ),
    item_path=PACKED,
    tx_index=COUNT,
    tx_path=PACKED,
    void_bitmap=PACKED,
    header=Maybe(PACKED),
    history_path=PACKED,
    set_changes=Array(PACKED, 0, 2**20),
    final=PACKED,
)
