import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { unlessAborted } from '@hayate/crds/unless-aborted.ts';
import { isLocalCluster } from '@hayate/local/api/kubeconfig.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { ExecError, execInPod } from '@hayate/operator/kube/exec.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { accessOf } from '../submit/access.ts';
import { accessProblem, clusterProblem } from '../submit/problems.ts';
import type { CheckpointSelector } from './find.ts';
import { openVolume, type Run } from './from-cluster.ts';
import type { Lookup } from './local-run.ts';
import { withoutReaderAdvice } from './reader-pod.ts';

/** A job on a cluster, with its own directory in S3, or with a way to run commands on its volume. */
type StoredJob = { job: TrainingJob } & ({ url: string } | { run: Run });

function clusterFor(source: string, env: NodeJS.ProcessEnv, context: string | undefined) {
  try {
    return accessOf(env, context);
  } catch (error) {
    const message = `no local run has a job "${source}", and ${(error as Error).message}`;
    throw new CommandError('BadInput', message, error);
  }
}

/** Yields the job named `source` once. Its volume is open until the caller advances the generator. */
export async function* clusterJob(
  { source, ...request }: Pick<CommandOf<'export'>, 'source' | 'context' | 'namespace'>,
  step: CheckpointSelector,
  { command: name, terminal, signal, env }: Lookup,
): AsyncGenerator<StoredJob> {
  const access = clusterFor(source, env, request.context);
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const client = new KubeClient({
    kubeconfig: access.kubeconfig,
    clock: systemClock,
    random: () => terminal.random(),
    userAgent: 'hayate-export',
  });
  const explainLookup = (error: unknown): never => {
    if (!(error instanceof ApiError)) throw error;
    const { message } = clusterProblem(error, access, { kind: 'TrainingJob', name: source, namespace });
    const lookedLocally = request.context === undefined && request.namespace === undefined;
    const also = lookedLocally ? `no local run has a job ${source}; ` : '';
    throw new CommandError('BadInput', `${also}${message}`, error);
  };
  const explainRead = (error: unknown): never => {
    throw readProblem(error, source, access, namespace);
  };
  try {
    const stored = await unlessAborted(client.get<TrainingJob>(resource, namespace, source), signal).catch(
      explainLookup,
    );
    const job = { ...stored, spec: withJobDefaults(stored.spec, stored.status?.defaults) };
    const { directory } = job.spec.checkpoint;
    if (isS3Url(directory)) {
      yield { job, url: `${directory}/${job.metadata.uid}` };
      return;
    }
    if (isLocalCluster(access)) {
      const advice =
        name === 'results'
          ? 'run the command where hayate up runs, without --context and --namespace'
          : `pass the cluster's directory instead, as in 'hayate ${name} .hayate'`;
      throw new CommandError('BadInput', `job ${source} is on a cluster of hayate up, which has no exec; ${advice}`);
    }
    const volume = await openVolume(
      job,
      {
        client,
        exec: (pod, command) => execInPod(client.login, pod, command, { signal }),
        signal,
        notice: (line) => terminal.writeError(`${source}: ${line}\n`),
      },
      step,
    ).catch(explainRead);
    // Explain errors in `run` itself. The caller reads most files, and its errors do not pass through this generator.
    const run: Run = (command) => volume.run(command).catch(explainRead);
    try {
      yield { job, run };
    } finally {
      await volume.close();
    }
  } finally {
    await client.close();
  }
}

/** Adds advice to an error of a request or an exec that was needed to read a job's volume. */
function readProblem(error: unknown, job: string, access: ClusterAccess, namespace: string): unknown {
  if (error instanceof ExecError)
    return new CommandError('BadInput', `${error.message}; ${withoutReaderAdvice}`, error);
  if (!(error instanceof ApiError)) return error;
  const problem = accessProblem(error, access, namespace) ?? `${error.serverMessage}; ${withoutReaderAdvice}`;
  return new CommandError('BadInput', `cannot read the volume of job ${job}: ${problem}`, error);
}
