import assert from 'node:assert/strict';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { apiVersionOf, resourceTypes } from '../kinds/resources.ts';
import { coreVersions, groupList, groupVersions, resourceList, serverVersion } from './discovery.ts';
import { openApi } from './openapi.ts';

const types = resourceTypes([trainingJobCrd()]);

const resourcesOf = (groupVersion: string) =>
  (resourceList(types, groupVersion) as { resources: { name: string; verbs: string[] }[] }).resources;

describe('discovery', () => {
  it('lists a custom resource with its names', () => {
    assert.deepEqual(resourcesOf('hayate.dev/v1alpha1')[0], {
      name: 'trainingjobs',
      singularName: 'trainingjob',
      namespaced: true,
      kind: 'TrainingJob',
      verbs: ['create', 'delete', 'get', 'list', 'patch', 'update', 'watch'],
      shortNames: ['tj'],
      categories: ['all'],
    });
  });

  it('lists no write verbs for read-only resources', () => {
    assert.deepEqual(resourcesOf('apiextensions.k8s.io/v1')[0]?.verbs, ['get', 'list', 'watch']);
  });

  it('has a list for every group that it names, and for no other', () => {
    const { groups } = groupList(types) as { groups: { name: string; versions: { groupVersion: string }[] }[] };
    assert.deepEqual(
      groups.map((g) => g.name),
      ['coordination.k8s.io', 'networking.k8s.io', 'apiextensions.k8s.io', 'hayate.dev'],
    );
    for (const group of groups) {
      for (const { groupVersion } of group.versions) assert.ok(resourceList(types, groupVersion));
    }
    assert.deepEqual((coreVersions() as { versions: string[] }).versions, ['v1']);
    assert.ok(resourceList(types, 'v1'));
    assert.equal(resourceList(types, 'apps/v1'), undefined);
  });

  it('lists subresources by their full names', () => {
    const { resources } = resourceList(types, 'hayate.dev/v1alpha1') as {
      resources: { name: string; kind: string; group?: string }[];
    };
    assert.deepEqual(
      resources.map((r) => `${r.name} ${r.group ?? '-'} ${r.kind}`),
      ['trainingjobs - TrainingJob', 'trainingjobs/scale autoscaling Scale', 'trainingjobs/status - TrainingJob'],
    );
  });
});

interface Operation {
  'x-kubernetes-group-version-kind': object;
  parameters?: { name: string; in: string }[];
}
interface Document {
  paths: Record<string, Record<string, Operation>>;
  components: { schemas: Record<string, { properties: object; 'x-kubernetes-group-version-kind': object[] }> };
}

describe('OpenAPI', () => {
  const { index, documents } = openApi(types);
  const document = documents.get('apis/hayate.dev/v1alpha1') as Document;

  it('has one document per group version, with its hash in the URL', () => {
    const { paths } = index as { paths: Record<string, { serverRelativeURL: string }> };
    assert.deepEqual(
      Object.keys(paths),
      groupVersions(types).map((gv) => `${gv.group === '' ? 'api' : 'apis'}/${apiVersionOf(gv)}`),
    );
    for (const [path, { serverRelativeURL }] of Object.entries(paths)) {
      assert.match(serverRelativeURL, new RegExp(`^/openapi/v3/${path}\\?hash=[0-9A-F]{64}$`));
      assert.ok(documents.has(path));
    }
    assert.deepEqual(openApi(types).index, index);
  });

  it('lets kubectl leave validation to the server, for every kind', () => {
    for (const type of types) {
      const { group, version, kind } = type;
      const { paths } = documents.get(`${group === '' ? 'api' : 'apis'}/${apiVersionOf(type)}`) as Document;
      const patches = Object.values(paths).flatMap((operations) => operations['patch'] ?? []);
      const own = patches.find(
        (patch) =>
          JSON.stringify(patch['x-kubernetes-group-version-kind']) === JSON.stringify({ group, version, kind }),
      );
      assert.ok(
        own?.parameters?.some((p) => p.name === 'fieldValidation' && p.in === 'query'),
        kind,
      );
    }
  });

  it('has the paths and schemas that kubectl explain needs', () => {
    const gvk = { group: 'hayate.dev', version: 'v1alpha1', kind: 'TrainingJob' };
    const path = document.paths['/apis/hayate.dev/v1alpha1/namespaces/{namespace}/trainingjobs'];
    assert.deepEqual(path?.['get']?.['x-kubernetes-group-version-kind'], gvk);
    const schema = document.components.schemas['dev.hayate.v1alpha1.TrainingJob'];
    assert.deepEqual(schema?.['x-kubernetes-group-version-kind'], [gvk]);
    assert.deepEqual(Object.keys(schema?.properties ?? {}).toSorted(), [
      'apiVersion',
      'kind',
      'metadata',
      'spec',
      'status',
    ]);
  });

  it('never offers a strategic merge patch, for which kubectl would want merge keys', () => {
    assert.ok(![...documents.values()].some((d) => JSON.stringify(d).includes('strategic')));
  });
});

describe('version', () => {
  it('is a version that clients can read', () => {
    const { major, minor, gitVersion } = serverVersion;
    assert.match(gitVersion, new RegExp(`^v${major}\\.${minor}\\.\\d+\\+hayate$`));
  });
});
