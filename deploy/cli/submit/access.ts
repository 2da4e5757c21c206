import { type ClusterAccess, clusterAccess, KubeconfigError } from '@hayate/operator/kube/kubeconfig.ts';
import { CommandError } from '../command-error.ts';

/**
 * Resolves the cluster like kubectl does. `context` defaults to the current context.
 * @throws CommandError if the kubeconfig is missing or incomplete
 */
export function accessOf(env: NodeJS.ProcessEnv, context: string | undefined): ClusterAccess {
  try {
    return clusterAccess(env, context);
  } catch (error) {
    throw error instanceof KubeconfigError ? new CommandError('BadInput', error.message, error) : error;
  }
}

type Context = Pick<ClusterAccess, 'context'>;

/** Flags that let kubectl and hayate find a namespace regardless of the current context. */
export function contextFlags({ context }: Context, namespace: string): string {
  return context === undefined ? `--namespace ${namespace}` : `--context ${context} --namespace ${namespace}`;
}

export function describeCluster({ context }: Context): string {
  return context === undefined ? "this pod's cluster" : `the cluster of context ${context}`;
}

export function describeNamespace({ context }: Context, namespace: string): string {
  return `namespace ${namespace} of ${context === undefined ? "this pod's cluster" : `context ${context}`}`;
}
