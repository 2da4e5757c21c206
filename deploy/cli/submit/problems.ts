import type { Phase } from '@hayate/crds/trainingjob.ts';
import type { ApiError } from '@hayate/operator/kube/errors.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { CommandProblem } from '../problem.ts';
import { isOver } from '../progress/job-state.ts';

/** The object that the cluster refused. */
export interface Attempted {
  kind: string;
  name: string;
  namespace: string;
  /** Phase of the existing job with this name, if it is known. */
  phase?: Phase | undefined;
}

/** A refusal of the API server as a sentence that says what to do. */
export function clusterProblem(error: ApiError, access: ClusterAccess, attempted: Attempted): CommandProblem {
  return new CommandProblem('Refused', sentenceOf(error, access, attempted), error);
}

/** The API server refuses to change what only a suspended job may change. */
export function isFixedField({ causes }: ApiError): boolean {
  return causes.some(({ message }) => message?.includes('only while suspend is true'));
}

function sentenceOf(error: ApiError, { context, server }: ClusterAccess, attempted: Attempted): string {
  const { kind, name, namespace } = attempted;
  const said = error.answer.replace(/; is the API server up\?$/, '');
  switch (error.code) {
    case 0:
      return `the cluster of context ${context} (${new URL(server).host}) does not answer: ${said}. Try kubectl --context ${context} get nodes, or choose another cluster with --context`;
    case 401:
      return `the cluster of context ${context} does not know you: your credentials are wrong or have expired; log in again`;
    case 403:
      if (/exceeded quota/.test(said)) return `${kind} ${name} does not fit into namespace ${namespace}: ${said}`;
      return `you may not do this in namespace ${namespace}: ${said}. Ask for the role "edit" there, or choose another namespace with --namespace`;
    case 404:
      return said.startsWith('namespaces ')
        ? `there is no namespace ${namespace}: kubectl --context ${context} create namespace ${namespace}, or choose another one with --namespace`
        : `the cluster of context ${context} does not know TrainingJobs, so Hayate is not installed there; docs/install.md says how to install it`;
    case 422:
      if (isFixedField(error)) return conflict(attempted, `--context ${context} --namespace ${namespace}`);
      return `${kind} ${name} was refused: ${error.causes.flatMap(({ message }) => message ?? []).join('; ') || said}`;
    default:
      return `${kind} ${name} was refused: ${said}`;
  }
}

function conflict({ name, phase = 'Running' }: Attempted, where: string): string {
  const remove = `kubectl ${where} delete trainingjob ${name}`;
  if (isOver(phase)) {
    return `a finished job ${name} with a different program or settings is there already; give this one another name, or delete the old one: ${remove}`;
  }
  const suspend = `kubectl ${where} patch trainingjob ${name} --type merge --patch '{"spec":{"suspend":true}}'`;
  return `a job ${name} with a different program or settings is there already. Give this one another name, or delete the old one: ${remove}. To change the old one, suspend it first: ${suspend}. Then submit the changed manifest with suspend: false`;
}
