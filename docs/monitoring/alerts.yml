# Severity page wakes somebody, ticket can wait until the morning.
# docs/reference/metrics.md explains each rule, and alerts-test.yml tests it: promtool test rules alerts-test.yml
groups:
  - name: ledgerd
    rules:
      - alert: LedgerNodeDown
        expr: up{job="ledgerd"} == 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Check whether the process runs, and the end of its log. The chain continues while a quorum is up. docs/start/install.md, Start and stop."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerFinalityStalled
        expr: ledgerd_final_age_seconds > 60 and ledgerd_pool_records > 0 unless on (instance, job, chain) ledgerd_sync{state="syncing"} == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }}: records are waiting and nothing has become final for {{ $value | humanizeDuration }}"
          description: "Run ledgerctl doctor with the addresses of all nodes: it says who does not vote. Start the missing producers; nothing else is needed. docs/operate/troubleshooting.md, The node lags."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerNodeBehind
        expr: ledgerd_sync_behind_blocks > 0
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} blocks and does not catch up"
          description: "Check the peers with ledgerctl doctor, and look for 'peer connection failed' and 'peer message rejected' in the log. docs/operate/troubleshooting.md, The node lags."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-is-cut-off-or-behind"

      - alert: LedgerTooFewPeers
        expr: ledgerd_peers < ledgerd_quorum - 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} peers, which is too few to see finality"
          description: "Check its option peers, the firewall, and the lines with 'peer connection failed' in its log. docs/operate/troubleshooting.md, The node lags."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-is-cut-off-or-behind"

      - alert: LedgerNotSigning
        expr: ledgerd_signing{state="clear"} == 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} does not vote, or seals no blocks"
          description: "ledgerctl status says why and until when. Meanwhile the chain tolerates one failure less, so do not stop another producer. docs/operate/troubleshooting.md, The node does not sign."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-does-not-sign"

      - alert: LedgerVoterSilent
        expr: ledgerd_final_height - on (instance, job, chain) group_right () ledgerd_last_vote_height > 10
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.producer }} has not voted for {{ $value }} blocks, according to {{ $labels.instance }}"
          description: "The chain tolerates one failure less. Tell the member; ledgerctl doctor shows since which height, and whether its node is connected. docs/operate/troubleshooting.md, Run the doctor."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerClockOff
        expr: abs(ledgerd_clock_skew_seconds) > ledgerd_slot_length_seconds / 4
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: "Repair NTP on that machine and leave the node running. Above half a slot, it seals no blocks. docs/operate/upkeep.md, The clock."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-clock-is-wrong"

      - alert: LedgerFaultProven
        expr: increase(ledgerd_faults_proven_total[10m]) > 0
        labels:
          severity: page
        annotations:
          summary: "A producer was proven faulty: {{ $labels.fault }}"
          description: "ledgerctl evidence shows whose key signed what. If it is yours, find the second process or the old copy and stop it. docs/operate/troubleshooting.md, A producer was ejected."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-producer-is-proven-faulty"

      - alert: LedgerDiskFull
        expr: ledgerd_disk_full == 1
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has no disk space: nothing can be stored"
          description: "Free some space. The node then continues by itself, and nothing that it confirmed is lost. docs/operate/upkeep.md, The disk."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerStoreDamaged
        expr: ledgerd_store_damaged == 1
        for: 30m # most damage mends itself within seconds, that of an index in the node's turn
        labels:
          severity: page
        annotations:
          summary: "The store of {{ $labels.instance }} is damaged"
          description: "It has not mended itself yet. The log names the file, and says what the node waits for. docs/operate/troubleshooting.md, The store is damaged."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-damaged"

      - alert: LedgerStoreRefuses
        expr: sum by (instance, job, chain) (rate(ledgerd_ingest_requests_total{status=~"5.."}[5m])) > 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} keeps refusing records"
          description: "Agents keep the records and try other nodes; other senders must send them again. The log and ledgerctl status say why. docs/develop/api.md, Errors."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerDiskFillsUp
        expr: predict_linear(ledgerd_disk_free_bytes[6h], 14 * 86400) < 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "At this rate, the disk of {{ $labels.instance }} will be full within two weeks"
          description: "Plan about 250 bytes for each record of all members together. docs/operate/upkeep.md, The disk."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerAllowanceNearlyUsed
        expr: ledgerd_allowance_used_bytes > 0.8 * ledgerd_allowance_bytes
        labels:
          severity: ticket
        annotations:
          summary: "The member of {{ $labels.instance }} has used over 80 % of its daily allowance for {{ $labels.part }}"
          description: "Beyond it, its records wait until midnight, UTC. Genuine traffic: ask the members to vote for more. Otherwise look for a stolen submit key. docs/operate/members.md, Daily allowance."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-member-has-used-up-its-daily-allowance"

      - alert: LedgerDiskRots
        expr: ledgerd_scrub_damaged > 0 or ledger_agent_vault_damaged > 0
        for: 1h # what peers have is fetched from them before
        labels:
          severity: ticket
        annotations:
          summary: "Something on the disk of {{ $labels.instance }} is damaged"
          description: "Peers could not replace it. ledgerctl doctor names the files and says what to do. docs/operate/troubleshooting.md, The store is damaged."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-damaged"

      - alert: LedgerSlotsMissed
        expr: >-
          increase(ledgerd_slots_missed_total[15m])
          > increase(ledgerd_slots_sealed_total[15m])
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.producer }} misses more of its slots than it uses, according to {{ $labels.instance }}"
          description: "Check that its node is up and in step, and its clock right. A producer that misses more than half of an epoch ranks last in the next election. docs/operate/troubleshooting.md, Run the doctor."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerSetChangeStuck
        expr: ledgerd_voting_set_changing == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "A change of the voting set has not become final for half an hour, according to {{ $labels.instance }}"
          description: "A quorum of the old set and of the new one must vote: ledgerctl producers shows both, ledgerctl doctor who does not vote. docs/spec/consensus.md."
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
          summary: "{{ $labels.instance }}: one block in twenty takes {{ $value | humanizeDuration }} to become final"
          description: "One to two slots are normal. Check for missed slots, event loop lag and slow connections between producers. docs/spec/consensus.md, Slots."
          runbook_url: "https://wiki.example/ledgerd/runbook#nothing-becomes-final"

      - alert: LedgerEventLoopSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, job, chain, le) (rate(ledgerd_event_loop_lag_seconds_bucket[5m])))
          > on (instance, job, chain) (ledgerd_slot_length_seconds / 4)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} is overloaded: its work is {{ $value | humanizeDuration }} late"
          description: "Its blocks and votes are late. Give it a core of its own, and submit to other nodes too. docs/reference/metrics.md."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerCallsDiverted
        expr: sum by (instance, job, chain) (increase(ledgerd_call_alarms_total{kind="call-not-arrived"}[10m])) > 5
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} calls were answered without reaching the callee's carrier"
          description: "GET /v1/calls/alarms names the calls and the route by which they were sent. Send no more calls by that route. docs/connect/calls.md, Alarms."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerCallAlarm
        expr: sum by (instance, job, chain, kind) (increase(ledgerd_call_alarms_total[15m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.kind }}, {{ $value | humanize }} times"
          description: "GET /v1/calls/alarms shows the calls. docs/develop/api.md, Call verification."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerCallersForged
        expr: sum by (instance, job, chain) (increase(ledgerd_calls_total{verdict="contradicted"}[15m])) > 20
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} calls came with numbers whose carriers did not send them"
          description: "See by which of your interconnections they come. If all are of one carrier, ask it whether its proxies announce calls. docs/develop/api.md, Call verification."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerVerdictsSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, job, chain, le) (rate(ledgerd_call_verdict_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }}: answers about calls take {{ $value | humanizeDuration }}, and proxies do not wait so long"
          description: "Give the node a core of its own, or submit records to another one. docs/develop/api.md, Call verification."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-diverted-or-forged"

      - alert: LedgerPeerLies
        expr: sum by (instance, job, chain, reason) (increase(ledgerd_rejected_total[15m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "A peer of {{ $labels.instance }} sent invalid data: {{ $labels.reason }}"
          description: "Lines with 'rejected' in the log say who and why. Tell the member. docs/reference/messages.md, Logs."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-peer-sends-false-or-useless-data"

      - alert: LedgerPlaintextPeer
        expr: ledgerd_peers_plaintext > 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} peers on other machines without TLS"
          description: "This is acceptable only if a tunnel below encrypts the connection. docs/operate/network.md, Between nodes."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

      - alert: LedgerVersionsDiffer
        expr: count(count by (version) (ledgerd_build_info)) > 1
        for: 1d
        labels:
          severity: ticket
        annotations:
          summary: "Nodes run {{ $value }} versions of the program"
          description: "ledgerctl doctor says which. Finish the upgrade. docs/operate/troubleshooting.md, Run the doctor."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

  - name: ledger-agent
    rules:
      - alert: LedgerAgentDown
        expr: up{job="ledger-agent"} == 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "The agent {{ $labels.instance }} does not answer"
          description: "Check the end of its log. Proxies keep their CDRs meanwhile, if they are configured to. docs/connect/agent.md, Troubleshooting."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerAgentNoRoom
        expr: ledger_agent_has_room == 0
        labels:
          severity: page
        annotations:
          summary: "The agent {{ $labels.instance }} refuses CDRs: its disk is nearly full"
          description: "Free some space; the proxies keep their CDRs meanwhile. docs/connect/agent.md, Troubleshooting."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-disk-is-full"

      - alert: LedgerAgentWatchFailing
        expr: ledger_agent_watch_failing == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The agent {{ $labels.instance }} cannot read anything from watch.{{ $labels.watch }}"
          description: "Its log says why, such as a missing folder, missing permissions or a full disk. docs/connect/agent.md, Watched files."
          runbook_url: "https://wiki.example/ledgerd/runbook#the-agent-cannot-read-its-files-or-topics"

      - alert: LedgerAgentStuck
        expr: ledger_agent_oldest_age_seconds > 300
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The agent {{ $labels.instance }} has had a CDR for {{ $value | humanizeDuration }} that is not final"
          description: "It waits on disk until it leaves the record window. Check with ledgerctl doctor NODE... AGENT whether blocks become final and the agent reaches its nodes. docs/connect/agent.md, Troubleshooting."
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
          summary: "The agent {{ $labels.instance }} takes {{ $value | humanizeDuration }} to answer one post in a hundred"
          description: "A few milliseconds are normal. Proxies queue their CDRs meanwhile. Check whether the disk is slow to sync or the machine overloaded. docs/connect/agent.md, What delivery promises."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-node-refuses-or-delays-records"

      - alert: LedgerHandingOnFailing
        expr: ledgerd_handing_on_failing == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "The node {{ $labels.instance }} cannot publish final records to Kafka"
          description: "Nothing is lost, and the node tries again. Its log says why. docs/connect/kafka.md, Troubleshooting."
          runbook_url: "https://wiki.example/ledgerd/runbook#final-records-do-not-reach-kafka"

      - alert: LedgerAgentDeadLetters
        expr: ledger_agent_dead_letters > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} dead letters at the agent {{ $labels.instance }} need attention"
          description: "ledger-agent dead list says what is wrong with each. docs/connect/agent.md, Dead letters."
          runbook_url: "https://wiki.example/ledgerd/runbook#cdrs-were-refused"

      - alert: LedgerAgentFileFailed
        expr: increase(ledger_agent_watch_files_total{outcome="failed"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "A file of {{ $labels.watch }} at the agent {{ $labels.instance }} had errors"
          description: "The file is in failed/, with the reasons beside it. For a followed file, a rotation removed unread rows; for a topic, its retention removed unread messages. docs/connect/agent.md, Watched files."
          runbook_url: "https://wiki.example/ledgerd/runbook#cdrs-were-refused"

      - alert: LedgerAgentPacketsLost
        expr: increase(ledger_agent_watch_packets_total{outcome="lost"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "The agent {{ $labels.instance }} is too slow for what arrives at {{ $labels.watch }}"
          description: "Calls may be missing: give it room for more packets, or a core of its own. docs/connect/hep.md."
          runbook_url: "https://wiki.example/ledgerd/runbook#set-up-that-needs-attention"

  - name: ledger-settle
    rules:
      - alert: LedgerSettleDown
        expr: up{job="ledger-settle"} == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "ledger-settle run at {{ $labels.instance }} does not answer"
          description: "Check the end of its log. It continues where it was. docs/settle/partners.md, Follow the calls."
          runbook_url: "https://wiki.example/ledgerd/runbook#a-program-is-down"

      - alert: LedgerSettleStuck
        expr: time() - ledger_settle_caught_up_timestamp_seconds > 600
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "ledger-settle run at {{ $labels.instance }} has not read the chain to its end for {{ $value | humanizeDuration }}"
          description: "Its log says what it cannot reach: the node, an agent or a letter. docs/settle/partners.md, Follow the calls."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleDifference
        expr: ledger_settle_difference > 0.02 * ledger_settle_charged
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Calls with {{ $labels.partner }} differ by {{ $value }} {{ $labels.currency }} within a day, more than 2 % of what all cost"
          description: "The view Settlement of the explorer shows the trunks and destinations that cause it. docs/operate/settlement-service.md, In the browser."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleAnswerDue
        expr: ledger_settle_answer_due_seconds < 3 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "A partner of {{ $labels.instance }} waits for your answer in a dispute; {{ $value | humanizeDuration }} are left"
          description: "ledger-settle dispute list shows it, and dispute show what happens without an answer. docs/settle/disputes.md, Open a dispute."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

      - alert: LedgerSettleAlertLost
        expr: increase(ledger_settle_alerts_total{outcome!="sent"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "ledger-settle run at {{ $labels.instance }} could not post an alert"
          description: "Its log has the alert, and why the webhook did not take it. docs/operate/settlement-service.md, Alerts."
          runbook_url: "https://wiki.example/ledgerd/runbook#settlement-stands-still"

  - name: ledgerd-serve
    rules:
      - alert: LedgerChainFailed
        expr: ledgerd_service_chain_up == 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Chain {{ $labels.chain }} at {{ $labels.instance }} or its settlement is not running"
          description: "ledgerctl doctor says why. Its calls wait meanwhile. docs/operate/service.md, When a chain fails."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-wait-for-a-partner"

      - alert: LedgerCallsWaiting
        expr: ledgerd_service_waiting_age_seconds > 7 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Calls with {{ $labels.partner }} that ended {{ $value | humanizeDuration }} ago have reached no chain"
          description: "ledgerctl doctor says what they wait for. docs/operate/service.md, Where a call goes."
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
          summary: "Calls that wait at {{ $labels.instance }} become too old for their chain within two weeks"
          description: "ledgerctl doctor says when, and what they wait for. docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"

      - alert: LedgerCallsAboutToExpire
        expr: >-
          ledger_agent_window_left_seconds < 3 * 86400
          or ledgerd_service_window_left_seconds < 3 * 86400
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "Calls that wait at {{ $labels.instance }} become too old for their chain within three days, or already are"
          description: "They then become dead letters, and are not billed. docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"

      - alert: LedgerUnassignedCallsExpiring
        expr: ledgerd_service_unassigned_left_seconds < 14 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Calls at {{ $labels.instance }} on unassigned trunks can be delivered for less than two more weeks"
          description: "Assign each trunk in ledgerctl trunks list to its partner, or to your own name. docs/operate/runbook.md, Calls are about to expire."
          runbook_url: "https://wiki.example/ledgerd/runbook#calls-are-about-to-expire"
