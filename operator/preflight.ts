import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { resource } from '@hayate/crds/trainingjob.ts';
import type { KubeClient } from './kube/client.ts';
import { ApiError, isNotFound } from './kube/errors.ts';
import type { KubeObject } from './kube/object.ts';
import { permissions } from './permissions.ts';
import { jobResource } from './trainingjob/execute.ts';

export interface PreflightOptions {
  client: Pick<KubeClient, 'read' | 'list' | 'create'>;
  /** Namespace to watch. Undefined means all namespaces. */
  namespace: string | undefined;
  /** Namespace of the leader election Lease. Undefined if leader election is off. */
  leaseNamespace: string | undefined;
}

const howToInstall =
  "install this release's CRD: if a Helm release such as hayate-crd owns it, run helm upgrade on that release; otherwise run kubectl apply --server-side --force-conflicts -f crds/trainingjob.yaml";

/** Checks the CRD and RBAC permissions. Returns an actionable message for each problem. */
export async function preflightProblems(options: PreflightOptions): Promise<string[]> {
  try {
    // The access reviews are writes, so they come after a read. See `describeApiError`.
    return [...(await crdProblem(options)), ...(await permissionProblem(options))];
  } catch (error) {
    return [describeApiError(error)];
  }
}

export function describeApiError(error: unknown): string {
  const message = error instanceof Error ? error.message : String(error);
  if (!(error instanceof ApiError)) return message;
  if (error.code === 404 && message.includes(resource.plural)) {
    return `the cluster has no ${resource.kind} CRD; ${howToInstall}`;
  }
  if (error.code === 401) return `the API server does not accept the operator's credentials; renew them: ${message}`;
  if (error.code === 403) return `${message}; give the operator's service account the roles of the Helm chart`;
  // The operator reads before it writes a Lease or an access review. If only the write times out, the server is up.
  if (error.code === 0 && error.reason === 'Timeout' && /^(POST|PATCH) /.test(message)) {
    return `${message}, although the API server answers reads; retrying. An admission webhook that does not answer may be the cause`;
  }
  if (error.code === 0) {
    // Strip the method and path, so that all failed requests have the same message, which is then logged only once.
    return `the API server is unreachable; retrying: ${message.replace(/^[A-Z]+ \S+: /, '')}`;
  }
  return message;
}

/**
 * Checks that the installed CRD is up to date, because the API server silently drops fields that the CRD lacks. The
 * schema comes from the OpenAPI document, which needs no permissions. Reading the CRD would need a ClusterRole.
 */
async function crdProblem({ client, namespace }: PreflightOptions): Promise<string[]> {
  const { group, version, kind } = resource;
  const document = await client.read(`/openapi/v3/apis/${group}/${version}`).catch(async (error: unknown) => {
    if (!isNotFound(error)) throw error;
    // Either the CRD is missing or the server does not publish OpenAPI. To tell which, list the jobs. That request
    // throws only in the first case.
    await client.list(jobResource, { namespace, limit: 1 });
    return {};
  });
  const { components } = document as { components?: { schemas?: Record<string, StructuralSchema> } };
  const served = components?.schemas?.[[...group.split('.').reverse(), version, kind].join('.')];
  const ours = trainingJobCrd().spec.versions[0]?.schema.openAPIV3Schema;
  const lost = served === undefined || ours === undefined ? [] : missingFields(ours, served);
  if (lost.length === 0) return [];
  const some = lost.length > 3 ? `${lost.slice(0, 3).join(', ')} and ${lost.length - 3} more` : lost.join(', ');
  return [`the cluster's ${kind} CRD is older than this operator and would drop the fields ${some}; ${howToInstall}`];
}

/** Paths of the fields in `expected` that `served` would drop. */
export function missingFields(expected: StructuralSchema, served: StructuralSchema, path = ''): string[] {
  if (served['x-kubernetes-preserve-unknown-fields'] === true) return [];
  const items =
    expected.items === undefined || served.items === undefined ? [] : [[expected.items, served.items] as const];
  const fields = Object.entries(expected.properties ?? {}).flatMap(([name, field]) => {
    const location = path === '' ? name : `${path}.${name}`;
    const servedField = served.properties?.[name];
    return servedField === undefined ? [location] : missingFields(field, servedField, location);
  });
  return [...fields, ...items.flatMap(([ours, theirs]) => missingFields(ours, theirs, `${path}[]`))];
}

interface Review extends KubeObject {
  spec: { resourceAttributes: Record<string, string> };
  status?: { allowed?: boolean };
}

const reviews = { group: 'authorization.k8s.io', version: 'v1', plural: 'selfsubjectaccessreviews' };

/** Checks each permission with a SelfSubjectAccessReview, so that startup reports all missing permissions at once. */
async function permissionProblem({ client, namespace, leaseNamespace }: PreflightOptions): Promise<string[]> {
  const needed = permissions.filter(
    ({ scope }) => scope === 'jobs' || (scope === 'lease' && leaseNamespace !== undefined),
  );
  const checks = needed.flatMap(({ verbs, ...permission }) => verbs.map((verb) => ({ ...permission, verb })));
  const denied = await Promise.all(
    checks.map(async ({ verb, group, resource: name, scope }) => {
      const [plural = '', subresource = ''] = name.split('/');
      const location = scope === 'lease' ? leaseNamespace : namespace;
      const resourceAttributes = { verb, group, resource: plural, subresource, namespace: location ?? '' };
      const review: Review = { metadata: { name: '' }, spec: { resourceAttributes } };
      const { status } = await client.create(reviews, review);
      return status?.allowed === false ? [`${verb} ${name}${location === undefined ? '' : ` in ${location}`}`] : [];
    }),
  );
  const list = denied.flat();
  if (list.length === 0) return [];
  const roles = 'give its service account the roles of the Helm chart';
  return [`the operator is missing RBAC permissions: it may not ${list.join(', ')}; ${roles}`];
}
