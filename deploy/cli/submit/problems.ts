import { isObject } from '@hayate/crds/object-meta.ts';
import { misleadingNulls, normalized } from '@hayate/crds/schema/nulls.ts';
import type { Phase, TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type ApiError, isLoginFailure } from '@hayate/operator/kube/errors.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { isNamespaceMissing, isQuotaExceeded } from '@hayate/operator/trainingjob/kubernetes-messages.ts';
import { CommandError } from '../command-error.ts';
import { isFinished } from '../progress/job-state.ts';
import { contextFlags, describeCluster, describeNamespace } from './access.ts';

export interface RejectedObject {
  kind: string;
  name: string;
  namespace: string;
  phase?: Phase | undefined;
}

export function clusterProblem(error: ApiError, access: ClusterAccess, attempted: RejectedObject): CommandError {
  const message = accessProblem(error, access, attempted.namespace) ?? messageOf(error, access, attempted);
  return new CommandError('Rejected', message, error);
}

export function isImmutableFieldError({ causes }: ApiError): boolean {
  return causes.some(({ message }) => message?.includes('only while suspend is true'));
}

/** Explains a failed login or an unreachable cluster. Returns undefined for any other error. */
export function accessProblem(error: ApiError, access: ClusterAccess, namespace: string): string | undefined {
  const cluster = describeCluster(access);
  const detail = error.serverMessage.replace(/(; is the API server up\?|\.)$/, '');
  const kubectl = `kubectl ${contextFlags(access, namespace)} get trainingjobs`;
  const hasContext = access.context !== undefined;
  const loginAdvice = hasContext ? `Run kubectl once to log in: ${kubectl}` : `Try ${kubectl}`;
  if (isLoginFailure(error)) {
    const isUnreadable = hasContext && (error.cause as NodeJS.ErrnoException | undefined)?.syscall === 'open';
    const advice = isUnreadable ? 'Restore that file, or correct its path in the kubeconfig' : loginAdvice;
    return `the login to ${cluster} failed, because ${detail}. ${advice}`;
  }
  const isAnonymous = error.code === 401 || (error.code === 403 && detail.includes('"system:anonymous"'));
  if (isAnonymous && new URL(access.server).protocol === 'http:')
    return `${cluster} needs credentials, but an http:// server gets none, as with kubectl. Use its https:// address: kubectl config set-cluster ${access.cluster} --server https://HOST:PORT`;
  if (error.code === 401) return `${cluster} rejected your credentials, which are invalid or expired. ${loginAdvice}`;
  if (error.code !== 0) return undefined;
  const unreachable = `${cluster} (${new URL(access.server).host}) is unreachable: ${detail}`;
  if (access.proxyVariable !== undefined)
    return `${unreachable}. As for kubectl, the proxy in ${access.proxyVariable} is used. To connect directly, add ${new URL(access.server).hostname} to NO_PROXY`;
  return `${unreachable}. Try ${kubectl}${hasContext ? ', or choose another cluster with --context' : ''}`;
}

function messageOf(error: ApiError, access: ClusterAccess, attempted: RejectedObject): string {
  const { kind, name, namespace } = attempted;
  const detail = error.serverMessage;
  switch (error.code) {
    case 403:
      if (isQuotaExceeded(detail)) return `${kind} ${name} exceeds the quota of namespace ${namespace}: ${detail}`;
      return `permission denied in namespace ${namespace}: ${detail}. Ask for the role "edit" there, or choose another namespace with --namespace`;
    case 404:
      if (isNamespaceMissing(detail)) {
        const kubectl = access.context === undefined ? 'kubectl' : `kubectl --context ${access.context}`;
        return `there is no namespace ${namespace}: ${kubectl} create namespace ${namespace}, or choose another one with --namespace`;
      }
      // A 404 means that the object or the CRD is missing. If the message quotes the name, the object is missing.
      if (detail.includes(`"${name}"`)) return `${describeNamespace(access, namespace)} has no ${kind} ${name}`;
      return `${describeCluster(access)} has no TrainingJob CRD, so Hayate is not installed there; docs/guides/install.md says how to install it`;
    case 422:
      if (isImmutableFieldError(error)) return conflict(attempted, contextFlags(access, namespace));
      return `${kind} ${name} was rejected: ${error.causes.flatMap(({ message }) => message ?? []).join('; ') || detail}`;
    default:
      return `${kind} ${name} was rejected: ${detail}`;
  }
}

function conflict({ name, phase = 'Running' }: RejectedObject, where: string): string {
  const remove = `kubectl ${where} delete trainingjob ${name}`;
  if (isFinished(phase)) {
    return `a finished job ${name} with a different program or settings already exists; give this one another name, or delete the old one: ${remove}`;
  }
  const suspend = `kubectl ${where} patch trainingjob ${name} --type merge --patch '{"spec":{"suspend":true}}'`;
  return `a job ${name} with a different program or settings already exists. Give this one another name, or delete the old one: ${remove}. To change the old one, suspend it first: ${suspend}. Then submit the changed manifest with suspend: false`;
}

/**
 * Refuses a job whose parameters would differ from those of its manifest. Server-side apply does not remove a field
 * that another tool has set, such as `kubectl apply`. It also stores null if it removes the last field of a mapping, so
 * `lora: {}` would become `lora: null`.
 * @param result the result of a server-side dry run of `submitted`
 */
export function parametersProblem(
  submitted: TrainingJob,
  result: TrainingJob,
  access: Pick<ClusterAccess, 'context'>,
): CommandError | undefined {
  const root = 'spec.training.parameters';
  const given = submitted.spec.training.parameters;
  const stored = normalized(result.spec.training.parameters);
  const lost = extraFields(given, stored, root);
  const refusedNulls = misleadingNulls(result.spec.training).map(({ field }) => field);
  const kept = [...extraFields(stored, given, root), ...refusedNulls.filter((field) => !lost.includes(field))];
  if (kept.length + lost.length === 0) return undefined;

  const { name, namespace } = submitted.metadata;
  const kubectl = `kubectl ${contextFlags(access, namespace)}`;
  const problems = [];
  if (kept.length > 0) problems.push(`keep parameters that another tool has set: ${kept.join(', ')}`);
  if (lost.length > 0) problems.push(`get null in place of {}: ${lost.join(', ')}`);
  const change = lost.length === 0 ? 'Remove them' : 'Make these parameters match the manifest';
  const advice = isFinished(result.status?.phase ?? 'Pending')
    ? `The job has finished, so give this one another name, or delete the old one: ${kubectl} delete trainingjob ${name}`
    : `${change} while the job is suspended, and submit again: ${kubectl} edit trainingjob ${name}`;
  return new CommandError('Rejected', `the existing job ${name} would ${problems.join(', and ')}. ${advice}`);
}

/** Lists the paths of the fields that `value` has and `other` lacks. A list is always replaced as a whole. */
function extraFields(value: unknown, other: unknown, path: string): string[] {
  if (!isObject(value)) return [];
  const others = isObject(other) ? other : {};
  return Object.entries(value).flatMap(([key, field]) =>
    Object.hasOwn(others, key) ? extraFields(field, others[key], `${path}.${key}`) : `${path}.${key}`,
  );
}
