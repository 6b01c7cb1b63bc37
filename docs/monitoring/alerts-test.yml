# Tests that each alert fires only when it should. Run: promtool test rules alerts-test.yml
# The series named "ill" must fire the alert at the second evaluation, but not at the first. No other series may fire it.
rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  # LedgerNodeDown: two minutes without an answer
  - interval: 1m
    input_series:
      - series: 'up{job="ledgerd",instance="well"}'
        values: "1x10"
      - series: 'up{job="ledgerd",instance="ill"}'
        values: "1 1 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerNodeDown", instance="ill"}'
            value: 1

  # LedgerFinalityStalled: records wait for a minute; a chain at rest has nothing to make final, and who was away fetches them
  - interval: 1m
    input_series:
      - series: 'ledgerd_final_age_seconds{job="ledgerd",instance="ill"}'
        values: "30 61+60x10"
      - series: 'ledgerd_pool_records{job="ledgerd",instance="ill"}'
        values: "5x12"
      - series: 'ledgerd_final_age_seconds{job="ledgerd",instance="rests"}'
        values: "61+60x12"
      - series: 'ledgerd_pool_records{job="ledgerd",instance="rests"}'
        values: "0x12"
      - series: 'ledgerd_final_age_seconds{job="ledgerd",instance="was away"}'
        values: "9000x12"
      - series: 'ledgerd_pool_records{job="ledgerd",instance="was away"}'
        values: "5000x12"
      - series: 'ledgerd_sync{job="ledgerd",instance="was away",state="syncing"}'
        values: "1x12"
      - series: 'ledgerd_sync{job="ledgerd",instance="ill",state="syncing"}'
        values: "0x12"
      - series: 'ledgerd_final_age_seconds{job="ledgerd",instance="well"}'
        values: "60x12"
      - series: 'ledgerd_pool_records{job="ledgerd",instance="well"}'
        values: "5x12"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="LedgerFinalityStalled", instance="ill"}'
            value: 1

  # LedgerNodeBehind: behind for ten minutes; one that catches up is not
  - interval: 1m
    input_series:
      - series: 'ledgerd_sync_behind_blocks{job="ledgerd",instance="ill"}'
        values: "50x20"
      - series: 'ledgerd_sync_behind_blocks{job="ledgerd",instance="well"}'
        values: "900-100x9 0x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerNodeBehind", instance="ill"}'
            value: 1

  # LedgerTooFewPeers: of seven producers five are a quorum, and four of them are peers
  - interval: 1m
    input_series:
      - series: 'ledgerd_peers{job="ledgerd",instance="ill"}'
        values: "3x10"
      - series: 'ledgerd_quorum{job="ledgerd",instance="ill"}'
        values: "5x10"
      - series: 'ledgerd_peers{job="ledgerd",instance="well"}'
        values: "4x10"
      - series: 'ledgerd_quorum{job="ledgerd",instance="well"}'
        values: "5x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerTooFewPeers", instance="ill"}'
            value: 1

  # LedgerNotSigning: not clear for five minutes; a start takes less
  - interval: 1m
    input_series:
      - series: 'ledgerd_signing{job="ledgerd",instance="ill",state="clear"}'
        values: "0x10"
      - series: 'ledgerd_signing{job="ledgerd",instance="ill",state="lost"}'
        values: "1x10"
      - series: 'ledgerd_signing{job="ledgerd",instance="well",state="clear"}'
        values: "0 0 1x10"
      - series: 'ledgerd_signing{job="ledgerd",instance="well",state="asking"}'
        values: "1 1 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerNotSigning", instance="ill"}'
            value: 1

  # LedgerVoterSilent: more than ten blocks without a vote, for five minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_final_height{job="ledgerd",instance="ill"}'
        values: "100+10x12"
      - series: 'ledgerd_last_vote_height{job="ledgerd",instance="ill",producer="alpha"}'
        values: "100+10x12"
      - series: 'ledgerd_last_vote_height{job="ledgerd",instance="ill",producer="delta"}'
        values: "100x12"
      - series: 'ledgerd_final_height{job="ledgerd",instance="well"}'
        values: "100+10x12"
      - series: 'ledgerd_last_vote_height{job="ledgerd",instance="well",producer="delta"}'
        values: "90+10x12"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="LedgerVoterSilent", instance="ill"}'
            value: 1

  # LedgerClockOff: beyond a quarter of a slot, either way; on a quarter it is not yet
  - interval: 1m
    input_series:
      - series: 'ledgerd_clock_skew_seconds{job="ledgerd",instance="ill"}'
        values: "-0.3x5"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="ill"}'
        values: "1x5"
      - series: 'ledgerd_clock_skew_seconds{job="ledgerd",instance="well"}'
        values: "0.25x5"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="well"}'
        values: "1x5"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - labels: '{alertname="LedgerClockOff", instance="ill"}'
            value: 1

  # LedgerGuardInFuture: longer than the two heartbeats by which a small jump can move a guard
  - interval: 1m
    input_series:
      - series: 'ledgerd_sealing_locked_until_timestamp_seconds{job="ledgerd",instance="ill"}'
        values: "1830297600x5"
      - series: 'ledgerd_sealing_locked_until_timestamp_seconds{job="ledgerd",instance="well"}'
        values: "120 120 0x3"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerGuardInFuture", instance="ill"}'
            value: 1

  # LedgerFaultProven: one more fault than before
  - interval: 1m
    input_series:
      - series: 'ledgerd_faults_proven_total{job="ledgerd",instance="ill",fault="double-vote"}'
        values: "0 0 0 1x5"
      - series: 'ledgerd_faults_proven_total{job="ledgerd",instance="well",fault="double-vote"}'
        values: "1x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerFaultProven", instance="ill"}'
            value: 1

  # LedgerDiskFull: at once
  - interval: 1m
    input_series:
      - series: 'ledgerd_disk_full{job="ledgerd",instance="ill"}'
        values: "0 1x3"
      - series: 'ledgerd_disk_full{job="ledgerd",instance="well"}'
        values: "0x4"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - labels: '{alertname="LedgerDiskFull", instance="ill"}'
            value: 1

  # LedgerStoreDamaged: what has not mended itself within half an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_store_damaged{job="ledgerd",instance="ill"}'
        values: "0 1x40"
      - series: 'ledgerd_store_damaged{job="ledgerd",instance="well"}'
        values: "0x41"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 32m
        exp_samples:
          - labels: '{alertname="LedgerStoreDamaged", instance="ill"}'
            value: 1

  # LedgerStoreRefuses: refusals of the node for five minutes; those that are the sender's fault do not count
  - interval: 1m
    input_series:
      - series: 'ledgerd_ingest_requests_total{job="ledgerd",instance="ill",route="/v1/records",status="507"}'
        values: "0+3x15"
      - series: 'ledgerd_ingest_requests_total{job="ledgerd",instance="well",route="/v1/records",status="422"}'
        values: "0+3x15"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="LedgerStoreRefuses", instance="ill"}'
            value: 1

  # LedgerDiskFillsUp: 100 GB are gone in ten days; a disk that loses little lasts
  - interval: 10m
    input_series:
      - series: 'ledgerd_disk_free_bytes{job="ledgerd",instance="ill"}'
        values: "100000000000-70000000x200"
      - series: 'ledgerd_disk_free_bytes{job="ledgerd",instance="well"}'
        values: "100000000000-1000000x200"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 180m
        exp_samples:
          - labels: '{alertname="LedgerDiskFillsUp", instance="ill"}'
            value: 1

  # LedgerAllowanceNearlyUsed: before anything is refused
  - interval: 1m
    input_series:
      - series: 'ledgerd_allowance_bytes{job="ledgerd",instance="ill",part="records"}'
        values: "100x10"
      - series: 'ledgerd_allowance_used_bytes{job="ledgerd",instance="ill",part="records"}'
        values: "78+1x10"
      - series: 'ledgerd_allowance_bytes{job="ledgerd",instance="well",part="other"}'
        values: "100x10"
      - series: 'ledgerd_allowance_used_bytes{job="ledgerd",instance="well",part="other"}'
        values: "80x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="LedgerAllowanceNearlyUsed", instance="ill"}'
            value: 1

  # LedgerHardwareKeyFailing: a token that stays away; one missed signature is no fault
  - interval: 30s
    input_series:
      - series: 'ledgerd_hardware_key_up{job="ledgerd",instance="ill",key="pkcs11:object=node"}'
        values: "1 1 0x20"
      - series: 'ledgerd_hardware_key_missed_total{job="ledgerd",instance="well",key="pkcs11:object=node"}'
        values: "0 0 1x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerHardwareKeyFailing", instance="ill"}'
            value: 1

  # LedgerCertificateExpires: two weeks before the end; a certificate for one day is not due with 20 hours left
  - interval: 1m
    input_series:
      - series: 'ledgerd_certificate_remaining_seconds{job="ledgerd",instance="ill",option="api_tls_certificate"}'
        values: "1210200-60x30"
      - series: 'ledgerd_certificate_lifetime_seconds{job="ledgerd",instance="ill",option="api_tls_certificate"}'
        values: "7776000x30"
      - series: 'ledgerd_certificate_remaining_seconds{job="ledgerd",instance="well",option="api_tls_certificate"}'
        values: "72000-60x30"
      - series: 'ledgerd_certificate_lifetime_seconds{job="ledgerd",instance="well",option="api_tls_certificate"}'
        values: "86400x30"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="LedgerCertificateExpires", instance="ill"}'
            value: 1

  # LedgerDiskRots: what peers have not replaced within an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_scrub_damaged{job="ledgerd",instance="ill"}'
        values: "0 2x90"
      - series: 'ledgerd_scrub_damaged{job="ledgerd",instance="well"}'
        values: "0 1x30 0x60"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 60m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 80m
        exp_samples:
          - labels: '{alertname="LedgerDiskRots", instance="ill"}'
            value: 1

  # LedgerSlotsMissed: more missed than used in a quarter of an hour, twice; an election in between is no fault
  - interval: 1m
    input_series:
      - series: 'ledgerd_slots_missed_total{job="ledgerd",instance="ill",producer="delta"}'
        values: "0+3x40"
      - series: 'ledgerd_slots_sealed_total{job="ledgerd",instance="ill",producer="delta"}'
        values: "0+1x40"
      - series: 'ledgerd_slots_missed_total{job="ledgerd",instance="well",producer="alpha"}'
        values: "0+1x20 0+1x20"
      - series: 'ledgerd_slots_sealed_total{job="ledgerd",instance="well",producer="alpha"}'
        values: "0+3x20 0+3x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 32m
        exp_samples:
          - labels: '{alertname="LedgerSlotsMissed", instance="ill"}'
            value: 1

  # LedgerElectionWouldHalt: a minute; a producer's restart is none
  - interval: 30s
    input_series:
      - series: 'ledgerd_election_would_halt{job="ledgerd",instance="ill"}'
        values: "1x10"
      - series: 'ledgerd_election_would_halt{job="ledgerd",instance="well"}'
        values: "0 0 0 1 0x6"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30s
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - labels: '{alertname="LedgerElectionWouldHalt", instance="ill"}'
            value: 1

  # LedgerSetChangeStuck: half an hour; a change that completes is none
  - interval: 1m
    input_series:
      - series: 'ledgerd_voting_set_changing{job="ledgerd",instance="ill"}'
        values: "1x40"
      - series: 'ledgerd_voting_set_changing{job="ledgerd",instance="well"}'
        values: "1x20 0x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 29m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples:
          - labels: '{alertname="LedgerSetChangeStuck", instance="ill"}'
            value: 1

  # LedgerFinalitySlow: one block in ten takes 10 to 30 s, with slots of one
  - interval: 1m
    input_series:
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="ill",le="10.0"}'
        values: "0+54x40"
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="ill",le="30.0"}'
        values: "0+60x40"
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="ill",le="+Inf"}'
        values: "0+60x40"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="ill"}'
        values: "1x40"
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="well",le="10.0"}'
        values: "0+59x40"
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="well",le="30.0"}'
        values: "0+60x40"
      - series: 'ledgerd_finality_seconds_bucket{job="ledgerd",instance="well",le="+Inf"}'
        values: "0+60x40"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="well"}'
        values: "1x40"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="LedgerFinalitySlow", instance="ill"}'
            value: 1

  # LedgerEventLoopSlow: one second in ten something is late by more than a quarter of a slot
  - interval: 1m
    input_series:
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="ill",le="0.25"}'
        values: "0+54x40"
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="ill",le="0.5"}'
        values: "0+60x40"
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="ill",le="+Inf"}'
        values: "0+60x40"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="ill"}'
        values: "1x40"
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="well",le="0.25"}'
        values: "0+60x40"
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="well",le="0.5"}'
        values: "0+60x40"
      - series: 'ledgerd_event_loop_lag_seconds_bucket{job="ledgerd",instance="well",le="+Inf"}'
        values: "0+60x40"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="well"}'
        values: "1x40"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="LedgerEventLoopSlow", instance="ill"}'
            value: 1

  # LedgerCallsDiverted: more than five in ten minutes; each is a LedgerCallAlarm as well
  - interval: 1m
    input_series:
      - series: 'ledgerd_call_alarms_total{job="ledgerd",instance="ill",kind="call-not-arrived"}'
        values: "0 0 0 4 9x8"
      - series: 'ledgerd_call_alarms_total{job="ledgerd",instance="well",kind="call-not-arrived"}'
        values: "9x12"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerCallsDiverted", instance="ill"}'
            value: 1
          - labels: '{alertname="LedgerCallAlarm", instance="ill"}'
            value: 1

  # LedgerCallAlarm: one more than before
  - interval: 1m
    input_series:
      - series: 'ledgerd_call_alarms_total{job="ledgerd",instance="ill",kind="call-longer"}'
        values: "0 0 0 1x8"
      - series: 'ledgerd_call_alarms_total{job="ledgerd",instance="well",kind="call-longer"}'
        values: "4x12"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerCallAlarm", instance="ill"}'
            value: 1

  # LedgerCallersForged: more than twenty in a quarter of an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_calls_total{job="ledgerd",instance="ill",verdict="contradicted"}'
        values: "0 0 0 15 30x8"
      - series: 'ledgerd_calls_total{job="ledgerd",instance="well",verdict="contradicted"}'
        values: "0 0 0 5 10x8"
      - series: 'ledgerd_calls_total{job="ledgerd",instance="well",verdict="unknown"}'
        values: "0+90x12"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerCallersForged", instance="ill"}'
            value: 1

  # LedgerVerdictsSlow: one in fifty takes longer than 50 ms
  - interval: 1m
    input_series:
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="ill",le="0.05"}'
        values: "0+98x40"
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="ill",le="0.1"}'
        values: "0+100x40"
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="ill",le="+Inf"}'
        values: "0+100x40"
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="well",le="0.02"}'
        values: "0+90x40"
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="well",le="0.05"}'
        values: "0+100x40"
      - series: 'ledgerd_call_verdict_seconds_bucket{job="ledgerd",instance="well",le="+Inf"}'
        values: "0+100x40"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="LedgerVerdictsSlow", instance="ill"}'
            value: 1

  # LedgerCallProtectionImpaired: for five minutes, even if the reason changes
  - interval: 1m
    input_series:
      - series: 'ledgerd_call_protection_impaired{job="ledgerd",instance="ill",reason="slow"}'
        values: "0 1 1 1 0 0 0 1 1"
      - series: 'ledgerd_call_protection_impaired{job="ledgerd",instance="ill",reason="overloaded"}'
        values: "0 0 0 0 1 1 1 0 0"
      - series: 'ledgerd_call_protection_impaired{job="ledgerd",instance="well",reason="restart"}'
        values: "0 1 1 0x6"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="LedgerCallProtectionImpaired", instance="ill"}'
            value: 1

  # LedgerPeerLies: one more than before
  - interval: 1m
    input_series:
      - series: 'ledgerd_rejected_total{job="ledgerd",instance="ill",reason="bad-signature"}'
        values: "1 1 1 2x5"
      - series: 'ledgerd_rejected_total{job="ledgerd",instance="well",reason="bad-signature"}'
        values: "4x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerPeerLies", instance="ill"}'
            value: 1

  # LedgerPeerBanned: in either direction
  - interval: 1m
    input_series:
      - series: 'ledgerd_peers_banned{job="ledgerd",instance="ill"}'
        values: "0x8"
      - series: 'ledgerd_banned_by_members{job="ledgerd",instance="ill"}'
        values: "0 0 0 1x5"
      - series: 'ledgerd_peers_banned{job="ledgerd",instance="well"}'
        values: "0x8"
      - series: 'ledgerd_banned_by_members{job="ledgerd",instance="well"}'
        values: "0x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerPeerBanned", instance="ill"}'
            value: 1

  # LedgerLinkFull: for a quarter of an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_peer_link_full_seconds{job="ledgerd",instance="ill",member="beta"}'
        values: "0+60x20"
      - series: 'ledgerd_peer_link_full_seconds{job="ledgerd",instance="well",member="beta"}'
        values: "0+60x10 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="LedgerLinkFull", instance="ill"}'
            value: 1

  # LedgerVotesSlow: for ten minutes. The empty slots are not blamed on a producer.
  - interval: 1m
    input_series:
      - series: 'ledgerd_slots_per_block{job="ledgerd",instance="ill"}'
        values: "4x40"
      - series: 'ledgerd_slots_missed_total{job="ledgerd",instance="ill",producer="beta"}'
        values: "0+12x40"
      - series: 'ledgerd_slots_sealed_total{job="ledgerd",instance="ill",producer="beta"}'
        values: "0+3x40"
      - series: 'ledgerd_slots_per_block{job="ledgerd",instance="well"}'
        values: "2x5 1x34"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="LedgerVotesSlow", instance="ill"}'
            value: 1

  # LedgerDiskSlow: a tenth of a slot on average
  - interval: 1m
    input_series:
      - series: 'ledgerd_disk_sync_seconds_sum{job="ledgerd",instance="ill"}'
        values: "0+20x20"
      - series: 'ledgerd_disk_sync_seconds_count{job="ledgerd",instance="ill"}'
        values: "0+100x20"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="ill"}'
        values: "1x20"
      - series: 'ledgerd_disk_sync_seconds_sum{job="ledgerd",instance="well"}'
        values: "0+5x20"
      - series: 'ledgerd_disk_sync_seconds_count{job="ledgerd",instance="well"}'
        values: "0+100x20"
      - series: 'ledgerd_slot_length_seconds{job="ledgerd",instance="well"}'
        values: "1x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="LedgerDiskSlow", instance="ill"}'
            value: 1

  # LedgerPlaintextPeer: for an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_peers_plaintext{job="ledgerd",instance="ill"}'
        values: "2x80"
      - series: 'ledgerd_peers_plaintext{job="ledgerd",instance="well"}'
        values: "0x80"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 59m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 61m
        exp_samples:
          - labels: '{alertname="LedgerPlaintextPeer", instance="ill"}'
            value: 1

  # LedgerVersionsDiffer: for a day; while an upgrade goes on they may
  - interval: 4m
    input_series:
      - series: 'ledgerd_build_info{job="ledgerd",instance="ill",version="0.1.0"}'
        values: "1x380"
      - series: 'ledgerd_build_info{job="ledgerd",instance="well",version="0.2.0"}'
        values: "1x380"
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1430m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1450m
        exp_samples:
          - labels: '{alertname="LedgerVersionsDiffer"}'
            value: 1

  # LedgerAgentDown: two minutes without an answer
  - interval: 1m
    input_series:
      - series: 'up{job="ledger-agent",instance="well-agent"}'
        values: "1x10"
      - series: 'up{job="ledger-agent",instance="ill-agent"}'
        values: "1 1 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - labels: '{alertname="LedgerAgentDown", instance="ill-agent"}'
            value: 1

  # LedgerAgentNoRoom: at once
  - interval: 1m
    input_series:
      - series: 'ledger_agent_has_room{job="ledger-agent",instance="ill"}'
        values: "1 0x3"
      - series: 'ledger_agent_has_room{job="ledger-agent",instance="well"}'
        values: "1x4"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - labels: '{alertname="LedgerAgentNoRoom", instance="ill"}'
            value: 1

  # LedgerAgentWatchFailing: for five minutes
  - interval: 1m
    input_series:
      - series: 'ledger_agent_watch_failing{job="ledger-agent",instance="ill",watch="cdrs"}'
        values: "1x10"
      - series: 'ledger_agent_watch_failing{job="ledger-agent",instance="well",watch="cdrs"}'
        values: "1 1 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerAgentWatchFailing", instance="ill"}'
            value: 1

  # LedgerCallsStuck: a node's or a service's call older than five minutes, for five minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_oldest_call_age_seconds{job="ledgerd",instance="ill"}'
        values: "301+60x10"
      - series: 'ledgerd_service_oldest_call_age_seconds{job="ledgerd",instance="ill-service"}'
        values: "301+60x10"
      - series: 'ledgerd_oldest_call_age_seconds{job="ledgerd",instance="well"}'
        values: "300x10"
      - series: 'ledgerd_service_oldest_call_age_seconds{job="ledgerd",instance="well"}'
        values: "300x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerCallsStuck", instance="ill"}'
            value: 1
          - labels: '{alertname="LedgerCallsStuck", instance="ill-service"}'
            value: 1

  # LedgerCallsUnrecordable: any such record, for five minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_unrecordable_records{job="ledgerd",instance="ill"}'
        values: "1x10"
      - series: 'ledgerd_unrecordable_records{job="ledgerd",instance="well"}'
        values: "0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerCallsUnrecordable", instance="ill"}'
            value: 1

  # LedgerAgentStuck: a CDR older than five minutes, for five minutes
  - interval: 1m
    input_series:
      - series: 'ledger_agent_oldest_age_seconds{job="ledger-agent",instance="ill"}'
        values: "301+60x10"
      - series: 'ledger_agent_oldest_age_seconds{job="ledger-agent",instance="well"}'
        values: "300x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerAgentStuck", instance="ill"}'
            value: 1

  # LedgerAgentSlow: of 60 posts a minute some take more than a second, for ten minutes
  - interval: 1m
    input_series:
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="ill",le="1.0"}'
        values: "0+54x40"
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="ill",le="2.0"}'
        values: "0+60x40"
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="ill",le="+Inf"}'
        values: "0+60x40"
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="well",le="1.0"}'
        values: "0+60x40"
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="well",le="2.0"}'
        values: "0+60x40"
      - series: 'ledger_agent_ingest_duration_seconds_bucket{job="ledger-agent",instance="well",le="+Inf"}'
        values: "0+60x40"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="LedgerAgentSlow", instance="ill"}'
            value: 1

  # LedgerHandingOnFailing: for half an hour
  - interval: 1m
    input_series:
      - series: 'ledgerd_handing_on_failing{job="ledgerd",instance="ill"}'
        values: "1x40"
      - series: 'ledgerd_handing_on_failing{job="ledgerd",instance="well"}'
        values: "1x20 0x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 29m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples:
          - labels: '{alertname="LedgerHandingOnFailing", instance="ill"}'
            value: 1

  # LedgerAgentDeadLetters: one is enough
  - interval: 1m
    input_series:
      - series: 'ledger_agent_dead_letters{job="ledger-agent",instance="ill"}'
        values: "0 1x3"
      - series: 'ledger_agent_dead_letters{job="ledger-agent",instance="well"}'
        values: "0x4"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - labels: '{alertname="LedgerAgentDeadLetters", instance="ill"}'
            value: 1

  # LedgerAgentFileFailed: one more than before; a file that was done is none
  - interval: 1m
    input_series:
      - series: 'ledger_agent_watch_files_total{job="ledger-agent",instance="ill",watch="cdrs",outcome="failed"}'
        values: "0 0 0 1x5"
      - series: 'ledger_agent_watch_files_total{job="ledger-agent",instance="well",watch="cdrs",outcome="done"}'
        values: "0+1x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerAgentFileFailed", instance="ill"}'
            value: 1

  # LedgerAgentWatchGap: at once, also if it was found before the first scrape
  - interval: 1m
    input_series:
      - series: 'ledger_agent_watch_state{job="ledgerd",instance="ill",watch="cdrs",state="gap"}'
        values: "_ _ _ 1x5"
      - series: 'ledger_agent_watch_state{job="ledgerd",instance="well",watch="cdrs",state="gap"}'
        values: "0x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerAgentWatchGap", instance="ill"}'
            value: 1

  # LedgerAgentWatchBehind: for fifteen minutes
  - interval: 1m
    input_series:
      - series: 'ledger_agent_watch_state{job="ledgerd",instance="ill",watch="cdrs",state="behind"}'
        values: "1x20"
      - series: 'ledger_agent_watch_state{job="ledgerd",instance="well",watch="cdrs",state="behind"}'
        values: "1x9 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerAgentWatchBehind", instance="ill"}'
            value: 1

  # LedgerWorkerDown: for five minutes; a restart is shorter
  - interval: 1m
    input_series:
      - series: 'ledgerd_service_worker_up{job="ledgerd",instance="ill",worker="one"}'
        values: "0x10"
      - series: 'ledgerd_service_worker_up{job="ledgerd",instance="well",worker="one"}'
        values: "0 0 1x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerWorkerDown", instance="ill"}'
            value: 1

  # LedgerAgentPacketsLost: one more than before; those that were read are not lost
  - interval: 1m
    input_series:
      - series: 'ledger_agent_watch_packets_total{job="ledger-agent",instance="ill",watch="hep",outcome="lost"}'
        values: "0 0 0 1x5"
      - series: 'ledger_agent_watch_packets_total{job="ledger-agent",instance="well",watch="hep",outcome="read"}'
        values: "0+1x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerAgentPacketsLost", instance="ill"}'
            value: 1

  # LedgerSettleDown: five minutes without an answer
  - interval: 1m
    input_series:
      - series: 'up{job="ledger-settle",instance="well"}'
        values: "1x12"
      - series: 'up{job="ledger-settle",instance="ill"}'
        values: "1 1 0x10"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="LedgerSettleDown", instance="ill"}'
            value: 1

  # LedgerSettleStuck: ten minutes behind, for another five; who is in step says so with each look
  - interval: 1m
    input_series:
      - series: 'ledger_settle_caught_up_timestamp_seconds{job="ledger-settle",instance="well"}'
        values: "0+60x30"
      - series: 'ledger_settle_caught_up_timestamp_seconds{job="ledger-settle",instance="ill"}'
        values: "0x30"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="LedgerSettleStuck", instance="ill"}'
            value: 1

  # LedgerSettleDifference: more than a fiftieth of what the calls cost, for a quarter of an hour
  - interval: 1m
    input_series:
      - series: 'ledger_settle_difference{job="ledger-settle",instance="well",partner="bravo",currency="EUR"}'
        values: "1x30"
      - series: 'ledger_settle_charged{job="ledger-settle",instance="well",partner="bravo",currency="EUR"}'
        values: "100x30"
      - series: 'ledger_settle_difference{job="ledger-settle",instance="ill",partner="bravo",currency="EUR"}'
        values: "3x30"
      - series: 'ledger_settle_charged{job="ledger-settle",instance="ill",partner="bravo",currency="EUR"}'
        values: "100x30"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerSettleDifference", instance="ill"}'
            value: 1

  # LedgerSettleAnswerDue: less than three days are left
  - interval: 1h
    input_series:
      - series: 'ledger_settle_answer_due_seconds{job="ledger-settle",instance="well"}'
        values: "2592000-3600x4"
      - series: 'ledger_settle_answer_due_seconds{job="ledger-settle",instance="ill"}'
        values: "266400-3600x4"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2h
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3h
        exp_samples:
          - labels: '{alertname="LedgerSettleAnswerDue", instance="ill"}'
            value: 1

  # LedgerSettleAlertLost: one more than before; one that was taken is none
  - interval: 1m
    input_series:
      - series: 'ledger_settle_alerts_total{job="ledger-settle",instance="ill",outcome="failed"}'
        values: "0 0 0 1x5"
      - series: 'ledger_settle_alerts_total{job="ledger-settle",instance="well",outcome="sent"}'
        values: "0+1x8"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="LedgerSettleAlertLost", instance="ill"}'
            value: 1

  # LedgerChainFailed: down for ten minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_service_chain_up{job="ledgerd",instance="well",chain="beta"}'
        values: "1x20"
      - series: 'ledgerd_service_chain_up{job="ledgerd",instance="ill",chain="beta"}'
        values: "0x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerChainFailed", instance="ill"}'
            value: 1

  # LedgerChainBlocked: for two minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_service_chain_blocked{job="ledgerd",instance="ill",chain="beta",reason="link_keys"}'
        values: "1x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="LedgerChainBlocked", instance="ill"}'
            value: 1

  # LedgerCallsWaiting: older than a week, for ten minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_service_waiting_age_seconds{job="ledgerd",instance="well",partner="beta"}'
        values: "600000x20"
      - series: 'ledgerd_service_waiting_age_seconds{job="ledgerd",instance="ill",partner="beta"}'
        values: "610000x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerCallsWaiting", instance="ill"}'
            value: 1

  # LedgerCallsExpiring: less than two weeks left, for ten minutes
  - interval: 1m
    input_series:
      - series: 'ledger_agent_window_left_seconds{job="ledger-agent",instance="well"}'
        values: "1209600x20"
      - series: 'ledgerd_service_window_left_seconds{job="ledgerd",instance="well",partner="beta"}'
        values: "1209600x20"
      - series: 'ledger_agent_window_left_seconds{job="ledger-agent",instance="ill"}'
        values: "1209599x20"
      - series: 'ledgerd_service_window_left_seconds{job="ledgerd",instance="held",partner="beta"}'
        values: "259200x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerCallsExpiring", instance="ill"}'
            value: 1
          - labels: '{alertname="LedgerCallsExpiring", instance="held"}'
            value: 1

  # LedgerCallsAboutToExpire: less than three days left, or none
  - interval: 1m
    input_series:
      - series: 'ledger_agent_window_left_seconds{job="ledger-agent",instance="well"}'
        values: "3000000x20"
      - series: 'ledger_agent_window_left_seconds{job="ledger-agent",instance="ill"}'
        values: "259199x20"
      - series: 'ledgerd_service_window_left_seconds{job="ledgerd",instance="held",partner="beta"}'
        values: "-60x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerCallsAboutToExpire", instance="ill"}'
            value: 1
          - labels: '{alertname="LedgerCallsAboutToExpire", instance="held"}'
            value: 1
          - labels: '{alertname="LedgerCallsExpiring", instance="ill"}'
            value: 1
          - labels: '{alertname="LedgerCallsExpiring", instance="held"}'
            value: 1

  # LedgerUnassignedCallsExpiring: less than two weeks left, for ten minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_service_unassigned_left_seconds{job="ledgerd",instance="well"}'
        values: "1209600x20"
      - series: 'ledgerd_service_unassigned_left_seconds{job="ledgerd",instance="ill"}'
        values: "1209599x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="LedgerUnassignedCallsExpiring", instance="ill"}'
            value: 1

  # LedgerPartnerSilent: half an hour without its records, which is no second ticket for the missing calls
  - interval: 1m
    input_series:
      - series: 'ledgerd_pair_silence_seconds{job="ledgerd",instance="well",partner="beta"}'
        values: "600x20"
      - series: 'ledgerd_pair_silence_seconds{job="ledgerd",instance="ill",partner="beta"}'
        values: "4000x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="ill",partner="beta",outcome="paired"}'
        values: "100x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="ill",partner="beta",outcome="only_ours"}'
        values: "50x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerPartnerSilent", instance="ill"}'
            value: 1

  # LedgerPartnerDisagrees: over 2 %, but not a few calls on a quiet trunk
  - interval: 1m
    input_series:
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="well",partner="beta",outcome="paired"}'
        values: "1000x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="well",partner="beta",outcome="differing"}'
        values: "20x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="well",partner="beta",outcome="not_compared"}'
        values: "500x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="quiet",partner="beta",outcome="paired"}'
        values: "10x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="quiet",partner="beta",outcome="differing"}'
        values: "4x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="ill",partner="beta",outcome="paired"}'
        values: "100x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="ill",partner="beta",outcome="differing"}'
        values: "3x20"
      - series: 'ledgerd_pair_calls{job="ledgerd",instance="ill",partner="beta",outcome="only_theirs"}'
        values: "2x20"
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerPartnerDisagrees", instance="ill"}'
            value: 1

  # LedgerLevelFastBurn: a bad hour or six, but not a quiet night with one bad call, or an incident that is over
  - interval: 1m
    input_series:
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="well"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="well",member="alpha",window="1h"}'
        values: "2x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="well",member="alpha",window="1h"}'
        values: "1x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="well",member="alpha",window="5m"}'
        values: "1x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="well",member="alpha",window="5m"}'
        values: "1x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="over"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="over",member="alpha",window="1h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="over",member="alpha",window="1h"}'
        values: "40x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="over",member="alpha",window="5m"}'
        values: "10x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="over",member="alpha",window="5m"}'
        values: "0x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="ill"}'
        values: "0.02x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="b",level="ill"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="1h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="1h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="1h"}'
        values: "0x4 29x15"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="1h"}'
        values: "0x4 29x15"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="5m"}'
        values: "10x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="5m"}'
        values: "10x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="5m"}'
        values: "5x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="5m"}'
        values: "5x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="batches"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="batches",member="alpha",window="6h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="batches",member="alpha",window="6h"}'
        values: "0x4 13x15"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="batches",member="alpha",window="30m"}'
        values: "0x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="batches",member="alpha",window="30m"}'
        values: "0x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="generous"}'
        values: "0.2x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="generous",member="alpha",window="1h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="generous",member="alpha",window="1h"}'
        values: "0x4 80x15"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="generous",member="alpha",window="5m"}'
        values: "10x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="generous",member="alpha",window="5m"}'
        values: "8x20"
    promql_expr_test:
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="LedgerLevelFastBurn", level="ill"}'
            value: 1
          - labels: '{alertname="LedgerLevelFastBurn", level="batches"}'
            value: 1
          - labels: '{alertname="LedgerLevelFastBurn", level="generous"}'
            value: 1

  # LedgerLevelSlowBurn: above the limit over three days and six hours, for fifteen minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="well"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="well",member="alpha",window="3d"}'
        values: "1000x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="well",member="alpha",window="3d"}'
        values: "20x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="well",member="alpha",window="6h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="well",member="alpha",window="6h"}'
        values: "8x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="ill"}'
        values: "0.02x20"
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="b",level="ill"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="3d"}'
        values: "1000x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="3d"}'
        values: "1000x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="3d"}'
        values: "21x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="3d"}'
        values: "21x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="6h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="6h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="ill",member="alpha",window="6h"}'
        values: "8x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="b",level="ill",member="alpha",window="6h"}'
        values: "8x20"
    promql_expr_test:
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerLevelSlowBurn", level="ill"}'
            value: 1

  # LedgerLevelBreached: the month's share is above the limit, for fifteen minutes
  - interval: 1m
    input_series:
      - series: 'ledgerd_level_breached{job="ledgerd",instance="a",level="well",member="alpha"}'
        values: "0x20"
      - series: 'ledgerd_level_breached{job="ledgerd",instance="a",level="ill",member="alpha"}'
        values: "1x20"
      - series: 'ledgerd_level_breached{job="ledgerd",instance="b",level="ill",member="alpha"}'
        values: "1x20"
    promql_expr_test:
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'count by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="LedgerLevelBreached", level="ill"}'
            value: 1

  # LedgerLevelFastBurn: one incident stays one alert when the hour's window hands over to the six hours'
  - interval: 1m
    input_series:
      - series: 'ledgerd_level_limit_ratio{job="ledgerd",instance="a",level="good"}'
        values: "0.02x20"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="good",member="alpha",window="1h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="good",member="alpha",window="1h"}'
        values: "40x9 0x10"
      - series: 'ledgerd_level_recent_covered_calls{job="ledgerd",instance="a",level="good",member="alpha",window="6h"}'
        values: "100x20"
      - series: 'ledgerd_level_recent_bad_calls{job="ledgerd",instance="a",level="good",member="alpha",window="6h"}'
        values: "40x20"
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="LedgerLevelFastBurn", alertstate="firing", job="ledgerd", level="good", member="alpha", severity="ticket"}'
            value: 1
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="LedgerLevelFastBurn", alertstate="firing", job="ledgerd", level="good", member="alpha", severity="ticket"}'
            value: 1
