import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import type { GangSchedulerName } from '@hayate/operator/trainingjob/gang/pod-groups.ts';
import { install, kubectl, operatorNamespace } from '../kubernetes.ts';

/** Data directory of the control plane, which is deleted with it. */
export const files = path.dirname(process.env['KUBECONFIG'] ?? '');
export const operatorUrl = 'http://127.0.0.1:8080';

/** Polls `holds` and returns the elapsed seconds. */
export async function until(
  what: string,
  holds: () => boolean | Promise<boolean>,
  timeoutSeconds = 120,
): Promise<number> {
  const startMs = performance.now();
  const seconds = () => (performance.now() - startMs) / 1000;
  while (!(await holds())) {
    assert.ok(seconds() < timeoutSeconds, `timed out after ${timeoutSeconds} s waiting for ${what}`);
    await setTimeout(50);
  }
  return seconds();
}

export async function untilReady(url: string): Promise<void> {
  await until(url, async () => (await fetch(`${url}/readyz`).catch(() => undefined))?.ok === true);
}

/**
 * Installs the chart without replicas, and runs the operator as a local process with the chart's service account. Like
 * the chart's operator, the process uses leader election, unless `electsLeader` is false.
 */
export async function spawnOperator(
  gangScheduler: GangSchedulerName,
  { electsLeader = true } = {},
): Promise<ChildProcess> {
  await install('--create-namespace', `--set=operator.replicas=0,gangScheduler=${gangScheduler}`);
  const command = await operatorCommand(operatorNamespace);
  const args = [...command, `--gang-scheduler=${gangScheduler}`, '--worker-image=worker', '--log-level=error'];
  return launchSuccessor(
    electsLeader ? [...args, '--leader-election', `--lease-namespace=${operatorNamespace}`] : args,
  );
}

/** Like {@link spawnOperator}, but installs a release with `scope: namespace`, and uses its Deployment's arguments. */
export async function spawnRelease(namespace: string, metricsPort: number): Promise<ChildProcess> {
  await install(`--namespace=${namespace}`, '--set=scope=namespace,operator.replicas=0,operator.logLevel=error');
  const field = '--output=jsonpath={.spec.template.spec.containers[0].args}';
  const args = JSON.parse(
    await kubectl('get', 'deployment/hayate-operator', `--namespace=${namespace}`, field),
  ) as string[];
  const command = await operatorCommand(namespace);
  return launch([...command, ...args, `--metrics-port=${metricsPort}`], `http://127.0.0.1:${metricsPort}`);
}

/** Node's arguments for an operator with the service account of the release in `namespace`. */
async function operatorCommand(namespace: string): Promise<string[]> {
  const token = await kubectl('create', 'token', 'hayate-operator', `--namespace=${namespace}`);
  const admin = readFileSync(path.join(files, 'kubeconfig'), 'utf8');
  const kubeconfig = path.join(files, `${namespace}.kubeconfig`);
  writeFileSync(kubeconfig, admin.replace(/token: '.*'/, `token: '${token.trim()}'`));
  return [
    // The chart's heap limits, with 75% of 512 MiB for the old generation.
    '--max-semi-space-size=8',
    '--max-old-space-size=384',
    path.resolve(import.meta.dirname, '../../../operator/main.ts'),
    `--kubeconfig=${kubeconfig}`,
  ];
}

/** Kills the operator, and starts it again. */
export async function respawn(operator: ChildProcess): Promise<ChildProcess> {
  await stop(operator);
  return launchSuccessor(operator.spawnargs.slice(1));
}

/** Starts the cluster-wide operator after any earlier one has exited, and waits until it reconciles jobs. */
async function launchSuccessor(args: string[]): Promise<ChildProcess> {
  if (!args.includes('--leader-election')) return launch(args);
  // The lease of a killed operator would delay its successor by 15 s.
  await kubectl('delete', 'lease/hayate-operator', `--namespace=${operatorNamespace}`, '--ignore-not-found');
  const operator = await launch(args);
  // A replica is also ready on standby, before it has synced its caches.
  const metrics = async () => (await fetch(`${operatorUrl}/metrics`)).text();
  await until('the operator to lead', async () => /^hayate_leader 1$/m.test(await metrics()));
  await untilReady(operatorUrl);
  return operator;
}

async function launch(args: string[], url = operatorUrl): Promise<ChildProcess> {
  const operator = spawn(process.execPath, args, { stdio: 'inherit' });
  const kill = () => operator.kill();
  process.once('exit', kill);
  operator.once('exit', () => process.off('exit', kill));
  await untilReady(url);
  return operator;
}

export async function stop(child: ChildProcess | undefined): Promise<void> {
  if (child?.kill('SIGKILL') === true) await once(child, 'exit');
}

/** A TrainingJob with one GPU per worker. */
export function gpuJob(name: string, replicas: number, spec: object = {}) {
  const training = { program: { builtin: 'mnist' }, globalBatchSize: 4 * replicas, steps: 1_000_000 };
  const checkpoint = { directory: 's3://checkpoints' };
  return {
    apiVersion,
    kind: resource.kind,
    metadata: { name, namespace: 'default' },
    spec: { workers: { replicas, resourceName: 'nvidia.com/gpu' }, training, checkpoint, ...spec },
  };
}
