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
