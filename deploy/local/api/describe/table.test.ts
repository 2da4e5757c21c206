import assert from 'node:assert/strict';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import * as fc from 'fast-check';
import type { KubeObject } from '../kinds/object.ts';
import { resourceTypes } from '../kinds/resources.ts';
import { ageSince, ageText, tableDocument } from './table.ts';

const types = resourceTypes([trainingJobCrd()]);
const now = new Date('2026-01-31T12:03:05Z');
const creationTimestamp = '2026-01-31T12:00:00Z';

interface Table {
  columnDefinitions: { name: string; type: string; format: string; priority: number }[];
  rows: { cells: unknown[]; object: unknown }[];
}

function table(plural: string, objects: object[], includeObject: string | null = null): Table {
  const type = types.find((t) => t.plural === plural)!;
  const whole = objects.map((object) => ({ apiVersion: 'v1', kind: type.kind, ...object })) as KubeObject[];
  return tableDocument({ type, includeObject, now }, whole, { resourceVersion: '7' }) as Table;
}

/** Cells by column name. */
function row(plural: string, object: object): Record<string, unknown> {
  const { columnDefinitions, rows } = table(plural, [{ metadata: { name: 'x', creationTimestamp }, ...object }]);
  return Object.fromEntries(columnDefinitions.map((column, index) => [column.name, rows[0]?.cells[index]]));
}

describe('tableDocument', () => {
  it('shows a custom resource by its printer columns', () => {
    const status = {
      phase: 'Running',
      attempt: 2,
      workers: { summary: '3/4' },
      progress: {
        step: 120,
        totalSteps: 400,
        loss: '0.12',
        validation: { step: 100, metrics: { loss: '0.2', accuracy: '0.97' } },
      },
      restarts: { counted: 1 },
      conditions: [
        { type: 'Accepted', message: 'the spec is valid' },
        { type: 'Running', message: 'all workers are ready' },
      ],
    };
    assert.deepEqual(row('trainingjobs', { status }), {
      Name: 'x',
      Phase: 'Running',
      Ready: '3/4',
      Step: 120,
      Steps: 400,
      Restarts: 1,
      Age: '3m5s',
      Attempt: 2,
      Loss: '0.12',
      'Validation-Loss': '0.2',
      Accuracy: '0.97',
      Waiting: null,
      Message: 'all workers are ready',
    });
  });

  it('leaves cells empty for missing fields', () => {
    assert.deepEqual(Object.values(row('trainingjobs', {})), [
      'x',
      null,
      null,
      null,
      null,
      null,
      '3m5s',
      null,
      null,
      null,
      null,
      null,
      null,
    ]);
  });

  it('marks -o wide columns by priority', () => {
    const { columnDefinitions } = table('trainingjobs', []);
    assert.deepEqual(
      columnDefinitions.filter((c) => c.priority > 0).map((c) => c.name),
      ['Attempt', 'Loss', 'Validation-Loss', 'Accuracy', 'Waiting', 'Message'],
    );
    assert.equal(columnDefinitions[0]?.format, 'name');
  });

  it('honours includeObject', () => {
    const object = { metadata: { name: 'x' }, data: { a: 'b' } };
    assert.deepEqual(table('configmaps', [object]).rows[0]?.object, {
      kind: 'PartialObjectMetadata',
      apiVersion: 'meta.k8s.io/v1',
      metadata: { name: 'x' },
    });
    assert.deepEqual(table('configmaps', [object], 'Object').rows[0]?.object, {
      apiVersion: 'v1',
      kind: 'ConfigMap',
      ...object,
    });
    assert.equal(table('configmaps', [object], 'None').rows[0]?.object, null);
  });

  const running = { ready: true, restartCount: 0, state: { running: {} } };
  const ended = (terminated: object): object => ({ ready: false, restartCount: 0, state: { terminated } });
  const pods: [string, object, object, [string, string, string]][] = [
    ['a running pod', {}, { phase: 'Running', containerStatuses: [running] }, ['1/1', 'Running', '0']],
    [
      'a pod that waits',
      {},
      {
        phase: 'Pending',
        containerStatuses: [{ ready: false, restartCount: 0, state: { waiting: { reason: 'ContainerCreating' } } }],
      },
      ['0/1', 'ContainerCreating', '0'],
    ],
    ['a pod that has no status yet', {}, { phase: 'Pending' }, ['0/1', 'Pending', '0']],
    [
      'a failed pod by its reason',
      {},
      { phase: 'Failed', containerStatuses: [ended({ exitCode: 12, reason: 'Error' })] },
      ['0/1', 'Error', '0'],
    ],
    [
      'a finished pod',
      {},
      { phase: 'Succeeded', containerStatuses: [ended({ exitCode: 0, reason: 'Completed' })] },
      ['0/1', 'Completed', '0'],
    ],
    [
      'a pod that is being deleted',
      { deletionTimestamp: creationTimestamp },
      { phase: 'Running', containerStatuses: [running] },
      ['1/1', 'Terminating', '0'],
    ],
    [
      'a finished pod that is being deleted',
      { deletionTimestamp: creationTimestamp },
      { phase: 'Succeeded' },
      ['0/1', 'Succeeded', '0'],
    ],
  ];
  for (const [what, metadata, status, expected] of pods) {
    it(`shows ${what}`, () => {
      const { Ready, Status, Restarts } = row('pods', {
        metadata: { name: 'x', ...metadata },
        spec: { containers: [{}] },
        status,
      });
      assert.deepEqual([Ready, Status, Restarts], expected);
    });
  }

  it('shows where a pod runs', () => {
    const wide = row('pods', { spec: { nodeName: 'here', containers: [{}] }, status: { podIP: '127.1.2.3' } });
    assert.equal(wide['IP'], '127.1.2.3');
    assert.equal(wide['Node'], 'here');
    assert.equal(row('pods', {})['Node'], '<none>');
  });

  it('shows services, events and the smaller kinds', () => {
    const service = {
      spec: {
        type: 'ClusterIP',
        clusterIP: 'None',
        ports: [{ port: 29600 }, { port: 53, protocol: 'UDP' }],
        selector: { b: '1', a: '2' },
      },
    };
    assert.deepEqual(Object.values(row('services', service)), [
      'x',
      'ClusterIP',
      'None',
      '<none>',
      '29600/TCP,53/UDP',
      '3m5s',
      'a=2,b=1',
    ]);
    assert.deepEqual(Object.values(row('namespaces', { status: { phase: 'Active' } })), ['x', 'Active', '3m5s']);
    assert.deepEqual(Object.values(row('configmaps', { data: { a: '1' }, binaryData: { b: '' } })), ['x', 2, '3m5s']);
    assert.deepEqual(Object.values(row('secrets', { type: 'Opaque', data: {} })), ['x', 'Opaque', 0, '3m5s']);
    assert.deepEqual(Object.values(row('leases', { spec: { holderIdentity: 'me' } })), ['x', 'me', '3m5s']);
    assert.deepEqual(Object.values(row('customresourcedefinitions', {})), ['x', '3m5s']);
    assert.deepEqual(Object.values(row('nodes', {})), ['x', 'Ready', '3m5s']);
    const involvedObject = { kind: 'TrainingJob', name: 'mnist' };
    const event = { type: 'Normal', reason: 'Started', message: 'hello', involvedObject, count: 3 };
    assert.deepEqual(
      Object.values(row('events', { ...event, lastTimestamp: '2026-01-31T12:03:00Z', source: { component: 'op' } })),
      ['5s', 'Normal', 'Started', 'trainingjob/mnist', 'op', 'hello', '3', 'x'],
    );
  });
});

const s = 1000;
const m = 60 * s;
const h = 60 * m;
const d = 24 * h;
const y = 365 * d;

describe('ageText', () => {
  const table: [number, string][] = [
    [-5 * s, '<invalid>'],
    [-1 * s, '0s'],
    [0, '0s'],
    [900, '0s'],
    [119 * s, '119s'],
    [2 * m, '2m'],
    [3 * m + 5 * s, '3m5s'],
    [10 * m - 1, '9m59s'],
    [10 * m, '10m'],
    [3 * h - 1, '179m'],
    [3 * h, '3h'],
    [7 * h + 5 * m, '7h5m'],
    [8 * h, '8h'],
    [48 * h - 1, '47h'],
    [48 * h, '2d'],
    [3 * d + 4 * h, '3d4h'],
    [8 * d, '8d'],
    [2 * y - 1, '729d'],
    [2 * y, '2y'],
    [3 * y + 10 * d, '3y10d'],
    [9 * y, '9y'],
  ];
  for (const [span, text] of table) it(`shows ${span} ms as ${text}`, () => assert.equal(ageText(span), text));

  it('rounds down by less than the smaller unit', () => {
    const units: Record<string, number> = { s, m, h, d, y };
    fc.assert(
      fc.property(fc.integer({ min: 0, max: 20 * y }), (span) => {
        const parts = [...ageText(span).matchAll(/(\d+)([smhdy])/g)].map(([, n, unit]) => Number(n) * units[unit!]!);
        const total = parts.reduce((a, b) => a + b, 0);
        assert.ok(total <= span && span - total < y, `${ageText(span)} for ${span}`);
      }),
    );
  });
});

describe('ageSince', () => {
  it('reads times with and without fractions', () => {
    const now = new Date('2026-01-31T12:00:10Z');
    assert.equal(ageSince('2026-01-31T12:00:00Z', now), '10s');
    assert.equal(ageSince('2026-01-31T12:00:00.500000Z', now), '9s');
  });

  it('returns <unknown> without a timestamp', () => {
    for (const time of [undefined, null, '', 'yesterday']) assert.equal(ageSince(time, new Date(0)), '<unknown>');
  });
});
