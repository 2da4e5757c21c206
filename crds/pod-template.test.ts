import assert from 'node:assert/strict';
import { labelProblems, podSpecProblems, unknownPodFields } from './pod-template.ts';
import { parseQuantity } from './quantity.ts';

const problems = (container: object, pod: object = {}) =>
  podSpecProblems({ ...pod, containers: [{ name: 'worker', ...container }] }).map((p) => `${p.field}: ${p.message}`);

describe('parseQuantity', () => {
  for (const [text, amount] of [
    ['500m', 0.5],
    ['2Gi', 2_147_483_648],
    ['2G', 2e9],
    ['.5', 0.5],
    ['1.', 1],
    ['1e3', 1000],
    ['1E', 1e18],
    ['+1E-2', 0.01],
    [4, 4],
    [0.5, 0.5],
    ['0', 0],
  ] as const) {
    it(`parses ${text}`, () => assert.equal(parseQuantity(text), amount));
  }

  for (const text of ['2GB', '', 'Gi', '1 Gi', '1KiB', '1K', '1g', '1.2.3', '1,5', 'toString', null, true, {}]) {
    it(`rejects ${JSON.stringify(text)}`, () => assert.equal(parseQuantity(text), undefined));
  }
});

describe('podSpecProblems', () => {
  it('accepts what an API server accepts', () => {
    const container = {
      resources: {
        requests: { cpu: '500m', memory: '1Gi', 'nvidia.com/gpu': 1 },
        limits: { cpu: 1, memory: '2Gi', 'nvidia.com/gpu': '1' },
      },
      env: [
        { name: 'A', value: 'x' },
        { name: 'B', valueFrom: { fieldRef: { fieldPath: 'metadata.name' } } },
        { name: 'C' },
      ],
      volumeMounts: [{ name: 'data', mountPath: '/data' }],
    };
    assert.deepEqual(problems(container, { volumes: [{ name: 'data', emptyDir: {} }] }), []);
    assert.deepEqual(podSpecProblems(undefined), []);
  });

  it('reports invalid quantities and requests above their limit', () => {
    const resources = { requests: { cpu: 4, memory: '2GB' }, limits: { cpu: '2', memory: '1Gi' } };
    const found = problems({ resources });
    assert.equal(found.length, 2);
    assert.equal(
      found[0],
      'spec.containers[0].resources.requests.cpu: Invalid value: 4: must be less than or equal to cpu limit of 2',
    );
    assert.match(
      found[1] ?? '',
      /^spec\.containers\[0\]\.resources\.requests\.memory: Invalid value: "2GB": quantities must match/,
    );
  });

  for (const [what, container, field] of [
    ['a resource that does not exist', { resources: { limits: { gpu: 1 } } }, 'resources.limits.gpu'],
    ['half a GPU', { resources: { limits: { 'nvidia.com/gpu': 0.5 } } }, 'resources.limits.nvidia.com/gpu'],
    [
      'a GPU request below its limit',
      { resources: { limits: { 'nvidia.com/gpu': 2 }, requests: { 'nvidia.com/gpu': 1 } } },
      'resources.requests.nvidia.com/gpu',
    ],
    ['a negative amount', { resources: { limits: { cpu: -1 } } }, 'resources.limits.cpu'],
    ['an undefined volume', { volumeMounts: [{ name: 'data', mountPath: '/data' }] }, 'volumeMounts[0].name'],
    [
      'a variable with two sources',
      { env: [{ name: 'A', value: 'x', valueFrom: { fieldRef: {} } }] },
      'env[0].valueFrom',
    ],
    ['a variable without a source', { env: [{ name: 'A', valueFrom: {} }] }, 'env[0].valueFrom'],
    [
      'an unsupported fieldRef',
      { env: [{ name: 'A', valueFrom: { fieldRef: { fieldPath: 'spec.x' } } }] },
      'env[0].valueFrom.fieldRef.fieldPath',
    ],
    [
      'an unsupported resourceFieldRef',
      { env: [{ name: 'A', valueFrom: { resourceFieldRef: { resource: 'cpu' } } }] },
      'env[0].valueFrom.resourceFieldRef.resource',
    ],
    ['a name that is not a DNS label', { name: 'My_Worker' }, 'name'],
  ] as const) {
    it(`rejects ${what}`, () => {
      const found = problems(container);
      assert.equal(found.length, 1, found.join('\n'));
      assert.ok(found[0]?.startsWith(`spec.containers[0].${field}: `), found[0]);
    });
  }

  it('rejects duplicate container names, including init containers', () => {
    const [found] = podSpecProblems({ initContainers: [{ name: 'a' }], containers: [{ name: 'a' }] });
    assert.deepEqual(found, { field: 'spec.containers[0].name', message: 'Duplicate value: "a"' });
  });
});

describe('a GPU request', () => {
  const requests = { 'nvidia.com/gpu': 1 };

  it('requires an equal limit, as on Kubernetes', () => {
    assert.match(problems({ resources: { requests } })[0] ?? '', /requests\.nvidia\.com\/gpu: Required value/);
    assert.deepEqual(problems({ resources: { requests, limits: requests } }), []);
  });

  it('is valid if the operator adds the limit', () => {
    assert.deepEqual(podSpecProblems({ containers: [{ name: 'a', resources: { requests } }] }, 'nvidia.com/gpu'), []);
  });
});

describe('unknownPodFields', () => {
  it('reports misspelled pod and container fields', () => {
    const containers = [{ name: 'a' }, { name: 'b', resource: {}, volumeMount: [], someNewFeature: 1 }];
    const spec = { nodeselector: {}, containers, initContainers: [{ name: 'c', commands: [] }], anotherNewFeature: 1 };
    const found = unknownPodFields(spec);
    assert.deepEqual(
      found.map(({ field, message }) => `${field} ${/did you mean .*/.exec(message)?.[0] ?? ''}`),
      [
        'spec.nodeselector did you mean nodeSelector?',
        'spec.initContainers[0].commands did you mean command?',
        'spec.containers[1].resource did you mean resources?',
        'spec.containers[1].volumeMount did you mean volumeMounts?',
      ],
    );
    assert.deepEqual(unknownPodFields(undefined), []);
  });

  it('says where a wrongly indented field belongs', () => {
    const found = unknownPodFields({ env: [], containers: [{ name: 'a', tolerations: [] }] });
    assert.deepEqual(found, [
      { field: 'spec.env', message: 'is not a known field; it belongs to a container' },
      {
        field: 'spec.containers[0].tolerations',
        message: 'is not a known field; it belongs to the spec of the pod',
      },
    ]);
  });
});

describe('labelProblems', () => {
  it('reports labels with an invalid key or value', () => {
    const labels = { run: 'exp/1 b', fine: '', 'a.b/c': 'x_y.z', 'no space': 'a', long: 'x'.repeat(64) };
    assert.deepEqual(
      labelProblems({ labels, annotations: { 'a b': 'anything goes' } }, 'metadata').map((p) => p.field),
      ['metadata.labels', 'metadata.labels.run', 'metadata.labels.long', 'metadata.annotations'],
    );
  });
});
