/**
 * Runs local jobs for a few minutes and prints the query results of each dashboard as JSON, for draw.ts:
 * `npx node test/chart/dashboards/figures/record.ts > run.json`.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Cluster } from '@hayate/local/cluster.ts';
import { isFinished, jobs, mnistJob, rankOf, workerPids } from '../../../e2e/local-cluster.ts';
import { dashboards, interpolate } from '../expressions.ts';
import { startMonitoredCluster } from '../monitored-cluster.ts';
import { findPrometheus, type Prometheus, prometheusMissing } from '../prometheus.ts';
import type { Recording } from './recording.ts';

const program = findPrometheus('prometheus');
if (program === undefined) throw new Error(prometheusMissing);
const directory = mkdtempSync(path.join(tmpdir(), 'hayate-figures-'));
const monitored = await startMonitoredCluster(program, directory);
try {
  const from = await run(monitored.cluster, directory);
  const to = Math.ceil(Date.now() / 1000);
  process.stdout.write(
    `${JSON.stringify(await record(monitored.prometheus, { namespace: 'vision', job: 'digits', from, to }))}\n`,
  );
} finally {
  await monitored.close();
  rmSync(directory, { recursive: true, force: true });
}

/**
 * Runs a typical mix of jobs: one loses a worker, and one waits for unavailable GPUs. Returns the start of the recorded
 * range in Unix seconds.
 */
async function run({ client }: Cluster, directory: string): Promise<number> {
  const create = async (namespace: string, name: string, spec: object) => {
    const job = mnistJob(name, { failurePolicy: { backoff: { initialSeconds: 5 } }, ...spec });
    await client.create(jobs, { ...job, metadata: { name, namespace } });
  };
  const until = async (namespace: string, name: string, holds: (job: TrainingJob) => boolean) => {
    while (!holds((await client.get(jobs, namespace, name)) as unknown as TrainingJob)) await sleep(500);
  };
  const training = { program: { builtin: 'mnist' }, globalBatchSize: 64, steps: 200 };
  const namespaces = { group: '', version: 'v1', plural: 'namespaces' };
  for (const name of ['vision', 'speech']) {
    await client.create(namespaces, { apiVersion: 'v1', kind: 'Namespace', metadata: { name } });
  }
  await create('speech', 'first-try', { workers: { replicas: 1 }, training });
  await until('speech', 'first-try', isFinished);
  const from = Math.floor(Date.now() / 1000);
  await create('speech', 'on-gpus', { workers: { replicas: 2, resourceName: 'nvidia.com/gpu' }, training });
  await create('speech', 'typo', {
    workers: { replicas: 1 },
    training: { ...training, program: { module: './trian.ts' } },
  });
  await create('speech', 'later', { suspend: true, workers: { replicas: 1 }, training });
  await create('vision', 'digits', {
    training: { ...training, globalBatchSize: 256, steps: 600 },
    checkpoint: { everySteps: 50 },
  });
  await until('vision', 'digits', ({ status }) => (status?.progress?.step ?? 0) > 200);
  const victim = workerPids(directory).find((pid) => rankOf(pid) === 2);
  if (victim !== undefined) process.kill(victim, 'SIGKILL');
  await until('vision', 'digits', ({ status }) => (status?.progress?.step ?? 0) > 520);
  return from;
}

/** Runs all dashboard queries against Prometheus. */
async function record(
  prometheus: Prometheus,
  selection: { namespace: string; job: string; from: number; to: number },
): Promise<Record<string, Recording>> {
  const recordings: Record<string, Recording> = {};
  const { from, to } = selection;
  const range = { from, to, step: Math.max(1, Math.round((to - from) / 250)) };
  for (const [name, dashboard] of dashboards()) {
    const runQuery = (expression: string, isInstant: boolean) =>
      prometheus.query(interpolate(expression, dashboard, selection, 15), isInstant ? undefined : range);
    const panels = [];
    for (const panel of dashboard.panels) {
      const results = [];
      for (const { expr, instant = false } of panel.targets) results.push(await runQuery(expr, instant));
      panels.push({ panel, results });
    }
    const marks = await Promise.all((dashboard.annotations.list ?? []).map(({ expr }) => runQuery(expr, false)));
    const events = marks.flat().map(({ values = [] }) => Number(values.at(-1)?.[1]) / 1000);
    const variables = name === 'job' ? `${selection.namespace} / ${selection.job}` : 'all namespaces';
    recordings[name] = { title: dashboard.title, variables, from, to, panels, events };
  }
  return recordings;
}
