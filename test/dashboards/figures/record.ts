/**
 * Trains on this machine for some minutes and prints what each dashboard shows of it, as JSON:
 * `npx node test/dashboards/figures/record.ts > run.json`. Then draw.ts makes the figures.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Cluster } from '@hayate/local/cluster.ts';
import { isOver, jobs, mnistJob, rankOf, workerPids } from '../../e2e/local-cluster.ts';
import { dashboards, withChoice } from '../expressions.ts';
import { startMonitoredCluster } from '../monitored-cluster.ts';
import { findPrometheus, missing, type Prometheus } from '../prometheus.ts';
import type { Recording } from './recording.ts';

const program = findPrometheus('prometheus');
if (program === undefined) throw new Error(missing);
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
 * Some jobs as a cluster has them: one of them loses a worker, one waits for GPUs that this machine does not have.
 * Returns when the figures begin, in seconds since 1970.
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
  await until('speech', 'first-try', isOver);
  const from = Math.floor(Date.now() / 1000);
  await create('speech', 'on-gpus', { workers: { replicas: 2, resourceName: 'nvidia.com/gpu' }, training });
  await create('speech', 'typo', {
    workers: { replicas: 1 },
    training: { ...training, program: { module: './trian.ts' } },
  });
  await create('speech', 'later', { suspend: true, workers: { replicas: 1 }, training });
  await create('vision', 'digits', {
    training: { ...training, globalBatchSize: 1024, steps: 600 },
    checkpoint: { everySteps: 50 },
  });
  await until('vision', 'digits', ({ status }) => (status?.progress?.step ?? 0) > 200);
  const victim = workerPids(directory).find((pid) => rankOf(pid) === 2);
  if (victim !== undefined) process.kill(victim, 'SIGKILL');
  await until('vision', 'digits', ({ status }) => (status?.progress?.step ?? 0) > 520);
  return from;
}

/** Asks Prometheus everything that Grafana would ask it. */
async function record(
  prometheus: Prometheus,
  choice: { namespace: string; job: string; from: number; to: number },
): Promise<Record<string, Recording>> {
  const recordings: Record<string, Recording> = {};
  const { from, to } = choice;
  const range = { from, to, step: Math.max(1, Math.round((to - from) / 250)) };
  for (const [name, dashboard] of dashboards()) {
    const ask = (expression: string, isInstant: boolean) =>
      prometheus.query(withChoice(expression, dashboard, choice, 15), isInstant ? undefined : range);
    const panels = [];
    for (const panel of dashboard.panels) {
      const answers = [];
      for (const { expr, instant = false } of panel.targets) answers.push(await ask(expr, instant));
      panels.push({ panel, answers });
    }
    const marks = await Promise.all((dashboard.annotations.list ?? []).map(({ expr }) => ask(expr, false)));
    const events = marks.flat().map(({ values = [] }) => Number(values.at(-1)?.[1]) / 1000);
    const chosen = name === 'job' ? `${choice.namespace} / ${choice.job}` : 'all namespaces';
    recordings[name] = { title: dashboard.title, chosen, from, to, panels, events };
  }
  return recordings;
}
