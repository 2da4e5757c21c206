/** Jobs on the simulated cluster, with the metrics that the operator serves for them, as input for promtool. */
import assert from 'node:assert/strict';
import type { Phase } from '@hayate/crds/trainingjob.ts';
import { jobMetrics } from '@hayate/operator/trainingjob/metrics.ts';
import { runningCluster, SimulatedCluster } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { SimulatedNodes } from '@hayate/operator/trainingjob/testing/simulated-nodes.ts';

/** Each job trains until this minute, and is then watched for an hour. */
const incidentMinute = 5;
export const recordedMinutes = incidentMinute + 60;

interface Recording {
  /** The values of each series in promtool notation, with one sample per minute. */
  series: Record<string, string>;
  /** The job's phase at the end. */
  phase: Phase | undefined;
}

/** Reads the job's metrics. Timestamps count from `createdMs`, because promtool's time starts at 0. */
function scrape({ status, nowMs }: SimulatedCluster, createdMs: number): [series: string, value: number][] {
  return jobMetrics.flatMap(({ name, read }) => {
    const shiftSeconds = name.endsWith('_timestamp_seconds') ? createdMs / 1000 : 0;
    return read({ status, createdMs, nowMs, gpus: 0, gpuSeconds: 0 }).map(([value, ownLabels]): [string, number] => {
      const labels = Object.entries({ namespace: 'n', job_name: 'vgg', ...ownLabels });
      return [`${name}{${labels.map(([key, text]) => `${key}="${text}"`).join()}}`, value - shiftSeconds];
    });
  });
}

/** Calls `act`, reconciles and scrapes once a minute. */
function record(cluster: SimulatedCluster, act: (minute: number) => void = () => {}): Recording {
  const createdMs = cluster.nowMs;
  const samples = new Map<string, (number | 'stale')[]>();
  for (let minute = 0; minute <= recordedMinutes; minute++) {
    act(minute);
    cluster.reconcile();
    for (const [name, value] of scrape(cluster, createdMs)) {
      const values = samples.get(name) ?? Array.from({ length: recordedMinutes + 1 }, () => 'stale' as const);
      values[minute] = value;
      samples.set(name, values);
    }
    if (cluster instanceof SimulatedNodes) cluster.advance(60);
    else cluster.nowMs += 60_000;
  }
  const series = Object.fromEntries(Array.from(samples, ([name, values]) => [name, values.join(' ')]));
  return { series, phase: cluster.status.phase };
}

const totalSteps = 9000;
const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: totalSteps };
const mistake = { cleanup: { pods: 'Some' } };
const inQueue = { scheduling: { queueName: 'gpus' } };

function reportStep(cluster: SimulatedCluster, step: number): void {
  cluster.report = { job: { uid: 'job-1', attempt: cluster.status.attempt! }, step, totalSteps, engine: 'xla' };
}

function endWorkers(cluster: SimulatedCluster, exitCode: number): void {
  for (const name of cluster.podNames) cluster.terminate(name, exitCode);
}

/** Records a job whose workers report steps until `incident`, and nothing afterwards. */
function stoppedBy(incident: (cluster: SimulatedCluster) => void, spec: object = {}): Recording {
  const cluster = runningCluster({ training, ...spec });
  return record(cluster, (minute) => {
    if (minute < incidentMinute) reportStep(cluster, 100 * (minute + 1));
    if (minute === incidentMinute) incident(cluster);
  });
}

/** Records a job with simulated kubelets and workers, on two nodes without a spare. */
function onNodes(incident: (cluster: SimulatedNodes) => void, spec: object = {}): Recording {
  const cluster = new SimulatedNodes(2, { replicas: 2 }, spec);
  return record(cluster, (minute) => {
    if (minute === incidentMinute) incident(cluster);
  });
}

interface SimulatedJob {
  record: () => Recording;
  phase: Phase;
  /** All alerts that the job raises at any time. */
  fires?: string[];
  /** True if the job stands still without an alert, so that only the runbook's query finds the job. */
  needsQuery?: true;
}

export const simulatedJobs: Record<string, SimulatedJob> = {
  'a refused job loses a worker': {
    record: () =>
      onNodes((cluster) => {
        cluster.edit(mistake);
        cluster.kill('n1');
      }),
    phase: 'Pending',
    fires: ['HayateJobCannotRestart'],
  },
  'a refused job loses a node': {
    record: () =>
      onNodes((cluster) => {
        cluster.edit(mistake);
        cluster.breakNode('n1', 'off');
      }),
    phase: 'Pending',
    fires: ['HayateJobCannotRestart'],
  },
  'a refused job is preempted': {
    record: () =>
      onNodes((cluster) => {
        cluster.edit(mistake);
        cluster.kueue!.evict('Preempted');
      }, inQueue),
    phase: 'Pending',
    fires: ['HayateJobCannotRestart'],
  },
  'all workers of a refused job finish': {
    record: () =>
      stoppedBy((cluster) => {
        cluster.edit(mistake);
        reportStep(cluster, totalSteps);
        endWorkers(cluster, 0);
      }),
    phase: 'Pending',
    fires: ['HayateJobCannotRestart'],
  },
  'a job is refused during a restart, and its workers then train': {
    record: () => {
      const cluster = new SimulatedNodes(2, { replicas: 2 });
      const recording = record(cluster, (minute) => {
        if (minute !== incidentMinute) return;
        cluster.kill('n1');
        cluster.advance(20);
        cluster.edit(mistake);
      });
      assert.ok(cluster.step > 3000, 'the workers have trained for most of the hour');
      return recording;
    },
    phase: 'Pending',
    fires: ['HayateJobCannotRestart'],
  },
  'the workers of a refused job hang': {
    record: () => stoppedBy((cluster) => cluster.edit(mistake)),
    phase: 'Running',
    fires: ['HayateJobStalled'],
  },
  'a replacement cannot be scheduled': {
    record: () => onNodes((cluster) => cluster.breakNode('n1', 'off')),
    phase: 'Restarting',
    // Each attempt that stays partly scheduled ends in another restart.
    fires: ['HayateJobCannotRestart', 'HayateJobRestartingFrequently'],
  },
  'the workers hang': { record: () => stoppedBy(() => {}), phase: 'Running', fires: ['HayateJobStalled'] },
  'a job fails': {
    record: () => stoppedBy((cluster) => endWorkers(cluster, 1), { failurePolicy: { maxRestarts: 0 } }),
    phase: 'Failed',
    fires: ['HayateJobFailed'],
  },
  'the workers hang after the last step': {
    record: () => stoppedBy((cluster) => reportStep(cluster, totalSteps)),
    phase: 'Running',
    needsQuery: true,
  },
  'a job is evicted twice an hour, each time before its next step': {
    record: () => {
      const cluster = runningCluster({ training });
      reportStep(cluster, 100);
      return record(cluster, (minute) => {
        const minuteOfCycle = minute % 32;
        for (const name of cluster.podNames) {
          if (cluster.pod(name).metadata.deletionTimestamp !== undefined) cluster.remove(name);
          else if (minuteOfCycle === 12) cluster.evict(name, 'PreemptionByScheduler');
          else if (minuteOfCycle === 0) cluster.run(name);
        }
      });
    },
    phase: 'Running',
    needsQuery: true,
  },
  'a valid job trains': {
    record: () => {
      const cluster = runningCluster({ training });
      return record(cluster, (minute) => reportStep(cluster, 100 * (minute + 1)));
    },
    phase: 'Running',
  },
  'a job succeeds': { record: () => stoppedBy((cluster) => endWorkers(cluster, 0)), phase: 'Succeeded' },
  'a refused job is suspended': {
    record: () => onNodes((cluster) => cluster.edit({ ...mistake, suspend: true })),
    phase: 'Suspended',
  },
  'a job stays in its queue': {
    record: () => onNodes((cluster) => cluster.kueue!.setActive(false), inQueue),
    phase: 'Queued',
  },
  'a new job waits for a node': { record: () => record(new SimulatedNodes(0, { replicas: 2 })), phase: 'Starting' },
  'a new job is refused': {
    record: () => record(new SimulatedCluster({ workers: { replicas: 2 }, training, ...mistake })),
    phase: 'Pending',
  },
};
