import { AnnotationQueryBuilder, type DashboardBuilder } from '@grafana/grafana-foundation-sdk/dashboard';
import { chooser, emptyDashboard } from './dashboard.ts';
import { datasource, lines, numbers, rows } from './panels.ts';

const chosen = 'namespace="$namespace", job_name="$job"';

/** Seconds per step that `part` of a step takes, mean over all workers. No value while no steps are finished. */
const perStep = (part: string) =>
  `sum(rate(${part}_sum{${chosen}}[$__rate_interval])) / (sum(rate(hayate_step_seconds_count{${chosen}}[$__rate_interval])) > 0)`;

const stepsLeft = `max(hayate_job_steps{${chosen}} - hayate_job_step)`;

const failures = new AnnotationQueryBuilder()
  .name('Failures')
  .datasource(datasource)
  .enable(true)
  .iconColor('red')
  .expr(`max by (job_name, attempt, cause, rank) (hayate_job_failure_timestamp_seconds{${chosen}}) * 1000`)
  .useValueForTime(true)
  .titleFormat('{{cause}}')
  .textFormat('Rank {{rank}} ended first in attempt {{attempt}}. `kubectl describe tj {{job_name}}` says more.');

/** One job, for the people who train it. */
export function job(): DashboardBuilder {
  const dashboard = emptyDashboard(
    'job',
    'Hayate / Job',
    'One training job: how far it is, how fast it trains, and what it waits for.',
  )
    .withVariable(chooser('namespace', 'Namespace', 'label_values(hayate_job_phase, namespace)', false))
    .withVariable(chooser('job', 'Job', 'label_values(hayate_job_phase{namespace="$namespace"}, job_name)', false))
    .annotation(failures);
  const panels = [...progress(), ...speed(), ...resources()];
  return panels.reduce((all, panel) => all.withPanel(panel), dashboard);
}

function progress() {
  return [
    numbers({
      title: 'Phase',
      description:
        'Running is good. Pending and Starting: the job waits until there are nodes for all workers. Restarting: a worker failed, see the red lines below. Failed: correct the job and apply it again.',
      queries: { '{{phase}}': `max by (phase) (hayate_job_phase{${chosen}}) == 1` },
      legendOnly: true,
      width: 4,
    }),
    numbers({
      title: 'Done',
      description:
        'Share of the steps that are done. Up to 15 s old. A job that has succeeded with less has stopped early, since the loss on validation samples fell no more.',
      queries: { done: `max(hayate_job_step{${chosen}} / hayate_job_steps)` },
      unit: 'percentunit',
      decimals: 0,
      width: 3,
    }),
    numbers({
      title: 'Time left',
      description: 'Number of steps that are left, multiplied by the current step time. 0 when the training is done.',
      queries: {
        'time left': `${stepsLeft} * ${perStep('hayate_step_seconds')} or ${stepsLeft} == 0`,
      },
      unit: 's',
      decimals: 0,
      noValue: 'not training',
      width: 3,
    }),
    numbers({
      title: 'Steps at risk',
      description:
        'Steps since the last checkpoint: a restart repeats them. If that is too much work to lose, lower checkpoint.everySteps.',
      queries: {
        steps: `max(hayate_job_step{${chosen}}) - (max(hayate_job_checkpoint_step{${chosen}}) or vector(0))`,
      },
      width: 3,
    }),
    numbers({
      title: 'Restarts',
      description:
        'Times that all workers started again since the job was created. More than a few: look for the cause in the red lines below.',
      queries: { restarts: `max(hayate_job_restarts_total{${chosen}})` },
      warnAt: [3, 10],
      width: 3,
    }),
    numbers({
      title: 'Accuracy',
      description:
        'Share of the validation samples that the network gets right, if the program has `validation` with the metric `accuracy`.',
      queries: { accuracy: `max(hayate_job_validation{${chosen}, metric="accuracy"})` },
      unit: 'percentunit',
      decimals: 1,
      noValue: 'not measured',
      width: 4,
    }),
    numbers({
      title: 'Computes on',
      description:
        'Engine, device and precision. `native` is the fastest engine; `wasm` means that no native one was found on the worker.',
      queries: {
        '{{engine}}, {{device}}, {{precision}}': `max by (engine, device, precision) (hayate_engine_info{${chosen}})`,
      },
      legendOnly: true,
      last: true,
      width: 4,
    }),
  ];
}

function speed() {
  return [
    lines({
      title: 'Time of a step',
      description:
        'Mean over all workers. Orange is the time in which workers only wait for gradients from each other. Below a tenth of the step is good. Above a third, the network or one slow worker delays the training: see the panel beside this one.',
      queries: {
        computing: `${perStep('hayate_step_seconds')} - ${perStep('hayate_exposed_communication_seconds')}`,
        'waiting for gradients': perStep('hayate_exposed_communication_seconds'),
      },
      colors: { computing: 'blue', 'waiting for gradients': 'orange' },
      unit: 's',
      stacked: true,
      width: 12,
    }),
    lines({
      title: 'Waiting for gradients, by rank',
      description:
        'Share of the time that each rank waits for gradients. All are high: the network is slow, or the batch is too small for so many workers. One is much lower than the others: that rank is slow and all others wait for it, so look at its node.',
      queries: {
        'rank {{rank}}': `sum by (rank) (rate(hayate_exposed_communication_seconds_sum{${chosen}}[$__rate_interval])) / sum by (rank) (rate(hayate_step_seconds_sum{${chosen}}[$__rate_interval]))`,
      },
      unit: 'percentunit',
      max: 1,
      width: 12,
    }),
    lines({
      title: 'Loss',
      description:
        'Of training, mean over all workers, and of validation samples. Both should fall, quickly at first. If they rise or jump, lower the learning rate. If only that of validation samples rises, the network learns its training data by heart: stop there, or find more data.',
      queries: {
        training: `max(hayate_loss{${chosen}})`,
        validation: `max(hayate_job_validation{${chosen}, metric="loss"})`,
      },
      colors: { training: 'blue', validation: 'orange' },
      width: 12,
    }),
    lines({
      title: 'Samples per second',
      description: 'All workers together. The line should be level. Gaps are restarts.',
      queries: { 'samples/s': `sum(rate(hayate_samples_total{${chosen}}[$__rate_interval]))` },
      width: 12,
    }),
  ];
}

function resources() {
  return [
    lines({
      title: 'Gradients sent, by collective',
      description:
        'Bytes per second that all workers send. `one-shot` and `recursive-doubling` carry small tensors, `two-shot` large ones. If the total comes close to the bandwidth of the network, use fewer workers with larger batches.',
      queries: {
        '{{collective}}': `sum by (collective) (rate(hayate_communication_bytes_total{${chosen}}[$__rate_interval]))`,
      },
      unit: 'Bps',
      stacked: true,
      width: 12,
    }),
    rows({
      title: 'Memory by rank',
      description:
        'Most bytes in use at once: predicted before the first step, and measured. The two must be equal; a difference is a bug in Hayate, so please report it. On a GPU, `device` is the memory that its allocator held, usually a few percent more than planned.',
      queries: {
        bytes: `max by (rank, kind) (last_over_time(hayate_memory_peak_bytes{${chosen}}[$__range]))`,
      },
      transformations: [
        { id: 'groupingToMatrix', options: { rowField: 'rank', columnField: 'kind', valueField: 'Value' } },
      ],
      columns: [
        { field: 'rank\\kind', name: 'Rank' },
        { field: 'predicted', name: 'Predicted', unit: 'bytes' },
        { field: 'measured', name: 'Measured', unit: 'bytes' },
        { field: 'device', name: 'Device', unit: 'bytes' },
      ],
      width: 12,
    }),
  ];
}
