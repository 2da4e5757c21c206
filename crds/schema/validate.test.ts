import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { parse } from 'yaml';
import { invalidSamples, validSamples } from '../testing/corpus.ts';
import { validateTrainingJob } from './validate.ts';

const problemsOf = (manifest: unknown): { field: string; message: string }[] => {
  const result = validateTrainingJob(manifest);
  return result.ok ? [] : result.problems;
};

describe('validateTrainingJob', () => {
  for (const { what, manifest } of validSamples) {
    it(`accepts ${what}`, () => assert.deepEqual(problemsOf(manifest), []));
  }

  for (const { what, manifest, field } of invalidSamples) {
    it(`rejects ${what} and reports ${field}`, () => {
      const problems = problemsOf(manifest);
      assert.deepEqual(
        problems.map((problem) => problem.field),
        [field],
      );
      assert.match(problems[0]?.message ?? '', /^\S.*[.?]$/);
      assert.ok(problems[0]?.message.includes(field ?? ''), problems[0]?.message);
    });
  }

  it('says where a field belongs that stands beside the spec of the template', () => {
    const manifest = structuredClone(validSamples[0]!.manifest) as { spec: { workers: object } };
    Object.assign(manifest.spec.workers, { template: { spec: {}, nodeSelector: { pool: 'gpu' }, labels: {} } });
    assert.deepEqual(
      problemsOf(manifest).map(({ message }) => message),
      [
        "spec.workers.template.nodeSelector is not a known field; indent it under the template's spec.",
        "spec.workers.template.labels is not a known field; indent it under the template's metadata.",
      ],
    );
  });

  it('applies defaults', () => {
    const result = validateTrainingJob(validSamples[0]?.manifest);
    assert.ok(result.ok);
    assert.equal(result.job.spec.communication.port, 29_600);
    assert.equal(result.job.spec.training.precision, 'Float32');
    assert.equal(result.job.spec.failurePolicy.backoff.maxSeconds, 300);
    assert.deepEqual(result.job.spec.workers.template, {});
  });

  it('rejects a MIG resource that the worker would not use', () => {
    const limits = { 'nvidia.com/mig-1g.10gb': 1 };
    const template = { spec: { containers: [{ name: 'w', resources: { limits } }] } };
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 2, steps: 1 };
    const spec = { workers: { replicas: 1, template }, training };
    const [problem] = problemsOf({ ...(validSamples[0]?.manifest as object), spec });
    assert.match(problem?.message ?? '', /^spec\.workers\.resourceName: the worker would not use its GPUs: set/);
  });

  it('reports the pattern that a string must match', () => {
    const spec = {
      workers: { replicas: 1 },
      training: { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 1 },
    };
    const named = { ...spec, checkpoint: { volumeClaimName: 'My claim' } };
    const [problem] = problemsOf({ ...(validSamples[0]?.manifest as object), spec: named });
    assert.match(problem?.message ?? '', /is "My claim"; it must be a string .* that matches \^\[a-z0-9\]/);
  });

  it('gives an example of a quantity before its pattern', () => {
    const spec = {
      workers: { replicas: 1 },
      training: { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 1 },
      memory: { budget: '24GB', headroom: 0 },
    };
    const [budget, headroom] = problemsOf({ ...(validSamples[0]?.manifest as object), spec });
    assert.match(budget?.message ?? '', /is "24GB"; it must be a string .*, such as 24Gi, that/);
    assert.match(headroom?.message ?? '', /is 0; it must be a string .*, such as 8Gi, that/);
  });

  it('reports all problems at once, including cross-field ones', () => {
    const spec = {
      workers: { replicas: 3, replica: 4 },
      training: { program: {}, globalBatchSize: 2, steps: -1, precision: 'TF32' },
      communication: { order: 'Random' },
    };
    const fields = problemsOf({ apiVersion: 'hayate.dev/v1', kind: 'TrainingJob', metadata: { name: 'J' }, spec }).map(
      (p) => p.field,
    );
    assert.deepEqual(fields.toSorted(), [
      'apiVersion',
      'metadata.name',
      'spec.communication.order',
      'spec.training.globalBatchSize',
      'spec.training.precision',
      'spec.training.program',
      'spec.training.steps',
      'spec.workers.replica',
    ]);
  });

  it('describes the allowed values', () => {
    const message = (field: string): string | undefined =>
      problemsOf(invalidSamples.find((b) => b.field === field)?.manifest)[0]?.message;
    assert.equal(message('spec.workers.replicas'), 'spec.workers.replicas is 0; it must be an integer from 1 to 1024.');
    assert.equal(
      message('spec.communication.order'),
      'spec.communication.order is "priority"; it must be one of "Priority", "FIFO".',
    );
    assert.equal(
      problemsOf(invalidSamples.find(({ what }) => what === 'TF32 without a GPU')?.manifest)[0]?.message,
      'spec.training.precision: TF32 requires a GPU; set workers.resourceName, for example to nvidia.com/gpu, or training.precision to Float32.',
    );
    assert.equal(message('metadata.label'), 'metadata.label is not a known field; did you mean labels?');
    assert.equal(message('spec.workers'), 'spec.workers is missing; it must be an object with replicas.');
  });

  for (const raw of [null, 5, 'text', [], undefined]) {
    it(`rejects ${JSON.stringify(raw)} instead of an object`, () => {
      assert.match(problemsOf(raw)[0]?.message ?? '', /^The manifest is .*; it must be an object/);
    });
  }

  it('reports __proto__ as an unknown field', () => {
    const manifest = JSON.parse(
      JSON.stringify(validSamples[0]?.manifest).replace('"spec":{', '"spec":{"__proto__":{"a":1},'),
    ) as unknown;
    assert.deepEqual(
      problemsOf(manifest).map((p) => p.field),
      ['spec.__proto__'],
    );
  });
});

describe('examples', () => {
  const directory = new URL('../../deploy/examples/', import.meta.url);
  const files = readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter((file) => file.endsWith('.yaml'));

  it('exist', () => assert.ok(files.length >= 2));

  for (const file of files) {
    it(`${file} is valid`, () =>
      assert.deepEqual(problemsOf(parse(readFileSync(new URL(file, directory), 'utf8'))), []));
  }
});

describe('trainingjob.yaml', () => {
  it('matches the schema', async () => {
    const { trainingJobCrd } = await import('./crd.ts');
    const text = readFileSync(new URL('../trainingjob.yaml', import.meta.url), 'utf8');
    assert.deepEqual(parse(text), trainingJobCrd());
  });
});
