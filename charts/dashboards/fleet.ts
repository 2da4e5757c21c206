import type { DashboardBuilder } from '@grafana/grafana-foundation-sdk/dashboard';
import { emptyDashboard, queryVariable, uids } from './dashboard.ts';
import { barGaugePanel, statPanel, tablePanel, timeSeriesPanel } from './panels.ts';

const selector = 'namespace=~"$namespace"';

const phaseColors = {
  Pending: 'yellow',
  Waiting: 'purple',
  Queued: 'yellow',
  Starting: 'blue',
  Running: 'green',
  Restarting: 'orange',
  Suspended: 'purple',
  Succeeded: 'text',
  Failed: 'red',
};

const ofJob = 'max by (namespace, job_name)';

const gpus = `${ofJob} (hayate_job_gpus{${selector}})`;
const isRunning = `${ofJob} (hayate_job_phase{${selector}, phase="Running"})`;

/** Seconds that jobs spent in `states` within the selected time range. */
const secondsIn = (states: string) => {
  const series = `hayate_job_state_seconds{${selector}, state=~"${states}"}`;
  return `sum(max by (namespace, job_name, state) (max_over_time(${series}[$__range]) - min_over_time(${series}[$__range])))`;
};

const failuresBy = (label: string) =>
  `count by (${label}) (max by (namespace, job_name, attempt, ${label}) (last_over_time(hayate_job_failure_timestamp_seconds{${selector}}[$__range])) > \${__from:date:seconds})`;

/** Overview of all jobs, for cluster administrators. */
export function fleet(): DashboardBuilder {
  const dashboard = emptyDashboard(
    'fleet',
    'Hayate / Fleet',
    'Overview of all training jobs: phases, GPU usage and failures.',
  ).withVariable(queryVariable('namespace', 'Namespace', 'label_values(hayate_job_phase, namespace)', true));
  return panels().reduce((all, panel) => all.withPanel(panel), dashboard);
}

function panels() {
  return [
    statPanel({
      title: 'Jobs by phase',
      description: 'Current number of jobs in each phase. Run `kubectl describe tj NAME` to see why a job failed.',
      queries: { '{{phase}}': `sum by (phase) (hayate_job_phase{${selector}}) > 0` },
      colors: phaseColors,
      width: 9,
    }),
    statPanel({
      title: 'Goodput',
      description:
        'Fraction of the time in which jobs were training, of the time in which they were starting, training or recovering, in the selected time range. Time in a queue does not count. If it is low, see the failures below.',
      queries: { goodput: `${secondsIn('Training')} / (${secondsIn('Starting|Training|Recovering')} > 0)` },
      unit: 'percentunit',
      decimals: 0,
      width: 3,
    }),
    statPanel({
      title: 'Longest wait',
      description:
        'Longest time that a job has been waiting to start. A few minutes are normal while nodes are provisioned. After an hour, find the job in the table below and run `kubectl describe tj NAME`.',
      queries: { 'longest wait': `max(hayate_job_waiting_seconds{${selector}})` },
      unit: 's',
      decimals: 0,
      warnAt: [600, 3600],
      width: 4,
    }),
    statPanel({
      title: 'GPUs in use',
      description: 'GPUs currently allocated to worker pods. 0 if all jobs run on CPUs.',
      queries: { GPUs: `sum(hayate_job_gpus{${selector}})` },
      width: 4,
    }),
    statPanel({
      title: 'GPU hours',
      description: 'GPU hours used by training jobs in the selected time range.',
      queries: { 'GPU hours': `sum(increase(hayate_job_gpu_seconds_total{${selector}}[$__range])) / 3600` },
      decimals: 1,
      width: 4,
    }),
    timeSeriesPanel({
      title: 'Active jobs',
      description:
        'Unfinished jobs by phase. Most should be Running. Many Queued, Pending or Starting jobs indicate insufficient cluster capacity. Many Restarting jobs indicate repeated worker failures.',
      queries: {
        '{{phase}}': `sum by (phase) (hayate_job_phase{${selector}, phase!~"Succeeded|Failed"})`,
      },
      colors: phaseColors,
      stacked: true,
      decimals: 0,
      width: 8,
    }),
    timeSeriesPanel({
      title: 'GPUs in use by namespace',
      description:
        'GPUs allocated per namespace. If a job holds GPUs without making progress, check its job dashboard.',
      queries: { '{{namespace}}': `sum by (namespace) (hayate_job_gpus{${selector}})` },
      stacked: true,
      decimals: 0,
      width: 8,
    }),
    timeSeriesPanel({
      title: 'GPUs held while not training',
      description:
        'GPUs allocated to jobs that are starting, recovering or waiting for their other workers. Short peaks are normal. If it stays high, find the jobs in the table below.',
      queries: { '{{namespace}}': `sum by (namespace) (${gpus} * (1 - ${isRunning}))` },
      stacked: true,
      decimals: 0,
      width: 8,
    }),
    barGaugePanel({
      title: 'Failures by cause',
      description:
        'Failures in the selected time range. `evicted` and `podDeleted` are caused by the cluster, `killed` usually by the OOM killer, and `program` and `configuration` by the job. See docs/concepts/failure-model.md for all causes.',
      queries: { '{{cause}}': failuresBy('cause') },
      width: 8,
    }),
    barGaugePanel({
      title: 'Failures by node',
      description:
        'Node of the worker that failed first, in the selected time range. A job avoids a faulty node only for itself, so cordon a node that stands out and have it checked.',
      queries: { '{{node}}': failuresBy('node') },
      width: 8,
    }),
    barGaugePanel({
      title: 'GPU hours by namespace',
      description: 'GPU hours used per namespace in the selected time range.',
      queries: {
        '{{namespace}}': `sum by (namespace) (increase(hayate_job_gpu_seconds_total{${selector}}[$__range])) / 3600`,
      },
      decimals: 1,
      width: 8,
    }),
    tablePanel({
      title: 'Jobs',
      description: 'All existing jobs. Click a job name to open its dashboard.',
      queries: {
        phase: `max by (namespace, job_name, phase) (hayate_job_phase{${selector}}) == 1`,
        done: `${ofJob} (hayate_job_step{${selector}} / hayate_job_steps)`,
        restarts: `${ofJob} (hayate_job_restarts_total{${selector}})`,
        waiting: `${ofJob} (hayate_job_waiting_seconds{${selector}})`,
        gpus,
        loss: `${ofJob} (hayate_job_loss{${selector}})`,
      },
      transformations: [{ id: 'merge', options: {} }],
      columns: [
        { field: 'namespace', name: 'Namespace' },
        {
          field: 'job_name',
          name: 'Job',
          link: {
            title: 'Open job dashboard',
            url: `/d/${uids.job}?\${datasource:queryparam}&var-namespace=\${__data.fields.Namespace}&var-job=\${__data.fields.Job}&\${__url_time_range}`,
          },
        },
        { field: 'phase', name: 'Phase' },
        { field: 'Value #B', name: 'Progress', unit: 'percentunit' },
        { field: 'Value #C', name: 'Restarts' },
        { field: 'Value #D', name: 'Waiting', unit: 's' },
        { field: 'Value #E', name: 'GPUs' },
        { field: 'Value #F', name: 'Loss' },
      ],
      hidden: ['Value #A'],
      width: 24,
    }),
  ];
}
