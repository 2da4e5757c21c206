import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { type TrainingJob, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { gpuModels } from '@hayate/worker/engine/gpu-models.ts';
import { compare } from '@hayate/worker/inspect/compare.ts';
import type { DryRun } from '@hayate/worker/inspect/local-job.ts';
import { predict } from '@hayate/worker/inspect/predict.ts';
import type { EstimatedAlternative, Prediction } from '@hayate/worker/inspect/prediction.ts';
import { allowMissingWeights } from '@hayate/worker/models/hugging-face/from-pretrained.ts';
import * as fc from 'fast-check';
import { parseOverride, withOverride } from '../overrides.ts';
import { overridesOf } from './compare.ts';

/** This model's weights take 48 MiB in bfloat16. */
const config = {
  model_type: 'llama',
  vocab_size: 256,
  hidden_size: 512,
  intermediate_size: 2048,
  num_hidden_layers: 6,
  num_attention_heads: 4,
  max_position_embeddings: 4096,
};

const jobs = fc.record({
  replicas: fc.constantFrom(1, 2, 4),
  isElastic: fc.boolean(),
  hasLora: fc.boolean(),
  sequenceLength: fc.constantFrom(64, 256, 1024),
  precision: fc.constantFrom('BFloat16', 'Float32'),
  budgetMib: fc.constantFrom(44, 64, 128, 600),
  memoryLimit: fc.constantFrom<string | undefined>(undefined, '4Gi'),
  sharding: fc.constantFrom('Auto', 'None', 'Full'),
});
type Job = typeof jobs extends fc.Arbitrary<infer Value> ? Value : never;

const gpuNamed = (name: string) => gpuModels.find((model) => model.name === name)!;
const stepSecondsOf = ({ forecast }: Prediction) => forecast.computeSeconds + forecast.exposedSeconds;

describe('the advice of hayate plan', function () {
  this.timeout(900_000);
  const gpu = gpuNamed('l40s');
  let folder: string;
  before(() => {
    folder = mkdtempSync(join(tmpdir(), 'hayate-advice-'));
    writeFileSync(join(folder, 'config.json'), JSON.stringify(config));
    allowMissingWeights();
  });
  after(() => {
    allowMissingWeights(false);
    rmSync(folder, { recursive: true });
  });

  function manifestOf({ replicas, sequenceLength, precision, sharding, memoryLimit, ...job }: Job): TrainingJob {
    const containers = [{ name: 'worker', resources: { limits: { memory: memoryLimit } } }];
    const parameters = { model: folder, data: '/absent.jsonl', sequenceLength, ...(job.hasLora && { lora: {} }) };
    const spec = {
      workers: {
        replicas,
        resourceName: 'nvidia.com/gpu',
        ...(job.isElastic && { minReplicas: replicas }),
        ...(memoryLimit && { template: { spec: { containers } } }),
      },
      training: { program: { builtin: 'causal-lm' }, parameters, precision, globalBatchSize: 4, steps: 100 },
      memory: { budget: `${job.budgetMib}Mi`, sharding },
      communication: { bandwidth: '10Gbit/s' },
      checkpoint: { directory: 's3://bucket/training' },
    };
    return {
      apiVersion: 'hayate.dev/v1alpha1',
      kind: 'TrainingJob',
      metadata: { name: 'job' },
      spec,
    } as unknown as TrainingJob;
  }

  function runOf(manifest: TrainingJob, onRunning: DryRun['onRunning'] = () => {}): DryRun {
    const checked = validateTrainingJob(manifest);
    assert.deepEqual(checked.ok ? [] : checked.problems, []);
    const job = { name: 'job', namespace: 'default', spec: trainingJobSpec.parse(manifest.spec) };
    return { job, cwd: folder, volume: folder, env: { XDG_CACHE_HOME: folder }, onRunning, onActivity() {} };
  }

  async function assertComesTrue(manifest: TrainingJob, { change, stepSeconds }: EstimatedAlternative) {
    const overrides = overridesOf(change, runOf(manifest).job.spec);
    const changed = overrides.reduce<unknown>((object, text) => withOverride(object, parseOverride(text)!), manifest);
    const plannedSeconds = stepSecondsOf(await predict(runOf(changed as TrainingJob), { gpu, isBrief: true }));
    const message = `${overrides.join(' ')} was advised with ${stepSeconds} s, and is planned with ${plannedSeconds} s`;
    assert.ok(Math.abs(plannedSeconds / stepSeconds - 1) < 0.02, message);
  }

  /** Applies each change that the job is told of, and returns their names. */
  async function checkedAdvice(job: Job): Promise<string[]> {
    const manifest = manifestOf(job);
    const outcome = await predict(runOf(manifest), { gpu, advises: true }).catch(String);
    let advised: readonly EstimatedAlternative[];
    if (typeof outcome === 'string') {
      // A refusal names no times, so take them from the comparison, which must list the same changes.
      const [{ own, alternatives } = assert.fail()] = (await compare(runOf(manifest), { gpus: [gpu] })).tables;
      assert.equal(own, undefined);
      const remedies = outcome.split(/, or |; if the result may change, /).slice(1);
      assert.equal(remedies.length, alternatives.length, outcome);
      advised = alternatives;
    } else {
      advised = outcome.alternatives ?? [];
      for (const { name, globalBatchSize, stepSeconds } of advised)
        assert.ok(globalBatchSize / stepSeconds >= (1.1 * outcome.globalBatchSize) / stepSecondsOf(outcome), name);
    }
    for (const alternative of advised) await assertComesTrue(manifest, alternative);
    return advised.map(({ name }) => name);
  }

  const frozen: Job = {
    replicas: 4,
    isElastic: true,
    hasLora: true,
    sequenceLength: 64,
    precision: 'BFloat16',
    budgetMib: 44,
    memoryLimit: undefined,
    sharding: 'Auto',
  };

  it('tells a job that waits for its frozen weights of offloading, and then of quantization @integration', async () => {
    const [first, ...others] = await checkedAdvice(frozen);
    assert.match(first!, /^memory.offloading: Allowed with \d+Gi of memory$/);
    assert.ok(others.includes('quantization: nf4'), others.join());
  });

  it('names the host memory with which an offloading job keeps its plan, or gets a faster one @slow', async () => {
    const job = manifestOf({ ...frozen, replicas: 1, isElastic: false, sequenceLength: 256, budgetMib: 64 });
    const withMemory = (bytes: number) => {
      const containers = [{ name: 'worker', resources: { requests: { memory: String(Math.ceil(bytes)) } } }];
      const path = ['spec', 'workers', 'template'];
      return withOverride(job, { path, value: { spec: { containers } } }) as TrainingJob;
    };
    const ample = await predict(runOf(withMemory(2 ** 36)), { gpu });
    assert.deepEqual((await predict(runOf(withMemory(ample.hostBytes)), { gpu })).memoryPlan, ample.memoryPlan);

    const starved = withMemory(ample.hostBytes - 2 ** 23);
    const [{ alternatives } = assert.fail()] = (await compare(runOf(starved), { gpus: [gpu] })).tables;
    const [first] = alternatives;
    assert.deepEqual([Object.keys(first!.change), first!.stepSeconds], [['podMemoryGib'], stepSecondsOf(ample)]);
  });

  it('names more host memory if a job shards its frozen weights only for lack of that @slow', async () => {
    const job: Job = { ...frozen, budgetMib: 600 };
    const planWith = (memoryLimit: string) => predict(runOf(manifestOf({ ...job, memoryLimit })), { gpu });
    const { hostBytes } = await planWith('64Gi');
    const memoryLimit = String(hostBytes - 2 ** 24);
    assert.equal((await planWith(memoryLimit)).sharding, 'Full');
    assert.match((await checkedAdvice({ ...job, memoryLimit })).join(), /\d+Gi of memory for each pod/);
  });

  it('comes true for any job: the changed manifest fits, at the advised time @slow', async () => {
    const names: string[] = [];
    const property = fc.asyncProperty(jobs, async (job) => void names.push(...(await checkedAdvice(job))));
    const refused: Job = { ...frozen, replicas: 1, isElastic: false };
    const examples: [Job][] = [
      [{ ...refused, memoryLimit: '4Gi' }],
      [{ ...refused, hasLora: false, precision: 'Float32' }],
      [{ ...refused, sequenceLength: 1024, budgetMib: 64 }],
      [{ ...frozen, hasLora: false, budgetMib: 600, sharding: 'None' }],
    ];
    await fc.assert(property, { numRuns: 6, examples, endOnFailure: true });
    for (const kind of [
      '1 worker',
      'workers',
      'offloading',
      'Int4',
      'gradientPrecision',
      'nf4',
      'lora',
      'sequenceLength',
    ])
      assert.match(names.join(), new RegExp(kind));
  });

  it('builds each model no more often for a second GPU, whose rows are those that it has alone @slow', async () => {
    const comparedOn = async (...names: string[]) => {
      let builds = 0;
      const count = (part: string | undefined) => void (builds += Number(part === 'model'));
      const manifest = manifestOf({ ...frozen, budgetMib: 600 });
      const { tables } = await compare(runOf(manifest, count), { gpus: names.map(gpuNamed) });
      return { builds, lastTable: tables.at(-1) };
    };
    assert.deepEqual(await comparedOn('l40s', 'h100'), await comparedOn('h100'));
  });
});
