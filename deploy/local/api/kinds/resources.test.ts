import assert from 'node:assert/strict';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { apiVersionOf, resourceTypes } from './resources.ts';

describe('resourceTypes', () => {
  const definition = trainingJobCrd();
  const types = resourceTypes([definition]);

  it('derives a custom resource type from its CRD', () => {
    const job = types.find((type) => type.plural === 'trainingjobs')!;
    assert.equal(apiVersionOf(job), 'hayate.dev/v1alpha1');
    assert.deepEqual(
      [job.kind, job.listKind, job.singular, job.shortNames, job.categories],
      ['TrainingJob', 'TrainingJobList', 'trainingjob', ['tj'], ['all']],
    );
    assert.deepEqual([job.namespaced, job.status], [true, true]);
    assert.equal(job.scale?.specReplicasPath, '.spec.workers.replicas');
    assert.equal(job.schema, definition.spec.versions[0]?.schema.openAPIV3Schema);
  });

  it('has no duplicate paths or names', () => {
    for (const names of [
      types.map((t) => `${apiVersionOf(t)}/${t.plural}`),
      types.flatMap((t) => [t.plural, t.singular, ...t.shortNames]),
    ]) {
      assert.equal(new Set(names).size, names.length);
    }
  });

  it('omits unserved versions, and defaults to an Age column', () => {
    const [version] = definition.spec.versions;
    const { additionalPrinterColumns: _columns, subresources: _subresources, ...bare } = version!;
    const versions = [
      { ...bare, name: 'v1' },
      { ...bare, name: 'v0', served: false },
    ];
    const own = resourceTypes([{ ...definition, spec: { ...definition.spec, scope: 'Cluster', versions } }]).filter(
      (t) => t.group === 'hayate.dev',
    );
    assert.deepEqual(
      own.map((t) => t.version),
      ['v1'],
    );
    assert.deepEqual(
      own[0]?.printerColumns?.map((c) => c.name),
      ['Age'],
    );
    assert.deepEqual([own[0]?.status, own[0]?.scale, own[0]?.namespaced], [false, undefined, false]);
  });
});
