import assert from 'node:assert/strict';
import { containerFields, podFields } from '@hayate/crds/pod-template.ts';
import { conditionOf } from './conditions.ts';
import { desiredPod } from './desired/pod.ts';
import { checkSpec } from './stored-spec.ts';
import { runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

function refusalOf(pod: object, defaults?: object): string | undefined {
  const cluster = new SimulatedCluster(specOf({ workers: { replicas: 1, template: { spec: pod } } }));
  if (defaults !== undefined) cluster.forgeStatus({ defaults: { template: { spec: defaults } } });
  cluster.reconcile();
  assert.deepEqual([cluster.condition('Stalled'), cluster.events, cluster.podNames], ['True Invalid', ['Invalid'], []]);
  return conditionOf(cluster.status, 'Accepted')?.message.replace(/^suspend or delete the job, [^:]+: /, '');
}

const withCpu = (cpu: string) => ({ containers: [{ name: 'worker', resources: { requests: { cpu } } }] });

describe('a job with a large spec', () => {
  it('gets all its pods, a few in each reconcile', () => {
    const template = { spec: { schedulerName: 'x'.repeat(250_000) } };
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 12, template } }));
    while (cluster.podNames.length === 0) assert.ok(cluster.reconcileOnce() > 0);
    assert.equal(cluster.podNames.length, 5);
    cluster.reconcile();
    assert.equal(cluster.podNames.length, 12);
  });
});

describe("a stored job with a field beside its template's spec", () => {
  it('keeps running as it did under 0.7.0, which ignored the field', () => {
    const template = { nodeSelector: { pool: 'gpu' }, spec: { schedulerName: 'mine' } };
    const cluster = runningCluster({ workers: { replicas: 1, template } });
    assert.deepEqual([cluster.condition('Accepted'), cluster.status.phase], ['True Valid', 'Running']);
    const { nodeSelector, schedulerName } = cluster.pod('vgg-w0-a1').spec;
    assert.deepEqual([nodeSelector, schedulerName], [undefined, 'mine']);
  });
});

describe('a field that both the template and the defaults set', () => {
  const fields = new Set(['metadata', 'spec', 'labels', 'annotations', '__proto__', ...podFields, ...containerFields]);
  const values = [1, 'text', [null], { env: 1, volumes: 1, requests: 1 }];
  const places: Record<string, (fields: object) => Record<string, unknown>> = {
    template: (template) => ({ ...template }),
    metadata: (metadata) => ({ metadata }),
    pod: (spec) => ({ spec }),
    container: (container) => ({ spec: { containers: [{ name: 'worker', ...container }] } }),
    'init container': (container) => ({ spec: { initContainers: [container] } }),
  };

  for (const [place, templateWith] of Object.entries(places)) {
    it(`is refused or merged, with any name and type in the ${place}`, () => {
      for (const field of fields) {
        for (const value of values) {
          const template = templateWith({ [field]: value });
          const stored = { metadata: { name: 'job' }, spec: { ...specOf({}), workers: { replicas: 1, template } } };
          const buildPod = () => {
            const { spec } = checkSpec(stored, { template });
            if (spec) desiredPod({ name: 'job', namespace: 'n', uid: '', generation: 1, spec }, 0, 1, 'image');
          };
          assert.doesNotThrow(buildPod, JSON.stringify(template));
        }
      }
    });
  }
});

describe('a stored job with nulls, as kubectl create stores them', () => {
  const check = (parameters: object, template: object = {}) => {
    const training = { program: { builtin: 'causal-lm' }, globalBatchSize: 2, steps: 1, parameters };
    const stored = { metadata: { name: 'job' }, spec: { workers: { replicas: 1, template }, training } };
    return checkSpec(stored, { template: { spec: { priorityClassName: 'low' } } });
  };

  it('is the job that kubectl apply would have stored', () => {
    const { spec } = check(
      { model: 'a', lora: { rank: 8, alpha: null }, config: null },
      { spec: { priorityClassName: null } },
    );
    assert.equal(JSON.stringify(spec?.training.parameters), '{"lora":{"rank":8},"model":"a"}');
    assert.equal(spec?.workers.template.spec?.['priorityClassName'], 'low');
  });

  it('is refused if a null was meant to remove a setting', () => {
    assert.match(check({ config: { sliding_window: null } }).problems.join(), /config: '\{"sliding_window":null\}'$/);
  });

  it('is refused if lora is null, which would train all weights', () => {
    assert.match(
      check({ lora: null }).problems.join(),
      /parameters\.lora is null; .* state a rank, .* remove the field$/,
    );
    assert.deepEqual(check({ lora: {} }).spec?.training.parameters, { lora: {} });
  });
});

describe('a stored job is refused', () => {
  it('with the name of a field of the wrong shape', () => {
    const map = { initContainers: { name: 'fetch' } };
    assert.equal(refusalOf(map), 'spec.workers.template.spec.initContainers is an object; it must be a list.');
    assert.equal(refusalOf({}, map), 'status.defaults.template.spec.initContainers is an object; it must be a list.');
  });

  it('with the name of a long quantity', () => {
    const expected = /^spec\..*\.requests\.cpu is "1{56}…"; it must be a quantity of at most 64 characters/;
    assert.match(refusalOf(withCpu(`${'1'.repeat(40_000)}!`)) ?? '', expected);
  });

  it('if its node affinity has too many terms, each of which would repeat the avoided nodes', () => {
    const required = { nodeSelectorTerms: Array.from({ length: 257 }, () => ({})) };
    const affinity = { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } };
    assert.match(
      refusalOf({ affinity }) ?? '',
      /\.nodeSelectorTerms is a list; it must be a list of at most 256 items/,
    );
  });

  it('if its spec is too large, alone or with its defaults', () => {
    const half = { nodeName: 'x'.repeat(150_000) };
    assert.match(refusalOf(withCpu(`${'1'.repeat(300_000)}!`)) ?? '', /^spec is larger than 256 KiB as JSON; move/);
    assert.equal(refusalOf(half, half), 'the spec together with status.defaults is larger than 256 KiB as JSON.');
  });
});
