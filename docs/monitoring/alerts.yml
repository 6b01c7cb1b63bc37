# Severity "page" wakes the on-call operator; "ticket" can wait until morning.
# docs/operate/runbook.md explains each alert. To test the rules: promtool test rules alerts-test.yml
groups:
  - name: ledgerd
    rules:
      - alert: LedgerNodeDown
        expr: up{job="ledgerd"} == 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "Node {{ $labels.instance }} is down"
          description: "Check the process and its log. The chain keeps running as long as a quorum of nodes is up. See docs/operate/runbook.md, A program is down."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerFinalityStalled
        expr: ledgerd_final_age_seconds > 60 and ledgerd_pool_records > 0 unless on (instance, job, chain) ledgerd_sync{state="syncing"} == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has pending records, but no block has become final for {{ $value | humanizeDuration }}"
          description: "Run ledgerctl doctor against all nodes to find the producers that are not voting, and start them. See docs/operate/runbook.md, Nothing becomes final."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerNodeBehind
        expr: ledgerd_sync_behind_blocks > 0
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} blocks behind and is not catching up"
          description: "Check its peers with ledgerctl doctor, and search the log for 'peer connection failed' and 'peer message rejected'. See docs/operate/runbook.md, A node is cut off, or behind."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-is-cut-off-or-behind"

      - alert: LedgerTooFewPeers
        expr: ledgerd_peers < ledgerd_quorum - 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} peers, too few to reach a quorum"
          description: "Check the peers option and the firewall, and search the log for 'peer connection failed'. See docs/operate/runbook.md, A node is cut off, or behind."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-is-cut-off-or-behind"

      - alert: LedgerNotSigning
        expr: ledgerd_signing{state="clear"} == 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} is not voting or not sealing blocks"
          description: "Run ledgerctl status to see the reason and when signing will resume. Fault tolerance is reduced, so do not stop another producer. See docs/operate/runbook.md, A node does not sign."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-does-not-sign"

      - alert: LedgerVoterSilent
        expr: ledgerd_final_height - on (instance, job, chain) group_right () ledgerd_last_vote_height > 10
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.producer }} has not voted for {{ $value }} blocks, according to {{ $labels.instance }}"
          description: "Fault tolerance is reduced. Run ledgerctl doctor to check whether the producer's node is connected, and notify its operator. See docs/operate/runbook.md, Nothing becomes final."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerClockOff
        expr: abs(ledgerd_clock_skew_seconds) > ledgerd_slot_length_seconds / 4
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The clock on {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: "Fix NTP and leave the node running. It stops sealing blocks if the skew exceeds half a slot. See docs/operate/runbook.md, The clock is wrong."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-clock-is-wrong"

      - alert: LedgerGuardInFuture
        expr: ledgerd_sealing_locked_until_timestamp_seconds > 0
        for: 3m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} cannot seal a block before {{ $value | humanizeTimestamp }}"
          description: "Its clock was ahead when it sealed a block, or is behind now. A restart does not help. See docs/operate/runbook.md, A guard lies in the future."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-guard-lies-in-the-future"

      - alert: LedgerElectionWouldHalt
        expr: ledgerd_election_would_halt == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The next election would halt the chain, according to {{ $labels.instance }}"
          description: "Too few producers of the next voting set are up. Run ledgerctl doctor to find them, and start them or undo the change before the election. See docs/operate/runbook.md, The next election would halt the chain."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-next-election-would-halt-the-chain"

      - alert: LedgerFaultProven
        expr: increase(ledgerd_faults_proven_total[10m]) > 0
        labels:
          severity: page
        annotations:
          summary: "A producer was proven faulty: {{ $labels.fault }}"
          description: "Run ledgerctl evidence to identify the key. If it is yours, stop the second process or restored copy that is using it. See docs/operate/runbook.md, A producer is proven faulty."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-producer-is-proven-faulty"

      - alert: LedgerHardwareKeyFailing
        expr: ledgerd_hardware_key_up == 0 or increase(ledgerd_hardware_key_missed_total[1m]) > 0
        for: 2m # a single late signature costs one slot, and needs nobody
        labels:
          severity: page
        annotations:
          summary: "The hardware token of {{ $labels.instance }} is missing, failing or too slow"
          description: "The log gives the reason. Signing resumes automatically, and no acknowledged calls are lost. See docs/operate/runbook.md, A hardware token does not sign."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-hardware-token-does-not-sign"

      - alert: LedgerDiskFull
        expr: ledgerd_disk_full == 1
        labels:
          severity: page
        annotations:
          summary: "The disk on {{ $labels.instance }} is full"
          description: "Free some space. The node resumes automatically, and no acknowledged records are lost. See docs/operate/runbook.md, The disk is full."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerStoreDamaged
        expr: ledgerd_store_damaged == 1
        for: 30m # most damage is repaired automatically within seconds; an index takes longer
        labels:
          severity: page
        annotations:
          summary: "The store on {{ $labels.instance }} is damaged"
          description: "Automatic repair has not succeeded yet. Check the log for the affected file and the reason for the delay. See docs/operate/runbook.md, The disk is damaged."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-damaged"

      - alert: LedgerStoreRefuses
        expr: sum by (instance, job, chain) (rate(ledgerd_ingest_requests_total{status=~"5.."}[5m])) > 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} keeps refusing records"
          description: "Check the log and ledgerctl status. Agents queue records and try other nodes; other senders must retry. See docs/operate/runbook.md, A node refuses or delays records."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerDiskFillsUp
        expr: predict_linear(ledgerd_disk_free_bytes[6h], 14 * 86400) < 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "The disk on {{ $labels.instance }} will be full within two weeks at the current rate"
          description: "Add space or archive old blocks. Plan for the records of all members, not only your own. See docs/operate/runbook.md, The disk is full."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerAllowanceNearlyUsed
        expr: ledgerd_allowance_used_bytes > 0.8 * ledgerd_allowance_bytes
        labels:
          severity: ticket
        annotations:
          summary: "The member running {{ $labels.instance }} has used over 80 % of its daily allowance for {{ $labels.part }}"
          description: "Once it runs out, records are queued until midnight UTC. If the traffic is genuine, propose a higher allowance; otherwise a submit key may have been stolen. See docs/operate/runbook.md, A member has used up its daily allowance."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-member-has-used-up-its-daily-allowance"

      - alert: LedgerCertificateExpires
        expr: >-
          ledgerd_certificate_remaining_seconds < 14 * 86400
          and ledgerd_certificate_remaining_seconds < ledgerd_certificate_lifetime_seconds / 4
        labels:
          severity: ticket
        annotations:
          summary: "The {{ $labels.option }} of {{ $labels.instance }} expires soon, or has expired"
          description: "Replace the certificate and its key, and send SIGHUP to the program. See docs/operate/runbook.md, Set-up that needs attention."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

      - alert: LedgerDiskRots
        expr: ledgerd_scrub_damaged > 0 or ledger_agent_vault_damaged > 0
        for: 1h # allows time for the repair from peers
        labels:
          severity: ticket
        annotations:
          summary: "Corrupt data was found on the disk of {{ $labels.instance }}"
          description: "The data could not be repaired from peers. Run ledgerctl doctor to see the affected files and how to repair them. See docs/operate/runbook.md, The disk is damaged."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-damaged"

      - alert: LedgerSlotsMissed
        expr: >-
          increase(ledgerd_slots_missed_total[15m])
          > increase(ledgerd_slots_sealed_total[15m])
          unless on (instance, job, chain) max_over_time(ledgerd_slots_per_block[15m]) > 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.producer }} is missing most of its slots, according to {{ $labels.instance }}"
          description: "Check that the producer's node is up and in sync, and that its clock is correct. A producer that misses over half of its slots in an epoch is ranked last in the next election. See docs/operate/runbook.md, Nothing becomes final."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerSetChangeStuck
        expr: ledgerd_voting_set_changing == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "A voting set change has been pending for 30 minutes, according to {{ $labels.instance }}"
          description: "Both the old and the new set need a quorum. Run ledgerctl producers to list both sets, and ledgerctl doctor to find the producers that are not voting. See docs/operate/runbook.md, Nothing becomes final."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerFinalitySlow
        expr: >-
          histogram_quantile(0.95,
          sum by (instance, job, chain, le) (rate(ledgerd_finality_seconds_bucket[10m])))
          > on (instance, job, chain) (10 * ledgerd_slot_length_seconds)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Finality on {{ $labels.instance }} takes {{ $value | humanizeDuration }} (95th percentile)"
          description: "One or two slots is normal. Check for missed slots, event loop lag and slow links between producers. See docs/operate/runbook.md, Nothing becomes final."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerVotesSlow
        expr: ledgerd_slots_per_block > 1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Votes take longer than a slot to reach {{ $labels.instance }}, so only one slot in {{ $value }} has a block"
          description: "Records become final later. Run ledgerctl doctor, which says whether the network or the nodes are the cause. See docs/operate/runbook.md, Votes are slow."
          runbook_url: "https://wiki.example/ledgerd/runbook#votes-are-slow"

      - alert: LedgerEventLoopSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, job, chain, le) (rate(ledgerd_event_loop_lag_seconds_bucket[5m])))
          > on (instance, job, chain) (ledgerd_slot_length_seconds / 4)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} is overloaded: event loop lag is {{ $value | humanizeDuration }}"
          description: "The node's blocks and votes are delayed. Give it a dedicated core, and spread submissions across other nodes. See docs/operate/runbook.md, A node refuses or delays records."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerCallsDiverted
        expr: sum by (instance, job, chain) (increase(ledgerd_call_alarms_total{kind="call-not-arrived"}[10m])) > 5
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} calls were answered without reaching the callee's carrier"
          description: "GET /v1/calls/alarms lists the calls and their route. Stop using that route. See docs/operate/runbook.md, Calls are diverted or forged."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerCallAlarm
        expr: sum by (instance, job, chain, kind) (increase(ledgerd_call_alarms_total[15m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} raised {{ $value | humanize }} {{ $labels.kind }} alarms"
          description: "GET /v1/calls/alarms lists the calls. See docs/operate/runbook.md, Calls are diverted or forged."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerCallersForged
        expr: sum by (instance, job, chain) (increase(ledgerd_calls_total{verdict="contradicted"}[15m])) > 20
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} received {{ $value | humanize }} calls with forged caller numbers"
          description: "Check which interconnections these calls arrive on. If all the numbers belong to one carrier, ask whether its proxies announce calls. See docs/operate/runbook.md, Calls are diverted or forged."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerVerdictsSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, job, chain, le) (rate(ledgerd_call_verdict_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Call verdicts on {{ $labels.instance }} take {{ $value | humanizeDuration }}, which exceeds the proxy timeout"
          description: "Give the node a dedicated core, or submit records to another node. See docs/operate/runbook.md, Calls are diverted or forged."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerCallProtectionImpaired
        expr: max by (instance, job, chain) (ledgerd_call_protection_impaired) == 1
        for: 5m # a restart or a short peak passes by itself
        labels:
          severity: ticket
        annotations:
          summary: "Protection against forged calls is off or reduced on {{ $labels.instance }}"
          description: "Run ledgerctl doctor to see the cause and the fix. See docs/operate/runbook.md, Forged calls may pass."
          runbook_url: "https://wiki.example/ledgerd/runbook#forged-calls-may-pass"

      - alert: LedgerPeerLies
        expr: sum by (instance, job, chain, reason) (increase(ledgerd_rejected_total[15m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "A peer of {{ $labels.instance }} sent invalid data: {{ $labels.reason }}"
          description: "Search the log for 'rejected' to identify the peer, and notify its operator. See docs/operate/runbook.md, A peer sends false or useless data."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-peer-sends-false-or-useless-data"

      - alert: LedgerPeerBanned
        expr: ledgerd_peers_banned + ledgerd_banned_by_members > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has banned a peer, or is banned by one"
          description: "The doctor names the member and the reason. See docs/operate/runbook.md, A peer sends false or useless data."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-peer-sends-false-or-useless-data"

      - alert: LedgerLinkFull
        expr: ledgerd_peer_link_full_seconds > 900
        labels:
          severity: ticket
        annotations:
          summary: "The link between {{ $labels.instance }} and {{ $labels.member }} has been full for {{ $value | humanizeDuration }}"
          description: "Unless a node is importing or catching up, one of them needs more bandwidth. See docs/operate/runbook.md, A link is full or loses packets."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-link-is-full-or-loses-packets"

      - alert: LedgerDiskSlow
        expr: rate(ledgerd_disk_sync_seconds_sum[5m]) / rate(ledgerd_disk_sync_seconds_count[5m]) > ledgerd_slot_length_seconds / 10
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "A durable write on {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: "Find what else uses the disk, or move the data to a faster one. See docs/operate/runbook.md, The disk is slow."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-slow"

      - alert: LedgerPlaintextPeer
        expr: ledgerd_peers_plaintext > 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} remote peers without TLS"
          description: "Enable TLS, unless the connections use an encrypted tunnel. See docs/operate/runbook.md, Set-up that needs attention."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

      - alert: LedgerVersionsDiffer
        expr: count(count by (version) (ledgerd_build_info)) > 1
        for: 1d
        labels:
          severity: ticket
        annotations:
          summary: "Nodes are running {{ $value }} different versions"
          description: "Find the older nodes with ledgerctl doctor, and finish the upgrade. See docs/operate/runbook.md, Set-up that needs attention."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

  # Multiwindow burn rates, after the SRE Workbook's chapter "Alerting on SLOs". A short window without calls does not end an
  # alert, because some sources deliver in batches. A multiple of a generous limit could never be reached, so 75 % is enough.
  # Every node counts the same calls, so an alert has neither the node nor the window as a label, and is one ticket.
  - name: service-levels
    rules:
      - alert: LedgerLevelFastBurn
        expr: >-
          max by (job, chain, level, member) (
          (ledgerd_level_recent_bad_calls{window="1h"} / ledgerd_level_recent_covered_calls{window="1h"}
          > on (instance, job, chain, level) group_left () (14.4 * ledgerd_level_limit_ratio < 0.75 or clamp_min(ledgerd_level_limit_ratio, 0.75))
          and ledgerd_level_recent_bad_calls{window="1h"} >= 10
          unless ignoring (window) ledgerd_level_recent_bad_calls{window="5m"} / ledgerd_level_recent_covered_calls{window="5m"}
          <= on (instance, job, chain, level) group_left () (14.4 * ledgerd_level_limit_ratio < 0.75 or clamp_min(ledgerd_level_limit_ratio, 0.75)))
          or ignoring (window)
          (ledgerd_level_recent_bad_calls{window="6h"} / ledgerd_level_recent_covered_calls{window="6h"}
          > on (instance, job, chain, level) group_left () (6 * ledgerd_level_limit_ratio < 0.75 or clamp_min(ledgerd_level_limit_ratio, 0.75))
          and ledgerd_level_recent_bad_calls{window="6h"} >= 10
          unless ignoring (window) ledgerd_level_recent_bad_calls{window="30m"} / ledgerd_level_recent_covered_calls{window="30m"}
          <= on (instance, job, chain, level) group_left () (6 * ledgerd_level_limit_ratio < 0.75 or clamp_min(ledgerd_level_limit_ratio, 0.75)))
          )
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanizePercentage }} of the recent calls of {{ $labels.member }} are bad for the level {{ $labels.level }}"
          description: "At this rate, the month's allowance lasts less than five days. The Service levels page lists the bad calls by day. See docs/operate/runbook.md, A service level is at risk."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-service-level-is-at-risk"

      - alert: LedgerLevelSlowBurn
        expr: >-
          max by (job, chain, level, member) (
          (ledgerd_level_recent_bad_calls{window="3d"} / ledgerd_level_recent_covered_calls{window="3d"}
          > on (instance, job, chain, level) group_left () ledgerd_level_limit_ratio
          and ledgerd_level_recent_bad_calls{window="3d"} >= 10
          unless ignoring (window) ledgerd_level_recent_bad_calls{window="6h"} / ledgerd_level_recent_covered_calls{window="6h"}
          <= on (instance, job, chain, level) group_left () ledgerd_level_limit_ratio)
          )
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.member }} in the last three days are bad for the level {{ $labels.level }}"
          description: "At this rate, the month will end in a breach. The Service levels page lists the bad calls by day. See docs/operate/runbook.md, A service level is at risk."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-service-level-is-at-risk"

      - alert: LedgerLevelBreached
        expr: >-
          max by (job, chain, level, member) (ledgerd_level_breached) == 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.member }} is in breach of the level {{ $labels.level }} this month"
          description: "The share of bad calls is above the limit. The Service levels page lists the bad calls by day. See docs/operate/runbook.md, A service level is at risk."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-service-level-is-at-risk"

      - alert: LedgerPartnerSilent
        expr: >-
          ledgerd_pair_silence_seconds > 1800
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.partner }} has recorded none of your calls with it for {{ $value | humanizeDuration }}"
          description: "Its CDRs may no longer reach its node. See docs/operate/runbook.md, A partner's records stop or disagree."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-partners-records-stop-or-disagree"

      - alert: LedgerPartnerDisagrees
        expr: >-
          (sum by (job, instance, chain, partner) (ledgerd_pair_calls{outcome=~"differing|only_ours|only_theirs"}) >= 5)
          / sum by (job, instance, chain, partner) (ledgerd_pair_calls{outcome=~"paired|differing|only_ours|only_theirs"}) > 0.02
          unless on (job, instance, chain, partner) ledgerd_pair_silence_seconds > 1800
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanizePercentage }} of the last day's calls with {{ $labels.partner }} differ, or are at only one member"
          description: "The Pairs page lists them with both records. See docs/operate/runbook.md, A partner's records stop or disagree."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-partners-records-stop-or-disagree"

  - name: ledger-agent
    rules:
      - alert: LedgerAgentDown
        expr: up{job="ledger-agent"} == 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "Agent {{ $labels.instance }} is down"
          description: "Check the agent's log. In the meantime, proxies queue their CDRs if they are configured to do so. See docs/operate/runbook.md, A program is down."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerAgentNoRoom
        expr: ledger_agent_has_room == 0
        labels:
          severity: page
        annotations:
          summary: "Agent {{ $labels.instance }} is refusing CDRs because its disk is nearly full"
          description: "Free some space. Proxies queue their CDRs in the meantime. See docs/operate/runbook.md, The disk is full."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerAgentWatchFailing
        expr: ledger_agent_watch_failing == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "Agent {{ $labels.instance }} cannot read from watch.{{ $labels.watch }}"
          description: "Check the agent's log for a missing directory, a permission error or a full disk. See docs/operate/runbook.md, The agent cannot read its files or topics."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-agent-cannot-read-its-files-or-topics"

      - alert: LedgerCallsStuck
        expr: >-
          (ledgerd_service_oldest_call_age_seconds > 300 or ledgerd_oldest_call_age_seconds{chain=""} > 300)
          unless on (instance) ledger_agent_oldest_age_seconds > 300
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "A call that {{ $labels.instance }} acknowledged has been on its way for {{ $value | humanizeDuration }}"
          description: "The call is kept, but is not final or not in its account. Run ledgerctl doctor to find the cause. See docs/operate/runbook.md, Calls are stuck."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-stuck"

      - alert: LedgerCallsUnrecordable
        expr: ledgerd_unrecordable_records > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} calls that {{ $labels.instance }} acknowledged can no longer be recorded"
          description: "The node has kept their records, and its log gives the reason for each. See docs/operate/runbook.md, Calls are stuck."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-stuck"

      - alert: LedgerAgentStuck
        expr: ledger_agent_oldest_age_seconds > 300
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "A CDR on agent {{ $labels.instance }} has been pending for {{ $value | humanizeDuration }}"
          description: "The CDR stays queued until it is too old for the chain to accept. Run ledgerctl doctor NODE... AGENT to check finality and the agent's connections. See docs/operate/runbook.md, Records wait at the agent."
          runbook_url: "https://wiki.example/ledgerd/runbook#records-wait-at-the-agent"

      - alert: LedgerAgentSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, job, chain, le) (rate(ledger_agent_ingest_duration_seconds_bucket[5m])))
          > 1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} takes {{ $value | humanizeDuration }} to respond (99th percentile)"
          description: "A few milliseconds is normal. Proxies queue their CDRs in the meantime. Check for slow disk syncs or an overloaded machine. See docs/operate/runbook.md, A node refuses or delays records."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerHandingOnFailing
        expr: ledgerd_handing_on_failing == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "Node {{ $labels.instance }} cannot publish final records to Kafka"
          description: "Check the node's log. The node keeps retrying, and no records are lost. See docs/operate/runbook.md, Final records do not reach Kafka."
          runbook_url: "https://wiki.example/ledgerd/runbook#final-records-do-not-reach-kafka"

      - alert: LedgerAgentDeadLetters
        expr: ledger_agent_dead_letters > 0
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} has {{ $value }} dead letters"
          description: "Run ledgerctl dead list to see why each CDR was refused. See docs/operate/runbook.md, CDRs were refused."
          runbook_url: "https://wiki.example/ledgerd/runbook#cdrs-were-refused"

      - alert: LedgerAgentFileFailed
        expr: increase(ledger_agent_watch_files_total{outcome="failed"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} had errors reading from {{ $labels.watch }}"
          description: "Look in failed/ for the file and its errors. If the source is a followed file or a Kafka topic, unread data was removed by rotation or retention. See docs/operate/runbook.md, CDRs were refused."
          runbook_url: "https://wiki.example/ledgerd/runbook#cdrs-were-refused"

      - alert: LedgerAgentWatchGap
        expr: ledger_agent_watch_state{state="gap"} == 1
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} has lost calls of watch.{{ $labels.watch }}"
          description: "Run ledgerctl doctor for the cause, import the missing CDRs, and run ledgerctl resent. See docs/operate/runbook.md, A source is behind or has a gap."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-source-is-behind-or-has-a-gap"

      - alert: LedgerAgentWatchBehind
        expr: ledger_agent_watch_state{state="behind"} == 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} is not catching up with watch.{{ $labels.watch }}"
          description: "Messages, rows or files stay unread, and may be deleted before they are read. See docs/operate/runbook.md, A source is behind or has a gap."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-source-is-behind-or-has-a-gap"

      - alert: LedgerWorkerDown
        expr: ledgerd_service_worker_up == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} is down or failing"
          description: "Any other workers take over its partitions. Run ledgerctl worker list. See docs/operate/runbook.md, A source is behind or has a gap."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-source-is-behind-or-has-a-gap"

      - alert: LedgerAgentPacketsLost
        expr: increase(ledger_agent_watch_packets_total{outcome="lost"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Agent {{ $labels.instance }} is dropping packets on {{ $labels.watch }}"
          description: "Calls may be missing. Increase the receive buffer, or give the agent a dedicated core. See docs/operate/runbook.md, Set-up that needs attention."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

  - name: ledger-settle
    rules:
      - alert: LedgerSettleDown
        expr: up{job="ledger-settle"} == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The settlement service on {{ $labels.instance }} is down"
          description: "Check the log and restart the service, which resumes where it stopped. See docs/operate/runbook.md, A program is down."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerSettleStuck
        expr: time() - ledger_settle_caught_up_timestamp_seconds > 600
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The settlement service on {{ $labels.instance }} has been behind the chain for {{ $value | humanizeDuration }}"
          description: "Check the service's log for an unreachable node or agent, or an unavailable encrypted message. See docs/operate/runbook.md, Settlement stands still."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleDifference
        expr: ledger_settle_difference > 0.02 * ledger_settle_charged
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Calls with {{ $labels.partner }} in the last day differ by {{ $value }} {{ $labels.currency }}, which is over 2 % of the charges"
          description: "The explorer's Settlement pages show the trunks and destinations responsible. See docs/operate/runbook.md, Settlement stands still."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleAnswerDue
        expr: ledger_settle_answer_due_seconds < 3 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizeDuration }} left to respond to a dispute"
          description: "Run ledgerctl dispute list to find the dispute, and ledgerctl dispute show to see what happens if you do not respond. See docs/operate/runbook.md, Settlement stands still."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleAlertLost
        expr: increase(ledger_settle_alerts_total{outcome!="sent"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "The settlement service on {{ $labels.instance }} could not deliver an alert"
          description: "The service's log contains the alert and the webhook's error. See docs/operate/runbook.md, Settlement stands still."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

  - name: ledgerd-serve
    rules:
      - alert: LedgerChainFailed
        expr: ledgerd_service_chain_up == 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Chain {{ $labels.chain }} or its settlement service is not running on {{ $labels.instance }}"
          description: "Run ledgerctl doctor to find the cause. Calls for this chain are held in the meantime. See docs/operate/runbook.md, Calls wait for a partner."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-wait-for-a-partner"

      - alert: LedgerChainBlocked
        expr: ledgerd_service_chain_blocked == 1
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "Chain {{ $labels.chain }} on {{ $labels.instance }} needs your action ({{ $labels.reason }})"
          description: "Run ledgerctl doctor to see the cause and the fix. See docs/operate/runbook.md, Calls wait for a partner."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-wait-for-a-partner"

      - alert: LedgerCallsWaiting
        expr: ledgerd_service_waiting_age_seconds > 7 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Calls with {{ $labels.partner }} that ended {{ $value | humanizeDuration }} ago are still being held"
          description: "Run ledgerctl doctor to see why the calls are being held. See docs/operate/runbook.md, Calls wait for a partner."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-wait-for-a-partner"

  - name: record-window
    rules:
      - alert: LedgerCallsExpiring
        expr: >-
          ledger_agent_window_left_seconds < 14 * 86400
          or ledgerd_service_window_left_seconds < 14 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Pending calls on {{ $labels.instance }} will expire within two weeks"
          description: "Run ledgerctl doctor to see when the calls expire and why they are pending. See docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"

      - alert: LedgerCallsAboutToExpire
        expr: >-
          ledger_agent_window_left_seconds < 3 * 86400
          or ledgerd_service_window_left_seconds < 3 * 86400
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "Pending calls on {{ $labels.instance }} have expired or will expire within three days"
          description: "Expired calls become dead letters and are not billed. See docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"

      - alert: LedgerUnassignedCallsExpiring
        expr: ledgerd_service_unassigned_left_seconds < 14 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Calls on unassigned trunks on {{ $labels.instance }} will expire within two weeks"
          description: "Run ledgerctl trunks list, and assign each trunk to its partner, or to your own carrier if it does not belong to a partner. See docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"
