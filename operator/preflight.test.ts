import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { ApiError } from './kube/errors.ts';
import type { KubeObject } from './kube/object.ts';
import { describeApiError, preflightProblems } from './preflight.ts';

const schema = trainingJobCrd().spec.versions[0]!.schema.openAPIV3Schema;

/** A fake cluster that serves `served` as the TrainingJob schema and denies the verbs in `denied`. */
const clusterWith = (served: StructuralSchema | undefined, denied: string[] = []) => ({
  read: async () => {
    if (served === undefined) throw new ApiError(404, 'NotFound', 'GET /openapi/v3/…: not found');
    return { components: { schemas: { 'dev.hayate.v1alpha1.TrainingJob': served } } };
  },
  list: async () => {
    throw new ApiError(404, 'NotFound', 'GET /apis/hayate.dev/v1alpha1/trainingjobs: not found');
  },
  create: async <T extends KubeObject>(_: object, review: T) => {
    const { spec } = review as unknown as { spec: { resourceAttributes: { verb: string; resource: string } } };
    const { verb, resource } = spec.resourceAttributes;
    return { ...review, status: { allowed: !denied.includes(`${verb} ${resource}`) } };
  },
});
const scope = { namespace: undefined, leaseNamespace: 'system' };
const timeoutOf = (request: string) => new ApiError(0, 'Timeout', `${request}: request timed out`);

describe('preflightProblems', () => {
  it('finds nothing if the CRD and RBAC are up to date', async () => {
    assert.deepEqual(await preflightProblems({ client: clusterWith(schema), ...scope }), []);
  });

  it('says how to install the CRD, and which fields an outdated one would drop', async () => {
    const [absent] = await preflightProblems({ client: clusterWith(undefined), ...scope });
    assert.match(
      absent ?? '',
      /has no TrainingJob CRD; install .* helm upgrade .* kubectl apply --server-side --force-conflicts/,
    );
    const { suspend: _, ...spec } = schema.properties!['spec']!.properties!;
    const older = { ...schema, properties: { ...schema.properties, spec: { type: 'object', properties: spec } } };
    const [old] = await preflightProblems({ client: clusterWith(older as StructuralSchema), ...scope });
    assert.match(old ?? '', /older than this operator and would drop the fields spec\.suspend; install/);
  });

  it('lists all missing permissions up front', async () => {
    const [message] = await preflightProblems({
      client: clusterWith(schema, ['create pods', 'patch leases']),
      ...scope,
    });
    assert.match(message ?? '', /may not create pods, patch leases in system; give .* the roles of the Helm chart/);
  });

  it('suspects a webhook only if the API server has answered a read', async () => {
    const write = () => Promise.reject(timeoutOf('POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews'));
    const read = () => setImmediate().then(() => Promise.reject(timeoutOf('GET /openapi/v3')));
    const client = { ...clusterWith(schema), create: write };
    assert.match((await preflightProblems({ client, ...scope })).join(), /admission webhook/);
    assert.match((await preflightProblems({ client: { ...client, read }, ...scope })).join(), /is unreachable/);
  });
});

describe('describeApiError', () => {
  const leases = '/apis/coordination.k8s.io/v1/namespaces/system/leases';

  it('names a webhook as a possible cause if a write times out', () => {
    for (const request of [`POST ${leases}`, `PATCH ${leases}/hayate-operator`]) {
      const message = describeApiError(timeoutOf(request));
      assert.match(message, /leases.*admission webhook/);
      assert.doesNotMatch(message, /unreachable/);
    }
  });

  it('says that the API server is unreachable if a read times out, or a write finds no server', () => {
    const refused = new ApiError(0, 'Unreachable', `PATCH ${leases}/hayate-operator: connect ECONNREFUSED`);
    for (const error of [timeoutOf(`GET ${leases}/hayate-operator`), timeoutOf('WATCH /api/v1/pods'), refused]) {
      assert.match(describeApiError(error), /^the API server is unreachable/);
    }
  });
});
