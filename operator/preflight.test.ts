import assert from 'node:assert/strict';
import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { ApiError } from './kube/errors.ts';
import type { KubeObject } from './kube/object.ts';
import { preflightProblems } from './preflight.ts';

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

describe('preflightProblems', () => {
  it('finds nothing if the CRD and RBAC are up to date', async () => {
    assert.deepEqual(await preflightProblems({ client: clusterWith(schema), ...scope }), []);
  });

  it('says how to install the CRD, and which fields an outdated one would drop', async () => {
    const [absent] = await preflightProblems({ client: clusterWith(undefined), ...scope });
    assert.match(absent ?? '', /has no TrainingJob CRD; install .* kubectl apply --server-side/);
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
});
