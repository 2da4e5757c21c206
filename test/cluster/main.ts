import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { skipCommand } from '@hayate/worker/engine/testing/skip.ts';
import { installXla } from '@hayate/worker/install/install.ts';
import { withLock } from '@hayate/worker/install/lock.ts';
import { installSeaweedFs } from '../../worker/io/storage/testing/s3-server.ts';
import { findPrometheus } from '../chart/dashboards/prometheus.ts';
import { nodeBinaries } from './binaries.ts';
import { cacheDirectory } from './cache.ts';
import { startNode } from './node.ts';
import { startRegistry } from './registry.ts';
import { releaseLocally, type TestRelease } from './release.ts';
import { UnavailableError, unmetRequirements } from './requirements.ts';

const usage = `usage: npm run test:cluster -- [--minutes N] [--strict] [--build-only] [--control-plane] [-- COMMAND...]
Starts a Kubernetes cluster of one node on this machine and runs the tests of test/cluster on it, or COMMAND.
They can add more nodes with the command \`nodes\`.
Exits with 77 (skipped) if this machine cannot run a cluster.
  --build-only     only fills the caches: the binaries of the node, and the layers of the images
  --control-plane  starts no kubelet and builds no images; runs only the scheduling tests, on fake nodes
  --minutes N      time budget; tests that may exceed it are reported as skipped
  --strict         fails instead of skipping anything for lack of time`;

const options = {
  minutes: { type: 'string', default: '600' },
  strict: { type: 'boolean', default: false },
  'build-only': { type: 'boolean', default: false },
  'control-plane': { type: 'boolean', default: false },
  help: { type: 'boolean', default: false },
} as const;

const testsIn = (directory: string) => [
  'npx',
  'mocha',
  '--config',
  path.join(import.meta.dirname, directory, 'mocha.json'),
];

type Kind = 'node' | 'controlPlane';

interface TimeBudget {
  untilMs: number;
  isStrict: boolean;
}

const buildBinaries = (signal: AbortSignal) => nodeBinaries(cacheDirectory('cluster'), signal, console.log);

/** A control plane runs no pods, so it needs no release. Releases take turns, because they share directories. */
async function releaseFor(kind: Kind, binaries: string): Promise<TestRelease | undefined> {
  if (kind === 'controlPlane') return undefined;
  const release = () => releaseLocally(binaries, ['operator', 'worker']);
  return await withLock('cluster-release', release, () =>
    console.log('Waiting for another process to build the images.'),
  );
}

async function main(argv: string[]): Promise<number> {
  const { values, positionals } = parseArgs({ args: argv, options, allowPositionals: true });
  if (values.help) {
    console.log(usage);
    return 0;
  }
  const unmet = unmetRequirements(([program = '', ...args]) => spawnSync(program, args).status === 0);
  if (unmet.length > 0) return skipCommand(unmet.join('\n'));

  const budget = { untilMs: Date.now() + Number(values.minutes) * 60_000, isStrict: values.strict };
  const kind = values['control-plane'] ? 'controlPlane' : 'node';
  try {
    if (values['build-only']) {
      using _release = await releaseFor(kind, await buildBinaries(new AbortController().signal));
      return 0;
    }
    if (positionals.length > 0) return await runOnCluster(kind, positionals, budget);
    const code = await runOnCluster('controlPlane', testsIn('scheduling'), budget);
    return code !== 0 || kind === 'controlPlane' ? code : await runOnCluster('node', testsIn('.'), budget);
  } catch (error) {
    if (error instanceof UnavailableError) return skipCommand(error.message);
    throw error;
  }
}

/**
 * Starts a cluster, runs a command against it, and resolves with the exit code.
 * @throws UnavailableError if this machine cannot run a cluster
 */
async function runOnCluster(
  kind: Kind,
  command: readonly string[],
  { untilMs, isStrict }: TimeBudget,
): Promise<number> {
  const timeout = AbortSignal.timeout(Math.max(0, untilMs - Date.now()));
  const binaries = await buildBinaries(timeout).catch((error: unknown) => {
    if (!timeout.aborted) throw error;
    const message = 'Timed out while building Kubernetes. The next run resumes the build.';
    throw isStrict ? new Error(message) : new UnavailableError(message);
  });
  using release = await releaseFor(kind, binaries);
  if (kind === 'node') {
    // Download them now, since the node's network has no internet access. A test repeats a job locally, on XLA.
    findPrometheus('prometheus');
    await installSeaweedFs();
    await installXla('cpu', process.env, console.log);
  }
  const node = await startNode(binaries, kind).catch((cause: Error) => {
    throw new UnavailableError(`The node did not start: ${cause.message}`, { cause });
  });
  try {
    using _registry = release && (await startRegistry({ ...release, networkPid: node.pid }));
    // The command uses the host's file system and the node's network.
    const child = spawn('nsenter', [`--net=/proc/${node.pid}/ns/net`, '--', ...command], {
      stdio: 'inherit',
      env: {
        NODE_COMPILE_CACHE: cacheDirectory('modules'),
        ...process.env,
        ...release?.env,
        PATH: [binaries, path.join(import.meta.dirname, 'node'), process.env['PATH']].join(':'),
        KUBECONFIG: path.join(node.files, 'kubeconfig'),
        HAYATE_TEST_NODE: String(node.pid),
        HAYATE_TEST_UNTIL_MS: String(untilMs),
        HAYATE_TEST_STRICT: String(isStrict),
      },
    });
    const [code] = (await once(child, 'exit')) as [number | null];
    return code ?? 1;
  } finally {
    await node.stop();
  }
}

process.exitCode = await main(process.argv.slice(2));
