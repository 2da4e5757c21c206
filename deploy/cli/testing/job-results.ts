/** The result of a job on four ranks, for the tests of the CLI's output. */
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { FinalReport } from '@hayate/crds/worker-report.ts';
import { initialState, type JobState } from '../progress/job-state.ts';
import type { JobResult } from '../progress/report.ts';

const job = {
  metadata: { name: 'mnist', namespace: 'default', uid: 'u1' },
  spec: { workers: { replicas: 4 }, training: { steps: 400, globalBatchSize: 256 } },
} as unknown as TrainingJob;

export const rank = (number: number, more: Partial<FinalReport> = {}): FinalReport => ({
  rank: number,
  worldSize: 4,
  steps: 400,
  loss: 0.0719,
  validation: { step: 400, metrics: { loss: 0.0812, accuracy: 0.9787 } },
  validationSize: { count: 1000, unit: 'row' },
  weightsDigest: '13703473a104a46fcdbfc0dc',
  engine: 'wasm',
  device: 'cpu',
  precision: 'float32',
  seconds: 40,
  trained: { steps: 400, seconds: 40, dataSeconds: 0 },
  stepTime: { steps: 400, seconds: 0.1, parts: { forward: 0.03, backward: 0.055, update: 0.005, communication: 0.01 } },
  communication: {
    bytesByCollective: { 'one-shot': 37_958_451, 'two-shot': 0 },
    bucketsByCollective: { 'one-shot': 2, 'two-shot': 0 },
    exposedSeconds: 4 + number,
    reasons: ['bucket 0: one-shot, since it is small'],
  },
  memory: {
    predictedPeakBytes: 6_962_544,
    measuredPeakBytes: 6_962_544,
    plan: { techniques: 'no recomputation', slowdown: 1, recycles: true },
    withRecyclingBytes: 6_962_544,
    withoutRecyclingBytes: 18_664_652,
  },
  ...more,
});
export const succeeded: JobState = { ...initialState(job), phase: 'Succeeded', attempt: 1 };
export const result = (more: Partial<JobResult> = {}): JobResult => ({
  state: succeeded,
  seconds: 44.3,
  message: '',
  ranks: [0, 1, 2, 3].map((r) => rank(r)),
  unreadable: [],
  ...more,
});
