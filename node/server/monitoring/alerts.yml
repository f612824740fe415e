# Alert rules for a home, a custodian, a sign-in service or an auditor. See docs/operations/monitor.md.
# Nodes need the labels job="quorate" and company="NAME". No rule uses another company's nodes.
# A sign-in service needs job="quorate-sign-in".
groups:
  - name: quorate-home
    rules:
      - alert: QuorateNoKeyCanBeOpened
        expr: max by (company) (quorate_home_fault_tolerance) < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Too few custodians serve {{ $labels.company }}. Users cannot read their messages."
          runbook: docs/operations/alerts.md#quoratenokeycanbeopened

      - alert: QuorateNoFaultTolerance
        expr: |
          max by (company) (quorate_home_fault_tolerance) == 0
          and on (company) quorate_home_fault_tolerance_wanted > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "If one more custodian fails, users of {{ $labels.company }} cannot read their messages."
          runbook: docs/operations/alerts.md#quoratenofaulttolerance

      # If only one node misses it, or no custodian answers, the home's own network is the likely cause.
      - alert: QuorateCustodianUnreachable
        expr: |
          max by (company, custodian, entity, contact) (quorate_home_custodian_state{state="unreachable"})
          unless on (company, custodian) quorate_home_custodian_state{state!~"unreachable|unknown"}
          and on (company) quorate_home_custodian_state{state!~"unreachable|unknown"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.custodian }} does not answer, but others do. Call {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratecustodianunreachable

      - alert: QuorateHomeCutOff
        expr: |
          count by (company, instance) (quorate_home_custodian_state{state="unreachable"})
          unless on (company, instance) quorate_home_custodian_state{state!~"unreachable|unknown"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} reaches no custodian. Check its network."
          runbook: docs/operations/alerts.md#quoratehomecutoff

      - alert: QuorateHomeNotApproved
        expr: |
          max by (company, custodian, entity, contact) (quorate_home_custodian_state{state="not_approved"})
          unless on (company, custodian) quorate_home_custodian_state{state="ok"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.custodian }} has not approved this home. Call the officers of {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratehomenotapproved

      - alert: QuorateCustodianFrozen
        expr: |
          max by (company, custodian, entity, contact) (quorate_home_custodian_state{state="frozen"})
          unless on (company, custodian) quorate_home_custodian_state{state="ok"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.custodian }} is frozen. Call {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratecustodianfrozen

      - alert: QuorateCertificateRefused
        expr: |
          max by (company, custodian, entity, contact, state) (quorate_home_custodian_state{state=~"untrusted_certificate|refuses_certificate"})
          unless on (company, custodian) quorate_home_custodian_state{state="ok"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.custodian }} and this home disagree about a certificate ({{ $labels.state }}). Check your own, then call {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratecertificaterefused

      - alert: QuorateCustodianImpaired
        expr: |
          max by (company, custodian, entity, contact, state) (quorate_home_custodian_state{state=~"no_majority|not_ready|closed|wrong_clock|disk_full"})
          unless on (company, custodian) quorate_home_custodian_state{state="ok"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.custodian }} reports {{ $labels.state }}. Call {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratecustodianimpaired

      - alert: QuorateCustodianMisbehaves
        expr: max by (company, custodian, entity, contact, state) (quorate_home_custodian_state{state=~"withholding|false_shares"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Custodian {{ $labels.custodian }} is overloaded, withholds shares or sends false ones ({{ $labels.state }}). Call {{ $labels.entity }}{{ with $labels.contact }} ({{ . }}){{ end }}."
          runbook: docs/operations/alerts.md#quoratecustodianmisbehaves

      - alert: QuorateHomeReplaced
        expr: max by (company) (quorate_home_replaced) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Another cluster has taken over from {{ $labels.company }}. This one serves nobody."
          runbook: docs/operations/alerts.md#quoratehomereplaced

      - alert: QuorateNoBackup
        expr: max by (company) (quorate_home_backup_age_seconds) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Home {{ $labels.company }} has no backup."
          runbook: docs/operations/alerts.md#quoratenobackup

      - alert: QuorateBackupOld
        expr: min by (company) (quorate_home_backup_age_seconds >= 0) > 2 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest backup of {{ $labels.company }} is {{ $value | humanizeDuration }} old."
          runbook: docs/operations/alerts.md#quoratebackupold

      # A healthy custodian cannot prove anything while its witnesses are down.
      - alert: QuorateReceiptsUnproven
        expr: |
          min by (company, shard) (quorate_home_receipts_unproven_seconds) > 120
          unless on (company) quorate_home_custodian_state{state!~"ok|disk_full|withholding|false_shares"}
          unless on (company) max by (company, group) (quorate_raft_has_majority) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "All custodians answer {{ $labels.company }}, but a promised log entry has no proof."
          runbook: docs/operations/alerts.md#quoratereceiptsunproven

      # increase() would miss the event that creates the series.
      - alert: QuorateGrantReplayed
        expr: |
          quorate_home_grant_replays_total{signer="known"} > 0
          unless quorate_home_grant_replays_total{signer="known"} == last_over_time(quorate_home_grant_replays_total{signer="known"}[1h] offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} refused a real grant that came without its secret."
          runbook: docs/operations/alerts.md#quorategrantreplayed

      - alert: QuorateReceiptContradicted
        expr: |
          quorate_home_receipts_contradicted_total > 0
          unless quorate_home_receipts_contradicted_total == last_over_time(quorate_home_receipts_contradicted_total[1h] offset 15m)
        labels: {severity: critical}
        annotations:
          summary: "A custodian's log contradicts a receipt that it gave to {{ $labels.company }}."
          runbook: docs/operations/alerts.md#quoratereceiptcontradicted

      - alert: QuorateFalseShare
        expr: |
          quorate_home_false_shares_total > 0
          unless quorate_home_false_shares_total == last_over_time(quorate_home_false_shares_total[1h] offset 15m)
        labels: {severity: critical}
        annotations:
          summary: "A custodian sent node {{ $labels.instance }} a false share."
          runbook: docs/operations/alerts.md#quoratefalseshare

      - alert: QuorateMoveStalled
        expr: |
          max by (company) (quorate_home_move_keys_remaining) > 0
          unless on (company) changes(quorate_home_move_keys_remaining[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A move of shares at {{ $labels.company }} makes no progress."
          runbook: docs/operations/alerts.md#quoratemovestalled

      - alert: QuorateMoveFindings
        expr: max by (company) (quorate_home_move_findings) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A custodian lied in the latest move at {{ $labels.company }}, or lacks shares."
          runbook: docs/operations/alerts.md#quoratemovefindings

      - alert: QuorateBucketFailing
        expr: quorate_home_bucket_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot use the bucket for large objects."
          runbook: docs/operations/alerts.md#quoratebucketfailing

  - name: quorate-custodian
    rules:
      - alert: QuorateArchiveFailing
        expr: quorate_custodian_archive_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.company }} cannot use the archive of its log."
          runbook: docs/operations/alerts.md#quoratearchivefailing

      - alert: QuorateFrozen
        expr: max by (company) (quorate_custodian_frozen) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.company }} is frozen and releases no shares."
          runbook: docs/operations/alerts.md#quoratefrozen

      - alert: QuorateClosed
        expr: max by (company) (quorate_custodian_closed) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.company }} lost a part of its log and releases no shares."
          runbook: docs/operations/alerts.md#quorateclosed

      # The longer of a witness's lag and its silence. The witness of an idle log has no lag.
      - record: witness:cosigning_delay:seconds
        expr: |
          max by (company, witness) (quorate_custodian_witness_silent_seconds)
          > min by (company, witness) (quorate_custodian_cosigning_lag_seconds)
          or min by (company, witness) (quorate_custodian_cosigning_lag_seconds)

      - alert: QuorateWitnessBehind
        expr: |
          witness:cosigning_delay:seconds > 120
          unless on (company) min by (company) (witness:cosigning_delay:seconds) > 120
          and on (company) quorate_ready{scope="node"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Custodian {{ $labels.witness }} does not cosign the log of {{ $labels.company }}, but others do."
          runbook: docs/operations/alerts.md#quoratewitnessbehind

      - alert: QuorateNoWitness
        expr: |
          min by (company) (witness:cosigning_delay:seconds) > 120
          and on (company) quorate_ready{scope="node"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No other custodian cosigns the log of {{ $labels.company }}."
          runbook: docs/operations/alerts.md#quoratenowitness

      - alert: QuoratePermissionWaits
        expr: min by (company) (quorate_custodian_permissions_waiting_seconds) > 120
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A decision of the officers of {{ $labels.company }} is not in effect."
          runbook: docs/operations/alerts.md#quoratepermissionwaits

      - alert: QuorateErasureBudgetExceeded
        expr: max by (company, home) (quorate_custodian_erasure_budget_exceeded) == 1
        labels: {severity: critical}
        annotations:
          summary: "Home {{ $labels.home }} asked {{ $labels.company }} to destroy more keys than its budget allows."
          runbook: docs/operations/alerts.md#quorateerasurebudgetexceeded

      # Compares with the week before last, so that an attack needs a week to raise its own limit.
      - alert: QuorateManyRecentErasures
        expr: |
          max by (company, home) (quorate_custodian_erasure_budget_recent_keys) > 1000
          unless max by (company, home) (quorate_custodian_erasure_budget_recent_keys)
          <= 2 * max by (company, home) (max_over_time(quorate_custodian_erasure_budget_recent_keys[7d] offset 7d))
        labels: {severity: critical}
        annotations:
          summary: "Home {{ $labels.home }} had {{ $labels.company }} destroy far more recent keys than usual."
          runbook: docs/operations/alerts.md#quoratemanyrecenterasures

      - alert: QuorateErasureWithoutNewKey
        expr: max by (company) (quorate_custodian_erasures_delayed) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.company }} will destroy {{ $value }} shares within a day, although no new key replaces them."
          runbook: docs/operations/alerts.md#quorateerasurewithoutnewkey

      - alert: QuorateChainForked
        expr: max by (company) (quorate_custodian_chains_forked) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.company }} has seen two histories of one account or chat."
          runbook: docs/operations/alerts.md#quoratechainforked

      - alert: QuorateStatementConflict
        expr: |
          quorate_custodian_statements_total{outcome="conflict"} > 0
          unless quorate_custodian_statements_total{outcome="conflict"} == last_over_time(quorate_custodian_statements_total{outcome="conflict"}[1h] offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "A peer shows {{ $labels.company }} another branch of a chat."
          runbook: docs/operations/alerts.md#quoratestatementconflict

      - alert: QuorateSharesDamaged
        expr: quorate_custodian_shares_unsound > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has missing or damaged shares."
          runbook: docs/operations/alerts.md#quoratesharesdamaged

  - name: quorate-node
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0 or resets(up{job="quorate"}[15m]) > 3
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.company }} does not answer Prometheus, or keeps restarting."
          runbook: docs/operations/alerts.md#quoratenodedown

      # Service discovery drops a stopped pod, so its `up` vanishes instead of becoming 0.
      # The second half needs no history. An auditor's metrics can come from a file, without a job.
      - alert: QuorateTargetsGone
        expr: |
          group by (job, company) (last_over_time(up{job=~"quorate|quorate-sign-in"}[7d]))
          unless on (job, company) up
          or on () (absent(up{job=~"quorate|quorate-sign-in|quorate-audit"}) unless on () quorate_audit_success)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no target of {{ with $labels.job }}the job {{ . }}{{ else }}Quorate{{ end }}{{ with $labels.company }} at {{ . }}{{ end }}, so it cannot see an outage."
          runbook: docs/operations/alerts.md#quoratetargetsgone

      - alert: QuorateNodeLocked
        expr: quorate_unlocked == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.company }} is locked. Call your key holders."
          runbook: docs/operations/alerts.md#quoratenodelocked

      - alert: QuorateNoMajority
        expr: |
          count by (company) (max by (company, group) (quorate_raft_has_majority) == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.company }} have no majority. The cluster does not work."
          runbook: docs/operations/alerts.md#quoratenomajority

      - alert: QuorateNodeNotReady
        expr: |
          (quorate_ready{scope="node"} == 0 or on (company, instance) quorate_custodian_time_wrong == 1)
          unless on (company, instance) (quorate_unlocked == 0 or quorate_custodian_closed == 1)
          unless on (company) max by (company, group) (quorate_raft_has_majority) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.company }} runs, but is not ready."
          runbook: docs/operations/alerts.md#quoratenodenotready

      - alert: QuorateNodeRolledBack
        expr: max by (company) (quorate_raft_rolled_back_nodes) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.company }} lost writes that it had acknowledged."
          runbook: docs/operations/alerts.md#quoratenoderolledback

      - alert: QuorateDiskFull
        expr: quorate_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of node {{ $labels.instance }} has only its reserve left."
          runbook: docs/operations/alerts.md#quoratediskfull

      # A prediction needs an hour of samples.
      - alert: QuorateDiskFillsUp
        expr: |
          predict_linear(quorate_disk_free_bytes[6h], 86400) < 0
          and on (company, instance) quorate_disk_size_bytes > on (company, instance) 5 * quorate_disk_free_bytes
          and on (company, instance) quorate_disk_free_bytes offset 1h
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At this rate, the disk of node {{ $labels.instance }} is full within a day."
          runbook: docs/operations/alerts.md#quoratediskfillsup

      - alert: QuorateHomeStorageFillsUp
        expr: max by (company, home) (quorate_custodian_home_storage_used_ratio) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Home {{ $labels.home }} has used {{ $value | humanizePercentage }} of its storage at {{ $labels.company }}."
          runbook: docs/operations/alerts.md#quoratehomestoragefillsup

      - alert: QuorateClockWrong
        expr: quorate_home_clock_off_seconds > 5 or quorate_custodian_clock_off_seconds > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.instance }} is off by {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#quorateclockwrong

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expires_seconds < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#quoratecertificateexpires

      - alert: QuorateCredentialExpires
        expr: |
          min by (company, kind) (quorate_credential_expires_seconds) < 14 * 86400
          or min by (company, kind) (quorate_credential_expires_seconds{kind=~"issuer|period"}) < 60 * 86400
          or min by (company, kind) (quorate_credential_expires_seconds{kind="ca"}) < 180 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A credential of the kind {{ $labels.kind }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#quoratecredentialexpires

      # Workers also fail because of another company's outage, which has its own alert.
      - alert: QuorateWorkerFailing
        expr: |
          quorate_worker_failing_seconds{worker!~"(collect|exchange|poll)-.*"} > 120
          and on (company, instance) quorate_ready{scope="node"} == 1
          unless on (company) quorate_home_custodian_state{state!~"ok|disk_full|withholding|false_shares"}
          or quorate_worker_failing_seconds{worker=~"(renew|reload|expire|return|check)-.*"} > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of node {{ $labels.instance }} keeps failing."
          runbook: docs/operations/alerts.md#quorateworkerfailing

      - alert: QuorateWorkerPanicked
        expr: |
          quorate_worker_panics_total > 0
          unless quorate_worker_panics_total == last_over_time(quorate_worker_panics_total[1h] offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of node {{ $labels.instance }} panicked."
          runbook: docs/operations/alerts.md#quorateworkerpanicked

      - alert: QuorateLogLinesDropped
        expr: |
          quorate_log_lines_dropped_total > 0
          unless quorate_log_lines_dropped_total == last_over_time(quorate_log_lines_dropped_total[1h] offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} drops log lines."
          runbook: docs/operations/alerts.md#quorateloglinesdropped

      - alert: QuorateMigrationStalled
        expr: quorate_migration_running == 1 unless changes(quorate_migration_rows[30m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A migration on node {{ $labels.instance }} makes no progress."
          runbook: docs/operations/alerts.md#quoratemigrationstalled

      - alert: QuorateUpgradeNotFinalized
        expr: max by (company) (quorate_feature_level) < min by (company) (quorate_feature_level_max)
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "All nodes of {{ $labels.company }} are upgraded, but the upgrade is not finalized."
          runbook: docs/operations/alerts.md#quorateupgradenotfinalized

      - alert: QuorateOtherOutage
        expr: |
          quorate_status_outages > 0
          unless on (company) ALERTS{alertstate="firing", alertname=~"Quorate(NoKeyCanBeOpened|NoMajority|HomeReplaced|NodeLocked|Frozen|Closed)"}
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.company }} reports an outage."
          runbook: docs/operations/alerts.md#quorateotheroutage

      - alert: QuorateOtherWarning
        expr: |
          max by (company) (quorate_status_warnings) > 0
          unless on (company) ALERTS{alertstate="firing", alertname=~"Quorate(Custodian.*|CertificateRefused|Home.*|.*Backup.*|.*Witness.*|NoMajority|NodeDown|NodeLocked)"}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The status of {{ $labels.company }} has a warning."
          runbook: docs/operations/alerts.md#quorateotherwarning

  - name: quorate-sign-in
    rules:
      - alert: QuorateSignInDown
        expr: up{job="quorate-sign-in"} == 0 or resets(up{job="quorate-sign-in"}[15m]) > 3
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The sign-in service {{ $labels.instance }} does not answer Prometheus, or keeps restarting."
          runbook: docs/operations/alerts.md#quoratesignindown

      - alert: QuorateSignInNotReady
        expr: quorate_sign_in_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The sign-in service {{ $labels.instance }} is not ready. Nobody can sign up or renew a device."
          runbook: docs/operations/alerts.md#quoratesigninnotready

      - alert: QuorateSignInProviderDown
        expr: quorate_sign_in_provider_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The sign-in service {{ $labels.instance }} could not read the keys of provider {{ $labels.provider }}."
          runbook: docs/operations/alerts.md#quoratesigninproviderdown

      - alert: QuorateSignInCredentialExpires
        expr: quorate_sign_in_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.of }} of the sign-in service {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#quoratesignincredentialexpires

  - name: quorate-audit
    rules:
      - alert: QuorateAuditBreach
        expr: quorate_audit_open_findings{severity="breach"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The audit found a breach that nobody has acknowledged."
          runbook: docs/operations/alerts.md#quorateauditbreach

      - alert: QuorateAuditWarning
        expr: quorate_audit_open_findings{severity="warning"} > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit found a warning that nobody has acknowledged."
          runbook: docs/operations/alerts.md#quorateauditwarning

      - alert: QuorateAuditRefusals
        expr: quorate_audit_alarms{kind="refusals"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.custodian }} refused 100 requests or more in an hour."
          runbook: docs/operations/alerts.md#quorateauditrefusals

      - alert: QuorateAuditMassDestruction
        expr: quorate_audit_alarms{kind="mass_destruction"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.custodian }} accepted the destruction of unusually many shares in a day."
          runbook: docs/operations/alerts.md#quorateauditmassdestruction

      - alert: QuorateAuditReleaseBudget
        expr: quorate_audit_alarms{kind=~"account_budget|home_budget"} > 0
        labels: {severity: warning}
        annotations:
          summary: "An account or a home used more than half of a release budget at {{ $labels.custodian }}."
          runbook: docs/operations/alerts.md#quorateauditreleasebudget

      - alert: QuorateAuditInconclusive
        expr: quorate_audit_inconclusive_checks > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The audit cannot complete some checks."
          runbook: docs/operations/alerts.md#quorateauditinconclusive

      - alert: QuorateAuditNotRunning
        expr: |
          up{job="quorate-audit"} == 0 or quorate_audit_success == 0
          or time() - quorate_audit_last_run_timestamp_seconds > 2 * 86400
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The audit on {{ $labels.instance }} is stopped or fails."
          runbook: docs/operations/alerts.md#quorateauditnotrunning

      - alert: QuorateAuditRecordsOverdue
        expr: time() - quorate_audit_expiry_timestamp_seconds > 86400
        labels: {severity: warning}
        annotations:
          summary: "The audit on {{ $labels.instance }} keeps records beyond their retention."
          runbook: docs/operations/alerts.md#quorateauditrecordsoverdue
