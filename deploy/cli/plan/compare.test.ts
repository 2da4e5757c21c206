import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { Comparison, Figures } from '@hayate/worker/inspect/prediction.ts';
import { comparisonEvent, comparisonLines, overridesOf } from './compare.ts';

const gib = 2 ** 30;
const containers = [{ name: 'worker', resources: { limits: { memory: '16Gi' } } }];
const spec = trainingJobSpec.parse({
  workers: { replicas: 4, minReplicas: 3, template: { spec: { containers } } },
  training: { program: { builtin: 'causal-lm' }, globalBatchSize: 8, steps: 900 },
});
const figures: Figures = {
  ranks: 4,
  globalBatchSize: 8,
  sequenceLength: 1000,
  stepSeconds: 10,
  peakBytes: 30 * gib,
  podHostBytes: 12 * gib,
  sharding: 'Full',
};
const gpuNamed = (name: string) => ({ name, memoryBytes: 40 * gib, isAssumed: false });
const nf4 = { name: 'quantization: nf4', change: { parameters: { quantization: 'nf4' } }, changesResult: true };
const doubled = { name: 'training.globalBatchSize: 16', change: { globalBatchSize: 16 }, changesResult: true };
const comparison: Comparison = {
  name: 'chat',
  device: 'gpu',
  steps: 900,
  bitsPerSecond: 10e9,
  warnings: [],
  tables: [
    { gpu: gpuNamed('l4'), own: undefined, alternatives: [{ ...nf4, ...figures, stepSeconds: 20 }] },
    { gpu: gpuNamed('l40s'), own: figures, alternatives: [{ ...doubled, ...figures, globalBatchSize: 16 }] },
  ],
};

describe('hayate plan --compare', () => {
  it('prints one table for all GPUs, with the GPU hours for the same samples', () => {
    assert.deepEqual(comparisonLines(comparison, spec), [
      'chat, estimated for 7,200 samples at 10 Gbit/s per node:',
      '   GPU    step  tokens/s/GPU  GPU memory  pod memory  GPU hours  change',
      '    L4                                                           as written: does not fit',
      '    L4  20.0 s           100    30.0 GiB        12Gi         20  quantization: nf4 *',
      '  L40S  10.0 s           200    30.0 GiB        12Gi         10  as written',
      '  L40S  10.0 s           400    30.0 GiB        12Gi          5  training.globalBatchSize: 16 *',
      '  * changes the result of training',
    ]);
  });

  it('marks a row that needs more memory than the pod has, unless its change requests that', () => {
    const large = { ...figures, podHostBytes: 33 * gib };
    const offloading = { name: 'offloading with 35Gi', change: { podMemoryGib: 35 }, changesResult: false };
    const tables = [{ gpu: gpuNamed('l4'), own: large, alternatives: [{ ...offloading, ...large }] }];
    assert.deepEqual(comparisonLines({ ...comparison, tables }, spec).slice(2), [
      '   L4  10.0 s           200    30.0 GiB      ! 33Gi         10  as written',
      '   L4  10.0 s           200    30.0 GiB        35Gi         10  offloading with 35Gi',
      '  ! more than the 16.0 GiB of workers.template',
    ]);
  });

  it('gives each row its values for --set in JSON', () => {
    assert.partialDeepStrictEqual(comparisonEvent(comparison, spec), {
      rows: [
        { gpu: 'l4', fits: false, set: [] },
        { gpu: 'l4', fits: true, set: ['training.parameters.quantization=nf4'], gpuHours: 20 },
      ],
    });
  });

  it('lowers minReplicas with the workers, and raises a limit with the request', () => {
    assert.deepEqual(overridesOf({ replicas: 1, podMemoryGib: 70 }, spec), [
      'workers.replicas=1',
      'workers.minReplicas=1',
      'workers.template.spec.containers[0].resources.requests.memory=70Gi',
      'workers.template.spec.containers[0].resources.limits.memory=70Gi',
    ]);
  });
});
