import { type ClusterAccess, clusterAccess, KubeconfigError } from '@hayate/operator/kube/kubeconfig.ts';
import { CommandProblem } from '../problem.ts';

/** The cluster that kubectl would use. `context` undefined: the current one. Throws CommandProblem that says what is missing. */
export function accessOf(
  env: Readonly<Record<string, string | undefined>>,
  context: string | undefined,
): ClusterAccess {
  try {
    return clusterAccess(env, context);
  } catch (error) {
    throw error instanceof KubeconfigError ? new CommandProblem('BadInput', error.message, error) : error;
  }
}
