"""All limits for data from peers, with their reasons.

Times are milliseconds, sizes bytes, everything else a count. The figures assume links from 1 Mbit/s upwards, with round
trips of up to half a second.
"""

from ledger.util.time_units import HOUR_MS

# --- Frames ---------------------------------------------------------------------------------------------------

FRAME_BYTES_MAX = 4 * 1024 * 1024
"""Largest frame. A block of 65,535 transactions, one void bit for each of 1,000,000 records and a certificate of two
sets is 2.7 MB; the largest transaction, 512 KiB, fits eight times."""
HANDSHAKE_FRAME_BYTES_MAX = 1_024
"""A hello is at most 350 bytes; nothing larger is decoded before authentication."""
CLOSE_REASON_CHARACTERS_MAX = 400
"""Length of the reason in a Close message: a sentence with two chain ids fits."""
HANDSHAKE_BYTES_MAX = 4 * HANDSHAKE_FRAME_BYTES_MAX
"""Read from a connection before authentication: twice the size of a hello and a proof. Further bytes wait."""
VERSIONS_MAX = 8
"""Protocol versions a hello may offer."""
AGENT_CHARACTERS_MAX = 64
"""Name and version of a peer's program."""

# --- Sharing a connection -------------------------------------------------------------------------------------

SOCKET_BUFFER_MS = 40
"""Bulk is written while the socket has less unsent data than it sends in this time. A vote waits that much longer."""
SOCKET_POLL_MS = 10
"""Interval at which a socket without room is checked again: it must not run empty in between."""
PIECE_BYTES_MIN = 4 * 1024
"""Smallest piece of a large frame: its framing costs 1 %, and it takes 33 ms at 1 Mbit/s."""
PIECE_BYTES_MAX = 2 * 1024 * 1024
"""Largest piece, and the most unsent data in a socket: on a fast link, no ordinary message is split."""
SHORT_BYTES_MAX = 8 * 1024
"""Messages up to this size overtake larger ones: a transaction of 50 records, or 240 ids."""
PUSH_BYTES_MIN = 64 * 1024
PUSH_BYTES_MAX = 8 * 1024 * 1024
"""Bounds of the bulk that is queued for a peer at once, which is otherwise what the link sends in a second."""
LINK_FULL_WAIT_MS = 500
"""A link counts as full if bulk has waited this long for it."""
LINK_FULL_PAUSE_MS = 3_000
"""A full link counts as free again once this time has passed without such a wait."""
PROGRESS_BYTES_MIN = 4 * 1024
"""A request does not time out if this much of a large message has arrived within its timeout."""
ANSWER_MS_MAX = 60_000
"""Longest wait for an answer that keeps arriving: the largest transaction takes this long at 70 kbit/s."""

# --- Contents of messages -------------------------------------------------------------------------------------

TRANSACTIONS_MAX = 1_024
"""Transactions in one message, and ids in one request."""
TRANSACTIONS_BYTES_MAX = 1024 * 1024
"""Size of the transactions in one message, unless it is a single one. A slow link gets smaller messages."""
ANNOUNCE_IDS_MAX = 4_096
"""Ids in an Announce, Stored or NotFound message: 140 kB."""
GET_TRANSACTIONS_MAX = 64
"""Ids in the first request to a peer."""
VOTES_MAX = 256
"""Votes in one message: twelve heights of 21 producers."""
HEADERS_MAX = 256
"""Headers in one answer: at most 3.6 kB each with the certificates of two sets of 21 producers."""
HEADERS_BYTES_MAX = 1024 * 1024
"""Size of the headers in one answer, unless it is a single one."""
BODIES_MAX = 32
"""Block bodies in one request."""
BODIES_BYTES_MAX = 1024 * 1024
"""Size of the bodies in one answer, unless it is a single one."""
PEER_ADDRESSES_MAX = 64
"""Addresses in a Peers message: three times the number of producers."""

# --- Transactions ---------------------------------------------------------------------------------------------

BUNDLE_DELAY_MS = 20
"""Announcements and forwarded votes are collected this long and sent together; it is a fiftieth of a slot."""
ANNOUNCE_DELAY_MS = 30
"""Delay of announcements: nearby peers that have the transaction have sent ``Stored`` by then."""
STORED_PULL_DELAY_MS = 200
"""After ``Stored`` for an unknown transaction, it is requested only if no push arrives within this time and a round
trip, in which TCP repairs a lost packet."""
PULL_TIMEOUT_MS = 3_000
"""If nothing of the requested transactions arrives for this long, another peer is asked."""
PULL_REQUESTS_MAX = 4
"""Open requests for transactions to one peer. Each answer has up to 1 MiB, which fills 130 Mbit/s at 250 ms."""
PULL_REQUESTS_SLOW_MAX = 2
PULL_SLOW_MS = 1_500
"""Open requests to a peer whose last answer took longer than ``PULL_SLOW_MS``. Two keep a slow link busy."""
PULL_REQUESTS_TOTAL_MAX = 16
"""With this many requests open, no peer gets a second one: the answers fill half of ``UNCHECKED_BYTES_MAX``."""
PULL_SECOND_PEER_MS = 1_000
"""If a new block waits for a transaction that was requested this long ago, an idle peer is asked too, once."""
SYNC_SECOND_PEER_MS = 15_000
"""The same for an old block. The node's own link is often the slow one then, and a second copy would only slow it."""
SEAL_UNCONFIRMED_BYTES_MAX = 16 * 1024
"""Size of the new transactions in a block that peers have not confirmed yet. They take 130 ms at 1 Mbit/s."""
SEAL_UNCONFIRMED_SPARSE_BYTES_MAX = 256 * 1024
"""The same for a producer that is not connected to a quorum, as in a ring, where confirmations take several hops."""
SEAL_FULL_LINK_TRANSACTIONS_MAX = 128
"""New transactions in the block of a producer whose own link is full. Their ids take 4.6 kB."""
SEAL_WAIT_MS = 3_000
"""After this, a transaction is sealed without confirmation, unless a producer that lacks it is catching up."""
SEAL_WAIT_MS_MAX = 600_000
"""After this, it is sealed in any case: a producer that is always busy may have refused it."""
CATCHING_UP_MS = 5_000
"""A peer counts as catching up for this long after it confirmed a transaction late."""
CONFIRMATION_LATE_MS = 1_000
"""A confirmation is late if this node has had the transaction for this long."""
BACKLOG_BYTES_MAX = 2 * 1024 * 1024
"""Size of this node's own transactions that wait for full links, beyond which submissions are refused. Sending them to
three peers takes 25 s at 2 Mbit/s."""
BACKLOG_SHORT_BYTES_MAX = 16 * 1024 * 1024
"""The same for submissions of up to ``SHORT_BYTES_MAX``, so that an import does not keep live calls out."""
INVENTORY_ENTRIES_MAX = 262_144
"""Pending transactions in the inventory: half a minute at 8,000 per second, at most about 150 MB."""
OFFERS_PER_PEER_MAX = 32_768
"""Most missing transactions that one peer was the first to announce. Beyond this, its announcements are ignored."""
UNCHECKED_BYTES_MAX = 32 * 1024 * 1024
"""Greatest size of received transactions that wait for their check. Beyond this, none are requested, and unrequested
ones are dropped."""
UNCHECKED_PEER_BYTES_MAX = 20 * 1024 * 1024
"""Beyond this size from one peer, its unrequested transactions are dropped, so that there is room for the others'."""
UNUSABLE_IDS_MAX = 16_384
"""Ids of unusable transactions to remember, so that they are not requested again from each peer."""
UNUSABLE_MS = 60_000
"""After this, an unusable transaction may be requested again: a key may have been admitted meanwhile."""
PEER_UP_IDS_MAX = 65_536
"""Ids of pending transactions that are sent to a new peer: the latest ones."""
STALE_IDS_MAX = 65_536
"""Most ids of final transactions that one peer may announce in ``STALE_MS``. After it was offline, there may be many.
Each is looked up on disk, which takes half a second for all; further unknown ids are ignored."""
STALE_MS = 60_000
"""The period for ``STALE_IDS_MAX``."""

# --- Blocks and votes -----------------------------------------------------------------------------------------

BLOCK_PULL_DELAY_MS = 20
"""A block often arrives before its last transactions; they are requested only after this time."""
BLOCK_RETRY_MS = 1_000
"""After this, a block's missing transactions are requested from all peers; again after twice as long, and so on."""
BLOCK_WAIT_MS = 30_000
"""After this, an incomplete block is dropped; sync fetches it if it is part of the chain."""
BLOCKS_WAITING_MAX = 64
"""Incomplete blocks: one minute. The oldest is dropped first."""
BLOCKS_WAITING_PER_PEER_MAX = 16
"""Most incomplete blocks from one peer."""
BLOCKS_MISSING_PER_PEER_MAX = 65_535
"""Missing transactions of all incomplete blocks from one peer: those of the largest block, about 60 MB. Sync fetches
blocks that are dropped."""
BLOCKS_SEEN_MAX = 1_024
"""Block ids to remember, to detect copies."""
VOTES_SEEN_MAX = 4_096
"""Votes to remember: nearly 200 heights of 21 producers."""
OFFER_DELAY_MS = 200
"""Digests of blocks and votes are collected this long. By then, a peer has what the signer sent it."""
OFFER_AGE_MS_MIN = 100
"""A younger digest waits for the next collection, or peers would request what is still on its way to them."""
OFFERS_MAX = 256
"""Blocks and votes that peers may request by their digests: those of twelve slots with 21 producers."""
DIGEST_BYTES = 12
"""Length of a digest. A producer would need 2^48 attempts within its slot to give two blocks the same one."""
VOTES_TO_NEW_PEER_MAX = 128
"""Latest votes sent to a new peer: on an idle chain there are no others, and it may lack the last certificate."""

# --- Sync -----------------------------------------------------------------------------------------------------

STATUS_INTERVAL_MS = 5_000
"""Interval of Status messages."""
SEEN_INTERVAL_MS = 5_000
"""Interval of Seen messages."""
SEEN_KEYS_MAX = 8
"""Node keys of one member in a Seen message: one is in use, a second during its rotation."""
DECISIONS_MAX = 6
"""Decisions that a node keeps: with the largest rules and all consents they fit into one frame."""
DECISIONS_DELAY_MS = 1_000
"""Changed decisions are sent after this delay, so at most once per second."""
DECISIONS_INTERVAL_MS = 30_000
"""Interval at which all decisions are sent again: a peer that was behind could not process them."""
SKEW_SAMPLES = 4
"""Latest clock comparisons with a peer, of twenty seconds; only the one with the shortest transfer time counts."""
SYMMETRIC_ROUND_TRIP_MS = 400
"""A round trip up to this long is assumed to take equally long in both directions. Any more may be a queue in one."""
SYNC_LAG_BLOCKS = 2
"""Sync begins if a peer is at least this many blocks ahead: one block more is normal while it is being sent."""
SYNC_GRACE_MS = 2_000
"""If a peer is at most one block ahead, its latest block may still arrive by gossip; after this, sync fetches it."""
SYNC_WINDOW_BLOCKS = 256
"""Maximum number of blocks that are downloaded ahead."""
SYNC_WINDOW_BYTES = 16 * 1024 * 1024
"""Size of the downloaded block bodies in memory, beyond which no more are requested."""
SYNC_TRANSACTIONS_WANTED_MAX = 4_096
"""Transactions requested ahead: they are stored on disk."""
SYNC_TIMEOUT_MS = 5_000
"""If nothing of the requested headers or bodies arrives for this long, another peer gets the request."""
SYNC_BODY_REQUESTS_MAX = 3
"""Open requests for bodies to one peer. Together they ask for at most ``BODIES_BYTES_MAX``, or a single body."""
SYNC_COOL_OFF_MS = 10_000
"""A peer that did not answer gets no requests for this long, unless there is no other."""
SYNC_STALL_MS = 5_000
"""After this, the missing transactions of the next block are requested from all peers."""
SYNC_STALLS_MAX = 3
"""How often ``SYNC_STALL_MS`` may pass before another leader is chosen: the leader may have invented the block."""
SYNC_FORKS_MAX = 3
"""How often a leader may switch branches before another one is chosen."""
SYNC_BAD_BLOCKS_MAX = 256
"""Ids of invalid blocks to remember, so that their branches are not downloaded again."""

# --- Snapshots ------------------------------------------------------------------------------------------------

SNAPSHOT_KEY_BYTES_MAX = 256
"""Key of a row: the longest has the ids of two members."""
SNAPSHOT_PART_BYTES = 1024 * 1024
"""Size of one part: at a round trip of 250 ms, a snapshot arrives at up to 33 Mbit/s."""
SNAPSHOT_ROWS_MAX = SNAPSHOT_PART_BYTES // 8 + 1
"""Rows in one part: each counts 8 bytes more than its contents, so that there are not a million empty ones."""
SNAPSHOT_BYTES_PER_S = 32 * 1024 * 1024
"""Rate for all joining peers together: at most a third of a core, and a quarter of 1 Gbit/s."""
SNAPSHOT_PEERS_MAX = 4
"""Peers served at the same time, which share the rate."""
SNAPSHOT_SHARED_MS = 60_000
"""A snapshot that is younger than this is used for further peers."""
SNAPSHOT_IDLE_MS = 30_000
"""A snapshot that nobody read for this long is closed: it keeps deleted rows on the disk."""
SNAPSHOT_AGE_MS = HOUR_MS
"""Greatest age of a snapshot: it is then closed, even if a peer still reads it."""
SNAPSHOT_RECORDS_PER_S = 200_000
"""A snapshot's greatest age and idle time each grow by a second for this many record keys. The age counts all keys, to
allow for a peer at a tenth of the rate. The idle time counts the keys of the busiest day, which the peer verifies
between two requests."""
SNAPSHOT_BEHIND_BLOCKS = 1_000
"""A snapshot may be this much older than the final height in the sender's status: the rest is synced quickly."""
SNAPSHOT_ANSWER_MS = 15_000
"""If nothing of a requested snapshot or part arrives for this long, another peer is asked."""
SNAPSHOT_RETRY_MS = 10_000
"""After this, a peer that refused to send a snapshot is asked again."""

# --- Calls ----------------------------------------------------------------------------------------------------

SEALED_BYTES_MIN = 128 + 16
"""Minimum of an encrypted message: the padded text, and the tag of AES-GCM."""
SEALED_BYTES_MAX = 2_048 + 16
"""Maximum of an encrypted message; one about a call has about a hundred bytes."""
CARDS_MAX = 32
"""Call-key certificates (``CallKeyCertificate``) in one message: their signatures take 3 ms to check."""
CARDS_PER_MEMBER_MAX = 8
"""Most nodes of one member that can receive messages about calls."""
CARD_LIFE_MS_MAX = 26 * HOUR_MS
"""A call key is replaced every day, and valid for an hour longer; another hour allows for clock skew."""
CARD_AHEAD_MS_MAX = 60_000
"""A certificate may be dated this far in the future, because of clock skew."""
CARDS_BURST_MAX = 64
"""Burst of new certificates from one member: its nodes may restart often during setup."""
CARDS_REFILL_MS = 30_000
"""After a burst, one new certificate of a member is accepted in each period of this length."""
CARDS_INTERVAL_MS = 300_000
"""Interval at which all certificates are sent again, in case some were refused."""
CALL_MESSAGES_PER_S = 2_500
"""Rate per peer and per member: enough for 1,000 calls per second, which take a tenth of a core."""
CALL_MESSAGES_BURST_MAX = 5_000
"""Burst: two seconds of that rate."""
CALL_MESSAGES_SENT_PER_S = 2_000
"""Rate at which messages are sent to one peer; lower, because they may arrive in bursts."""
CALL_MESSAGES_SENT_BURST_MAX = 3_000
"""Burst: one and a half seconds of that rate."""
CALL_PAUSE_MS = 10
"""Pause before the next message of a peer that exceeds the rate."""
RELAYED_PER_S = 500
"""Rate of messages forwarded for one peer."""
RELAYED_BURST_MAX = 1_000
"""Burst: two seconds of that rate."""
NEXT_HOPS_MAX = 2
"""Most peers that get a message about a call to forward it, if its addressee is not connected. They belong to different
members."""
URGENT_MESSAGES_MAX = 1_024
"""Messages about calls that wait for a slow peer; further ones are dropped."""

NOTICE_BYTES_MAX = 1_024
"""Maximum size of one notice (data that a member publishes); a user's registration with signature takes a third."""
NOTICE_LIFE_MS_MAX = HOUR_MS
"""Maximum lifetime of a notice: an outdated registration expires within an hour."""
NOTICES_MAX = 32
"""Notices in one message: their signatures take 3 ms to check."""
NOTICE_OVERHEAD_BYTES = 512
"""Memory that each notice takes in addition to its own bytes."""
NOTICES_BYTES_PER_MEMBER = 16 * 1024 * 1024
"""Notices of one member: 20,000 of 300 bytes."""
NOTICES_BYTES_MAX = 128 * 1024 * 1024
"""Notices of all members, who share it equally if there are more than eight."""
NOTICES_PER_S = 10
"""Rate of new notices per member: 20,000 users, each published every half an hour."""
NOTICES_BURST_MAX = 1_000
"""Burst of new notices: many users may register at the same time."""
NOTICES_INTERVAL_MS = 60_000
"""Interval of NoticeDigests messages."""
NOTICE_DIGESTS_MIN_MS = 20_000
"""Minimum interval at which a peer's NoticeDigests are processed: with a thousand members this takes milliseconds."""
NOTICES_RETRY_MS = 30_000
"""After this, a group of notices that is still incomplete is requested again."""
NOTICES_WANTED = 500
"""Most notices to request per second: checking their signatures takes a twentieth of a core."""
NOTICE_ANSWERS_BURST_MAX = 10
"""Burst of answered requests per peer."""

# --- Penalties ------------------------------------------------------------------------------------------------

REJECT_SCORE = 25
"""Points for an invalid message: four in quick succession lead to a ban."""
BAN_SCORE = 100
"""Score at which a peer is banned."""
SCORE_DECAY_MS = 60_000
"""A point is forgiven each minute."""
BAN_MS = 600_000
"""Duration of a ban; short, because members are known, and most violations are bugs."""
SCORED_PEERS_MAX = 1_024
"""Peers whose points are remembered: more than there are members."""

WASTED_PERCENT = 5
"""Share of a core that one peer may waste with useless messages; honest peers need a hundredth of it."""
WASTED_BURST_MS = 1_000
"""Burst: a peer that was offline announces thousands of transactions that are final already."""
ANSWERS_DIVISOR = 10
"""The time for answering a peer's requests counts only a tenth as wasted, because a peer that syncs requests
everything."""
PING_PAUSE_MS = 2
"""Pause after a ping; an honest peer sends at most twelve per minute."""
ADDRESSES_PAUSE_MS = 10
"""Pause after a Peers message; an honest peer sends one whenever another connects."""

# --- Connections ----------------------------------------------------------------------------------------------

PEERS_MAX = 64
"""Maximum of connections: three times the number of producers. Beyond this, a candidate replaces another peer."""
HANDSHAKES_MAX = 32
"""Concurrent handshakes; beyond this, the oldest is aborted. Limits the memory used before authentication."""
HANDSHAKE_TIMEOUT_MS = 5_000
"""Timeout for a handshake, which has four short messages."""
NONCES_MAX = 4_096
"""Nonces to remember, to detect replayed hellos."""
OUTBOX_MESSAGES_MAX = 4_096
"""Messages queued for a peer; beyond this, it is disconnected."""
OUTBOX_BYTES_MAX = 32 * 1024 * 1024
"""Bytes queued for a peer: eight of the largest frames."""
INBOX_TURN_MESSAGES = 16
"""Messages read from one peer before other peers are read."""
REQUESTS_WAITING_MAX = 12
"""Unanswered requests of one peer; beyond this, nothing more is read from it. An honest peer has at most ten."""
PING_AFTER_MS = 5_500
"""A peer that has been silent for this long is pinged. It should have sent its status, but may wait for its disk."""
PING_TIMEOUT_MS = 3_000
"""If it stays silent for this much longer, the connection is dead. TCP has repeated a lost packet twice by then."""
LOSS_WINDOW_MS = 60_000
"""The share of lost packets is measured over one to two periods of this length."""
CONNECT_TIMEOUT_MS = 5_000
"""Timeout for TCP and TLS when dialling, which take two round trips.

The kernel repeats its first packet after one second and after three, so with this timeout, packets are at most two
seconds apart. Later repetitions would be ever rarer.
"""
DIAL_TIMEOUT_MS = 10_000
"""Timeout for all of dialling, from the look-up of the name to the open WebSocket."""
CLOSE_TIMEOUT_MS = 1_000
"""Timeout for closing a connection."""
BACKOFF_MIN_MS = 200
"""Delay before a lost peer is dialled again; it grows with each failure."""
BACKOFF_MAX_MS = 2_000
"""Longest time between two attempts to dial, plus or minus half: the network recovers within a few slots."""
DIALS_MAX = 64
"""Addresses to dial, configured or received from peers."""

# --- Relays ---------------------------------------------------------------------------------------------------

TUNNEL_DELAY_MS = 1_000
"""Delay before a tunnel is opened, plus or minus half: a direct connection is preferred."""
TUNNEL_SILENCE_MS = 20_000
"""A tunnel without a message for this long is closed: an honest peer sends its status four times as often."""
TUNNEL_QUEUED_BYTES_MAX = 1024 * 1024
"""A tunnel's messages wait while this much is queued for its relay."""
RELAY_QUEUED_BYTES_MAX = OUTBOX_BYTES_MAX // 4
"""A relay ends a tunnel if this much is queued for its target, long before it would disconnect the target."""
TUNNEL_WAITING_BYTES_MAX = OUTBOX_BYTES_MAX
"""Unread messages in all tunnels through one relay; beyond this, the tunnel with the most is closed."""
TUNNEL_MESSAGE_OVERHEAD_BYTES = OUTBOX_BYTES_MAX // OUTBOX_MESSAGES_MAX // 2
"""Added to the size of each message for these three limits, which thereby limit the number of messages too."""
