import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import type { ApiError } from '@hayate/operator/kube/errors.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import { Reflector } from '@hayate/operator/kube/reflector.ts';
import { chart } from '../chart/helm.ts';
import { waitForJob } from '../e2e/local-cluster.ts';

const execute = promisify(execFile);
/** Long enough for a heavily loaded machine. */
const timeoutMs = 500_000;
/** Requests to a real API server take CPU time from the pods. */
const pollMs = 250;

/** Client of the test node's API server. */
export const client = new KubeClient({
  kubeconfig: readFileSync(process.env['KUBECONFIG'] ?? '', 'utf8'),
  clock: systemClock,
  random: Math.random,
});

/** A reflector of all namespaces. */
export function reflectorOf<T extends KubeObject>(resource: Resource): Reflector<T> {
  // The API server sends no bookmarks for events, so an idle watch of them times out.
  const onError = (error: unknown) => (error as ApiError).reason !== 'Timeout' && console.error(error);
  const options = { client, namespace: undefined, clock: systemClock, random: Math.random, onError };
  return new Reflector<T>({ ...options, resource });
}

/** Runs a program with `input` on stdin and resolves with its stdout. On failure, the error includes stderr. */
export async function run(program: string, args: readonly string[], input = ''): Promise<string> {
  const running = execute(program, args, { maxBuffer: 64 * 2 ** 20 });
  // A command that reads no input may have exited already. Its exit code tells whether it failed.
  running.child.stdin?.on('error', () => {}).end(input);
  return (await running).stdout;
}

export const kubectl = (...args: string[]): Promise<string> => run('kubectl', args);

export const operatorNamespace = 'hayate-system';
export const registry = process.env['HAYATE_TEST_REGISTRY'] ?? '';
/** The files of the release. */
export const dist = process.env['HAYATE_TEST_DIST'] ?? '';
/** A control plane runs no pods, so it has no release. */
const source = registry
  ? [`oci://${registry}/charts/hayate`, '--plain-http']
  : [chart, '--set=images.registry=localhost'];

/** Installs or upgrades the released chart, and waits until the operator is ready. */
export function install(...options: string[]): Promise<string> {
  const common = ['--namespace', operatorNamespace, '--wait', '--timeout', '5m'];
  return run('helm', ['upgrade', '--install', 'hayate', ...source, ...common, ...options]);
}

/** A namespace with the restricted Pod Security Standard in enforce and warn mode. */
export function restrictedNamespace(name: string): object {
  const labels = Object.fromEntries(
    ['enforce', 'warn'].map((mode) => [`pod-security.kubernetes.io/${mode}`, 'restricted']),
  );
  return { apiVersion: 'v1', kind: 'Namespace', metadata: { name, labels } };
}

/** Polls a job in the default namespace until `condition` is true. */
export async function jobUntil(
  name: string,
  condition: (status: TrainingJobStatus) => boolean,
): Promise<TrainingJobStatus> {
  const { status = {} } = await waitForJob({ client }, name, (job) => condition(job.status ?? {}), timeoutMs, pollMs);
  return status;
}

/** Waits for a job to finish, asserts that it succeeded, and returns its status. */
export async function waitForSuccess(name: string): Promise<TrainingJobStatus> {
  const status = await jobUntil(name, ({ phase }) => phase === 'Succeeded' || phase === 'Failed');
  assert.equal(status.phase, 'Succeeded', JSON.stringify(status));
  return status;
}

export async function apply(...items: object[]): Promise<void> {
  await run('kubectl', ['apply', '--filename=-'], JSON.stringify({ apiVersion: 'v1', kind: 'List', items }));
}

/** A program that computes next to nothing. It needs {@link applySmallProgram}. */
export const smallProgram = { configMap: { name: 'programs' }, module: 'small.ts' };

export const applySmallProgram = (): Promise<void> =>
  apply({
    apiVersion: 'v1',
    kind: 'ConfigMap',
    metadata: { name: 'programs', namespace: 'default' },
    data: { 'small.ts': readFileSync(new URL('../e2e/programs/small.ts', import.meta.url), 'utf8') },
  });

/** Runs a shell command in the node's namespaces. */
export const onNode = (line: string): Promise<string> =>
  run('nsenter', [`--target=${process.env['HAYATE_TEST_NODE']}`, '--pid', '--mount', 'sh', '-c', line]);

/** Sends SIGKILL to a pod's first container, like the OOM killer. */
export async function killContainer(pod: string, namespace = 'default'): Promise<void> {
  const field = '--output=jsonpath={.status.containerStatuses[0].containerID}';
  const id = await kubectl('get', 'pod', pod, '--namespace', namespace, field);
  await onNode(`/mnt/bin/ctr --namespace=k8s.io tasks kill --signal=SIGKILL ${id.replace('containerd://', '')}`);
}
