import { type Phase, resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { configurationResource } from '@hayate/local/kubelet/inputs/configuration.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import type { Configuration } from '../manifest.ts';
import { ownedBy, type Submission } from './prepare.ts';
import { clusterProblem, isImmutableFieldError } from './problems.ts';

/** Field manager for server-side apply. */
const manager = 'hayate';
const configMaps = configurationResource('ConfigMap');

/**
 * Applies jobs and their dependencies, idempotently. All jobs pass a server-side dry run before anything is written. A
 * program's ConfigMap is created before its job, since pods need it, and then gets the job as its owner.
 * @returns the jobs as stored by the server
 * @throws CommandError if the server rejects an object
 */
export async function applyAll(
  client: KubeClient,
  access: ClusterAccess,
  submissions: readonly Submission[],
  configuration: readonly Configuration[],
): Promise<TrainingJob[]> {
  const apply = async <T extends KubeObject>(to: Resource, object: T, dryRun = false): Promise<T> => {
    const { name, namespace = '' } = object.metadata;
    try {
      return await client.apply(to, object, manager, dryRun);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      const phase = isImmutableFieldError(error) ? await phaseOf(client, namespace, name) : undefined;
      throw clusterProblem(error, access, { kind: object.kind ?? '', name, namespace, phase });
    }
  };
  for (const { job } of submissions) await apply(resource, job, true);
  for (const object of configuration) await apply(configurationResource(object.kind), object);
  const applied: TrainingJob[] = [];
  for (const { job, program } of submissions) {
    // Apply the ConfigMap without an owner first. If it still belongs to a deleted job, it would otherwise be
    // garbage-collected.
    if (program !== undefined) await apply(configMaps, program);
    const created = await apply(resource, job);
    if (program !== undefined) await apply(configMaps, ownedBy(program, created));
    applied.push(created);
  }
  return applied;
}

async function phaseOf(client: KubeClient, namespace: string, name: string): Promise<Phase | undefined> {
  const job = await client.get<TrainingJob>(resource, namespace, name).catch(() => undefined);
  return job?.status?.phase;
}
