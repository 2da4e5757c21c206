# Alerts. docs/guides/runbook.md has a section for each.
# Prometheus can read this file as it is; the chart also uses it as the `spec` of a PrometheusRule, and adds
# the runbook to each alert.
groups:
  - name: hayate
    rules:
      - alert: HayateJobFailed
        # Fires for one hour only, because failed jobs are kept until someone deletes them.
        expr: |
          max by (namespace, job_name) (hayate_job_phase{phase="Failed"}) == 1
            unless on (namespace, job_name) hayate_job_phase{phase="Failed"} offset 1h == 1
        labels:
          severity: warning
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} has failed."
          description: "It will not be restarted automatically."

      - alert: HayateJobStalled
        # The last condition lets a job with long passes take three of them.
        expr: |
          time() - max by (namespace, job_name) (hayate_job_progress_timestamp_seconds) > 900
            and on (namespace, job_name) hayate_job_phase{phase="Running"} == 1
            unless on (namespace, job_name) hayate_job_step == hayate_job_steps
            unless on (namespace, job_name) changes(hayate_micro_batches_total[15m]) > 0
            unless on (namespace, job_name) time() - max by (namespace, job_name) (hayate_job_progress_timestamp_seconds)
              < 3 * max by (namespace, job_name) (hayate_job_pass_seconds)
        labels:
          severity: warning
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} has stalled."
          description: "All workers are running, but no step or micro-batch has completed for {{ $value | humanizeDuration }}."

      - alert: HayateJobCannotRestart
        # The last condition counts the minutes in Restarting, Starting or Pending. The current phase would not do,
        # because an unschedulable job in Kueue alternates between Restarting and Queued. A job that has trained is
        # Pending only if the operator refuses its spec.
        expr: |
          max by (namespace, job_name) (hayate_job_waiting_seconds) > 1800
            and on (namespace, job_name) hayate_job_step > 0
            and on (namespace, job_name) sum_over_time(
              (max by (namespace, job_name) (hayate_job_phase{phase=~"Restarting|Starting|Pending"}))[1h:1m]
            ) >= 25
        labels:
          severity: warning
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} cannot restart."
          description: "It has trained before, and has now been waiting for {{ $value | humanizeDuration }}."

      - alert: HayateCheckpointOverdue
        expr: |
          (
            max by (namespace, job_name) (hayate_job_step) - max by (namespace, job_name) (hayate_job_checkpoint_step)
              or max by (namespace, job_name) (hayate_job_step)
          )
            and on (namespace, job_name) hayate_job_checkpoint_overdue == 1
            unless on (namespace, job_name) hayate_job_phase{phase=~"Succeeded|Failed|Suspended"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} is not saving checkpoints."
          description: '{{ $value | printf "%.0f" }} steps are not saved, and are lost if the workers that hold them stop.'

      - alert: HayateJobRestartingFrequently
        # Compare with 2.5, because increase() extrapolates, and may report three restarts as 2.99.
        expr: sum by (namespace, job_name) (increase(hayate_job_restarts_total[1h])) > 2.5
        labels:
          severity: warning
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} is restarting frequently."
          description: 'It has restarted {{ $value | printf "%.0f" }} times in the last hour.'

      - alert: HayateJobCommunicationBound
        expr: |
          sum by (namespace, job_name) (rate(hayate_exposed_communication_seconds_sum[10m]))
            / sum by (namespace, job_name) (rate(hayate_step_seconds_sum[10m])) > 1 / 3
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "Training job {{ $labels.namespace }}/{{ $labels.job_name }} is communication-bound."
          description: "Its workers spend {{ $value | humanizePercentage }} of their time waiting for the all-reduce."

      - alert: HayateMemoryAbovePlan
        # The GPU allocator also holds library workspaces, so up to 10% above the plan is normal.
        expr: |
          max by (namespace, job_name, rank) (hayate_memory_peak_bytes{kind="measured"})
            > max by (namespace, job_name, rank) (hayate_memory_peak_bytes{kind="predicted"})
          or
          max by (namespace, job_name, rank) (hayate_memory_peak_bytes{kind="device"})
            > 1.1 * max by (namespace, job_name, rank) (hayate_memory_peak_bytes{kind="predicted"}) + 64 * 1024 * 1024
        labels:
          severity: warning
        annotations:
          summary: "Rank {{ $labels.rank }} of training job {{ $labels.namespace }}/{{ $labels.job_name }} uses more memory than planned."
          description: "Its peak of {{ $value | humanize1024 }}B exceeds the memory plan, so the job may run out of memory."

      - alert: HayateNoLeader
        # With several operators, copy this rule for each, and add {namespace="NAMESPACE"} to both uses of the metric.
        # The chart adds this selector for its own release.
        expr: max by (namespace) (hayate_leader) == 0 or absent(hayate_leader)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The Hayate operator has no leader."
          description: "Running jobs continue, but no job is started, restarted or cleaned up."
