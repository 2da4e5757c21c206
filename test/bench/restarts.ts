import { readFileSync } from 'node:fs';
import { loadavg } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { statusPath, statusTokenVariable } from '@hayate/crds/credentials.ts';
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import { type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { apply, client, install, jobUntil, killContainer, kubectl, onNode } from '../cluster/kubernetes.ts';
import { createJob, mnistJob } from '../e2e/local-cluster.ts';
import { program } from '../faults/jobs.ts';

/** Outlasts the DNS cache, which would otherwise delay only the recreated group. */
const trainingMs = 32_000;

/**
 * Kills one worker of a job on a real node, with each restart strategy in turn. Odd rounds kill rank 0.
 * `npm run test:cluster -- -- npm run bench -- restarts [--workers N] [--rounds N] [--json]`
 */
export async function run(args: string[]): Promise<void> {
  const options = {
    workers: { type: 'string', default: '4' },
    rounds: { type: 'string', default: '4' },
    json: { type: 'boolean' },
  } as const;
  const { values } = parseArgs({ args, options });
  await install('--create-namespace');
  await onNode('mkdir --parents --mode=777 /var/recovery');
  const metadata = { name: 'recovery' };
  const access = { accessModes: ['ReadWriteOnce'], storageClassName: '' };
  const storage = '1Gi';
  await apply(
    { apiVersion: 'v1', kind: 'ConfigMap', metadata, data: { 'program.ts': readFileSync(program.module, 'utf8') } },
    {
      apiVersion: 'v1',
      kind: 'PersistentVolume',
      metadata,
      spec: { ...access, capacity: { storage }, hostPath: { path: '/var/recovery' } },
    },
    {
      apiVersion: 'v1',
      kind: 'PersistentVolumeClaim',
      metadata,
      spec: { ...access, volumeName: metadata.name, resources: { requests: { storage } } },
    },
  );
  const results = [];
  for (let round = 1; round <= Number(values.rounds); round++) {
    for (const strategy of ['ReplaceFailed', 'Recreate']) {
      const name = `${strategy.toLowerCase()}-${round}`;
      results.push(await measure(name, strategy, Number(values.workers), 1 - (round % 2)));
      await kubectl('delete', 'trainingjob', name, '--cascade=foreground');
    }
  }
  await client.close();
  if (values.json) console.log(JSON.stringify(results));
  else console.table(results);
}

async function measure(name: string, restartStrategy: string, replicas: number, killedRank: number) {
  const training = {
    program: { configMap: { name: 'recovery' }, module: 'program.ts' },
    parameters: { width: 512, batchMs: 200 },
    globalBatchSize: 4 * replicas,
    steps: 1_000_000,
  };
  const spec = {
    workers: { replicas },
    training,
    checkpoint: { volumeClaimName: 'recovery' },
    failurePolicy: { restartStrategy },
  };
  await createJob({ client }, mnistJob(name, spec));
  await trainedReport(`${name}-w0-a1`, 1);
  await sleep(trainingMs);
  const shares = await Promise.all([0, replicas - 1].map((holder) => snapshotShare(`${name}-w${holder}-a1`)));
  const { step } = await trainedReport(`${name}-w0-a1`, 1);

  await killContainer(`${name}-w${killedRank}-a1`);
  const killedMs = performance.now();
  await jobUntil(name, ({ failures }) => failures !== undefined);
  const detectedMs = performance.now();
  const rank0 = `${name}-w0-a${podAttemptOf(await jobUntil(name, ({ attempt }) => attempt === 2), 0)}`;
  await trainedReport(rank0, 2);
  const recoveredMs = performance.now();

  const resumedStep = Number([...(await kubectl('logs', rank0)).matchAll(/from step (\d+) to/g)].at(-1)?.[1]);
  const rounded = (value = 0) => Number(value.toFixed(2));
  return {
    restartStrategy,
    killedRank,
    detectionSeconds: rounded((detectedMs - killedMs) / 1000),
    recoverySeconds: rounded((recoveredMs - detectedMs) / 1000),
    // A snapshot may fall between reading the step and the kill.
    lostSteps: Math.max(0, step - resumedStep),
    snapshotPercent: rounded(100 * shares.reduce((sum, share) => sum + share)),
    loadAverage: rounded(loadavg()[0]),
  };
}

async function get(pod: string, page: '/status' | '/metrics'): Promise<string> {
  const { spec, status } = await client.get<Pod>(podResource, 'default', pod);
  const ip = status?.podIP;
  const token = spec.containers[0]?.env?.find(({ name }) => name === statusTokenVariable)?.value;
  const path = page === '/status' ? statusPath(token) : page;
  if (ip === undefined) throw new Error(`${pod} has no IP address`);
  return await (await fetch(`http://${ip}:${telemetryPort}${path}`, { signal: AbortSignal.timeout(5000) })).text();
}

/** Polls rank 0 until it has completed a step in `attempt`. */
async function trainedReport(pod: string, attempt: number): Promise<WorkerReport> {
  for (const deadlineMs = performance.now() + 300_000; performance.now() < deadlineMs; await sleep(100)) {
    const report = await get(pod, '/status')
      .then((text) => JSON.parse(text) as WorkerReport)
      .catch(() => undefined);
    if (report?.job.attempt === attempt && report.stepSeconds !== undefined) return report;
  }
  throw new Error(`${pod} did not train in attempt ${attempt}:\n${await kubectl('logs', pod)}`);
}

async function snapshotShare(pod: string): Promise<number> {
  const text = await get(pod, '/metrics');
  const valueOf = (metric: string) => Number(new RegExp(`^${metric}\\S* (.*)`, 'm').exec(text)?.[1]);
  return valueOf('hayate_snapshot_seconds_total') / valueOf('hayate_step_seconds_sum');
}
