import { loadavg } from 'node:os';
import { parseArgs } from 'node:util';
import type { JobDefaults } from '@hayate/crds/job-defaults.ts';
import { maxReplicas } from '@hayate/crds/workers.ts';
import { checkSpec } from '@hayate/operator/trainingjob/stored-spec.ts';
import {
  type Inputs,
  live,
  usualInputs,
  usualSpec,
  usualTemplate,
} from '@hayate/operator/trainingjob/testing/hostile-inputs.ts';
import { type BenchDocument, thisMachine } from '../document.ts';

interface Case {
  name: string;
  workers: number;
  hasKueue?: boolean;
  inputs: (workers: number) => Inputs;
}

interface Result {
  name: string;
  workers: number;
  isAccepted: boolean;
  reconciles: number;
  slowestCpuSeconds: number;
  slowestSeconds: number;
}

const nodeCount = 128;
const megabyte = 1_000_000;

const listOf = <T>(length: number, item: (at: number) => T) => Array.from({ length }, (_, at) => item(at));
const mapOf = (length: number, value: unknown) => Object.fromEntries(listOf(length, (at) => [`a.b/k${at}`, value]));
const podWith = (fields: object) => ({ ...usualTemplate, spec: { ...usualTemplate.spec, ...fields } });
const workerWith = (fields: object) => podWith({ containers: [{ ...usualTemplate.spec.containers[0], ...fields }] });
const initContainers = (count: number) => podWith({ initContainers: listOf(count, (at) => ({ name: `c${at}` })) });
const variables = (count: number, prefix: string) =>
  podWith({ initContainers: [{ name: 'init', env: listOf(count, (at) => ({ name: `${prefix}${at}` })) }] });

function jobWith(replicas: number, template: object = usualTemplate, parameters: object = {}): Inputs {
  const workers = { ...usualSpec.workers, replicas, template };
  return { ...usualInputs, spec: { ...usualSpec, workers, training: { ...usualSpec.training, parameters } } };
}

function isAccepted({ spec, defaults }: Inputs): boolean {
  return checkSpec({ metadata: { name: 'job' }, spec }, defaults as JobDefaults).spec !== undefined;
}

/** Finds the largest `size` for which the operator accepts the inputs, by bisection. */
const largest = (inputsOf: (workers: number, size: number) => Inputs) => (workers: number) => {
  let size = 1;
  while (isAccepted(inputsOf(workers, 2 * size))) size *= 2;
  for (let step = size / 2; step >= 1; step /= 2) if (isAccepted(inputsOf(workers, size + step))) size += step;
  return inputsOf(workers, size);
};

function affinityWith(count: number) {
  const { nodeAffinity } = usualTemplate.spec.affinity;
  const unmet = listOf(count, () => ({ matchExpressions: [{ key: 'absent', operator: 'Exists' }] }));
  const nodeSelectorTerms = [
    ...unmet,
    ...nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms,
  ];
  return { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } } };
}

/** Fills a status to about 1 MB, a worker's answers to their limit of 64 KiB, and its last message to 4 KiB. */
function withLargeReports(workers: number): Inputs {
  const usual = usualInputs.answers as Record<string, object>;
  const unreached = [...listOf(6000, (at) => `${at}`), '127.0.0.9:29600'];
  const answers = {
    ...usual,
    starting: { ...usual['starting'], reachability: { reached: [], unreached } },
    training: { ...usual['training'], validation: { step: 5, metrics: mapOf(4000, 1) } },
  };
  const terminationMessage = { ...(usualInputs.terminationMessage as object), message: '. '.repeat(1900) };
  const podAttempts = Object.fromEntries(listOf(megabyte / 10, (at) => [maxReplicas + at, 1]));
  const tamper: Inputs['tamper'] = (cluster) => {
    const { recovery } = cluster.status;
    if (recovery)
      cluster.forgeStatus({ recovery: { ...recovery, podAttempts: { ...podAttempts, ...recovery.podAttempts } } });
  };
  return { ...jobWith(workers), answers, terminationMessage, tamper };
}

/** The most workers with which a job may still have the largest spec. */
const workers = 128;
const longParameter = largest((count, size) => jobWith(count, usualTemplate, { text: '"'.repeat(size) }));
const manyInitContainers = largest((count, size) => jobWith(count, initContainers(size)));
const refused = (name: string, inputs: () => Inputs): Case => ({ name: `1 MB: ${name}`, workers: 1, inputs });

const cases: readonly Case[] = [
  { name: 'a usual job', workers: 4, inputs: jobWith },
  { name: 'a usual job', workers: maxReplicas, inputs: jobWith },
  { name: 'a long parameter', workers, inputs: longParameter },
  { name: 'a long parameter', workers: maxReplicas, inputs: longParameter },
  { name: 'init containers', workers, inputs: manyInitContainers },
  { name: 'init containers', workers: maxReplicas, inputs: manyInitContainers },
  {
    name: 'variables in the spec and the defaults',
    workers,
    inputs: largest((count, size) => ({
      ...jobWith(count, variables(size, 'A')),
      defaults: { template: variables(size, 'B') },
    })),
  },
  {
    name: 'labels, with Kueue',
    workers,
    hasKueue: true,
    inputs: largest((count, size) => jobWith(count, { ...usualTemplate, metadata: { labels: mapOf(size, 'v') } })),
  },
  {
    name: 'resources',
    workers,
    inputs: largest((count, size) => jobWith(count, workerWith({ resources: { limits: mapOf(size, '1') } }))),
  },
  {
    name: 'terms of a node affinity',
    workers,
    inputs: largest((count, size) => jobWith(count, podWith({ affinity: affinityWith(size) }))),
  },
  {
    name: 'keys of a node selector',
    workers,
    inputs: largest((count, size) => jobWith(count, podWith({ nodeSelector: mapOf(size, '') }))),
  },
  { name: 'unknown fields', workers, inputs: largest((count, size) => jobWith(count, podWith(mapOf(size, 1)))) },
  { name: "status, workers' answers and termination messages", workers: maxReplicas, inputs: withLargeReports },
  refused('a quantity', () => jobWith(1, workerWith({ resources: { requests: { cpu: `${'1'.repeat(megabyte)}!` } } }))),
  refused('a list', () => jobWith(1, podWith({ initContainers: listOf(megabyte / 2, () => 1) }))),
  refused('unknown fields', () => jobWith(1, podWith(mapOf(megabyte / 14, 1)))),
  refused('nested lists', () =>
    jobWith(1, usualTemplate, { a: JSON.parse('['.repeat(megabyte / 2) + ']'.repeat(megabyte / 2)) }),
  ),
  refused('defaults', () => ({ ...jobWith(1), defaults: { template: initContainers(megabyte / 18) } })),
];

function measure({ name, workers: count, hasKueue = false, inputs: inputsOf }: Case): Result {
  const inputs = inputsOf(count);
  const result = { reconciles: 0, slowestCpuSeconds: 0, slowestSeconds: 0 };
  const around = <T>(reconcile: () => T): T => {
    const startMs = performance.now();
    const before = process.cpuUsage();
    const outcome = reconcile();
    const { user, system } = process.cpuUsage(before);
    result.reconciles += 1;
    result.slowestCpuSeconds = Math.max(result.slowestCpuSeconds, (user + system) / 1e6);
    result.slowestSeconds = Math.max(result.slowestSeconds, (performance.now() - startMs) / 1000);
    return outcome;
  };
  const cluster = live(inputs, { hasKueue, nodeCount, around });
  return { name, workers: count, isAccepted: cluster.condition('Accepted') === 'True Valid', ...result };
}

/**
 * `npm run bench -- reconcile [--only TEXT] [--json]`. Reports the slowest reconcile in the life of a job whose inputs
 * are as large as the operator accepts, or larger. The cluster is simulated, so the times include no API requests.
 */
export function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: { only: { type: 'string', default: '' }, json: { type: 'boolean', default: false } },
  });
  const selected = cases.filter(({ name }) => name.includes(values.only));
  if (selected.length === 0) throw new RangeError(`--only ${values.only}: no case has this text in its name`);
  const results = selected.map((each) => {
    const result = measure(each);
    const verdict = result.isAccepted ? 'accepted' : 'refused';
    const times = `${result.slowestCpuSeconds.toFixed(2)} s of CPU time, ${result.slowestSeconds.toFixed(2)} s elapsed`;
    console.log(`${result.name} (workers: ${result.workers}, ${verdict}): ${times}`);
    return result;
  });
  const slowest = Math.max(...results.map(({ slowestCpuSeconds }) => slowestCpuSeconds));
  const [load = 0] = loadavg();
  console.log(`slowest reconcile: ${slowest.toFixed(2)} s of CPU time, at a load average of ${load.toFixed(1)}`);
  const settings = { nodeCount, load };
  const document: BenchDocument<Result> = { bench: 'reconcile', settings, machine: thisMachine(), repeats: 1, results };
  if (values.json) console.log(JSON.stringify(document));
  return Promise.resolve();
}
