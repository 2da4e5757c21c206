/** The operator benchmark. main.ts runs it in the network namespace of a control plane. */
import { loadavg } from 'node:os';
import { setTimeout } from 'node:timers/promises';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { client, kubectl, reflectorOf } from '../../cluster/kubernetes.ts';
import { gpuJob, operatorUrl, respawn, spawnOperator, until } from '../../cluster/scheduling/control-plane.ts';
import { FakeNodes, gpusPerNode } from '../../cluster/scheduling/fake-nodes.ts';
import { thisMachine } from '../document.ts';
import type { Settings } from './main.ts';

const settings = JSON.parse(process.argv[2] ?? '') as Settings;
const timeoutSeconds = 900;
const idleSeconds = 30;
const batchResource = { group: 'batch', version: 'v1', plural: 'jobs' };

const nodes = new FakeNodes();
const jobs = reflectorOf<TrainingJob>(resource);
const results: object[] = [];
const created = { pods: 0, lastMs: 0 };

const pods = () => nodes.pods.store.list();
const waitFor = (what: string, holds: () => boolean) => until(what, holds, timeoutSeconds);
const allRunning = (attempt: number) =>
  jobs.store.list().every(({ status }) => status?.phase === 'Running' && status.attempt === attempt);

function report(scenario: string, values: Record<string, number>): void {
  const all = { ...values, loadAverage: loadavg()[0]! };
  results.push({ scenario, ...all });
  const cells = Object.entries(all).map(([name, value]) => `${name} ${Number(value.toFixed(2))}`);
  console.log(`${scenario}: ${cells.join(', ')}`);
}

/** Sum of the operator's samples that match `series`. */
async function metric(series: RegExp): Promise<number> {
  const lines = (await (await fetch(`${operatorUrl}/metrics`)).text()).split('\n').filter((line) => series.test(line));
  if (lines.length === 0) throw new Error(`the operator has no metric ${series}`);
  return lines.reduce((sum, line) => sum + Number(line.split(' ').at(-1)), 0);
}

/** The operator's write requests so far, including events and failed requests, once it has stopped writing. */
async function settledWrites(): Promise<number> {
  for (let previous = -1; ; await setTimeout(2000)) {
    const writes = await metric(/^hayate_rest_client_requests_total.*method="(POST|PATCH|PUT|DELETE)"/);
    if (writes === previous) return writes;
    previous = writes;
  }
}

const minimalPodSpec = {
  restartPolicy: 'Never',
  containers: [{ name: 'worker', image: 'worker', resources: { limits: { 'nvidia.com/gpu': 1 } } }],
};

function batchJob(name: string, size: number, podSpec: object) {
  const template = { spec: podSpec };
  const spec = { completionMode: 'Indexed', completions: size, parallelism: size, template };
  return { apiVersion: 'batch/v1', kind: 'Job', metadata: { name, namespace: 'default' }, spec };
}

/** Seconds from the first submission until all pods are Running. Submits batch Jobs if `podSpec` is given. */
async function start(count: number, size: number, podSpec?: object): Promise<number> {
  const kind = podSpec ? batchResource : resource;
  const manifest = (name: string) => (podSpec ? batchJob(name, size, podSpec) : gpuJob(name, size));
  const isDone = () => pods().filter(({ status }) => status?.phase === 'Running').length === count * size;
  const seconds = waitFor('running pods', isDone);
  let next = 0;
  const submit = async () => {
    while (next < count) await client.create<KubeObject>(kind, manifest(`job-${results.length}-${next++}`));
  };
  await Promise.all(Array.from({ length: 8 }, submit));
  return seconds;
}

async function clear(): Promise<void> {
  for (const { group, version, plural } of [resource, batchResource]) {
    await kubectl(
      'delete',
      `--raw=/apis/${group}/${version}/namespaces/default/${plural}?propagationPolicy=Background`,
    );
  }
  await waitFor('garbage collection', () => pods().length + jobs.store.list().length === 0);
  // Refills the token buckets of both controllers.
  await setTimeout(2000);
}

/** The control plane's cost per pod grows with its spec, so Jobs run with both a minimal spec and the workers' own. */
async function compareStartup(count: number, size: number, workerPodSpec: object): Promise<void> {
  const minimalBatchSeconds = await start(count, size, minimalPodSpec);
  await clear();
  const batchSeconds = await start(count, size, workerPodSpec);
  await clear();
  const usage = () => Promise.all([metric(/^hayate_rest_client_requests_total/), metric(/^process_cpu_seconds_total/)]);
  const before = await usage();
  const seconds = await start(count, size);
  const after = await usage();
  const cost = { requests: after[0] - before[0], cpuSeconds: after[1] - before[1] };
  const ratios = { ratio: seconds / batchSeconds, minimalRatio: seconds / minimalBatchSeconds };
  report(`start ${count} × ${size} workers`, { seconds, batchSeconds, minimalBatchSeconds, ...ratios, ...cost });
}

async function failOneWorker(): Promise<void> {
  await waitFor('the job to run', () => allRunning(1));
  const before = { size: pods().length, pods: created.pods, writes: await settledWrites() };
  await nodes.terminate(pods()[1]!, 137);
  const seconds = await waitFor('the recovery', () => allRunning(2));
  const writes = (await settledWrites()) - before.writes;
  report(`one failure among ${before.size} workers`, { seconds, podsCreated: created.pods - before.pods, writes });
}

/** A suspension has taken effect once the status shows it and the last pod has been created. */
async function suspendDuringCreation(size: number): Promise<void> {
  await client.create(resource, gpuJob('suspended', size));
  await waitFor('the first pods', () => pods().length >= size / 10);
  const before = { pods: created.pods, ms: performance.now() };
  await client.mergePatch(resource, 'default', 'suspended', { spec: { suspend: true } });
  await waitFor('the status', () => jobs.store.list()[0]?.status?.phase === 'Suspended');
  const suspendedMs = performance.now();
  await waitFor('the deletion of the pods', () => pods().length === 0);
  const seconds = (Math.max(suspendedMs, created.lastMs) - before.ms) / 1000;
  report(`suspend ${size} workers`, { seconds, podsCreated: created.pods - before.pods });
}

async function idle(count: number): Promise<void> {
  await start(count, 1);
  await waitFor('all jobs to run', () => allRunning(1));
  const before = await settledWrites();
  await setTimeout(idleSeconds * 1000);
  const residentMiB = (await metric(/^process_resident_memory_bytes/)) / 2 ** 20;
  report(`${count} idle jobs`, { seconds: idleSeconds, writes: (await settledWrites()) - before, residentMiB });
}

/** The operator is ready once it has listed all jobs, and their pods, Services and NetworkPolicies. */
async function restart(count: number): Promise<void> {
  const startMs = performance.now();
  await respawn(operator);
  report(`restart beside ${count} jobs`, { seconds: (performance.now() - startMs) / 1000 });
}

// A batch Job has no PodGroup either.
const operator = await spawnOperator('none', { electsLeader: false });
await nodes.start(Math.ceil(Math.max(settings.workers, 2 * settings.jobs, settings.idleJobs) / gpusPerNode) + 1);
nodes.pods.onChange(({ kind }) => {
  if (kind === 'add') Object.assign(created, { pods: created.pods + 1, lastMs: performance.now() });
});
jobs.start();

await start(1, 4);
const { nodeName: _node, hostname: _hostname, ...workerSpec } = pods()[1]!.spec;
await failOneWorker();
await clear();
await compareStartup(1, settings.workers, workerSpec);
await failOneWorker();
await clear();
await suspendDuringCreation(settings.workers);
await clear();
await compareStartup(settings.jobs, 2, workerSpec);
await clear();
await idle(settings.idleJobs);
await restart(settings.idleJobs);
if (settings.json)
  console.log(JSON.stringify({ bench: 'operator', settings, machine: thisMachine(), repeats: 1, results }));
process.exit(0);
