import { parseArgs } from 'node:util';
import { formatBytes } from '../../../worker/format.ts';
import { engineEnvOf } from '../../e2e/engine-env.ts';
import { programNamed } from '../../e2e/outcomes.ts';
import { type WorkerGroupOptions, WorkerRig } from '../../e2e/worker-group.ts';
import { onSharedGpu } from '../shared-gpu.ts';
import { resume, trainAndKill } from './measure.ts';

const timeouts = { startupSeconds: 1200, timeoutSeconds: 120 };

/** `npm run bench -- checkpoint [--measure memory|time] [--device cpu|gpu] [--parameters JSON] [--logs] [--json]` */
export async function run(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: {
      device: { type: 'string', default: 'cpu' },
      measure: { type: 'string' },
      parameters: { type: 'string', default: '{}' },
      logs: { type: 'boolean' },
      json: { type: 'boolean' },
    },
  });
  const { device, measure = device === 'gpu' ? 'time' : 'memory' } = values;
  if (device !== 'cpu' && device !== 'gpu') throw new RangeError('--device must be cpu or gpu');
  if (measure !== 'memory' && measure !== 'time') throw new RangeError('--measure must be memory or time');
  const job = {
    ...timeouts,
    device,
    parameters: JSON.parse(values.parameters),
    env: engineEnvOf(process.env),
  } as const;
  const rig = new WorkerRig();
  try {
    const { results, lines, log } = await (measure === 'memory' ? measureMemory : measureTime)(rig, job);
    if (values.logs) console.error(log);
    console.log(values.json ? JSON.stringify(results) : lines.join('\n'));
  } finally {
    await rig.close();
  }
}

/** Peak resident memory of one rank with 135M parameters and AdamW. */
async function measureMemory(rig: WorkerRig, base: WorkerGroupOptions) {
  const parameters = { layers: 32, width: 2056, ...base.parameters };
  const job = {
    ...base,
    program: programNamed('large-state'),
    parameters,
    worldSize: 1,
    globalBatchSize: 2,
    everySteps: 2,
  };
  const { peakResidentBytes: startPeakBytes, log } = await trainAndKill(rig, job, 2);
  const { peakResidentBytes: restartPeakBytes, stateBytes, memory, reports } = await resume(rig, job);
  const [{ engine }, planBytes] = [reports[0]!, memory.predictedPeakBytes];
  const limitBytes = planBytes + stateBytes + 2 ** 30;
  const lines = [
    `engine ${engine}, plan ${formatBytes(planBytes)}, state ${formatBytes(stateBytes)}`,
    `limit (plan + state + 1 GiB)        ${formatBytes(limitBytes)}`,
    `start and two checkpoints           ${formatBytes(startPeakBytes)} peak resident`,
    `restart, checkpoint and export      ${formatBytes(restartPeakBytes)} peak resident`,
  ];
  return { results: { engine, planBytes, stateBytes, limitBytes, startPeakBytes, restartPeakBytes }, lines, log };
}

/** Time to the first step and checkpoint pause of GPT-2 on two ranks. */
async function measureTime(rig: WorkerRig, base: WorkerGroupOptions) {
  const job = {
    ...base,
    program: { builtin: 'gpt2' },
    precision: 'BFloat16',
    worldSize: 2,
    globalBatchSize: 16,
    everySteps: 10,
  } as const;
  // Each run has its own MPS server, since new clients can hang after a client was killed.
  const train = (jobUid: string, checkpoints: number) => {
    const withEnv = (env: NodeJS.ProcessEnv) =>
      trainAndKill(rig, { ...job, jobUid, env: { ...engineEnvOf(env), HAYATE_ENGINE: 'xla' } }, checkpoints);
    return base.device === 'gpu' ? onSharedGpu(2, process.env, withEnv) : withEnv(process.env);
  };
  const warmUp = await train('warm-up', 0);
  const { log, ...warm } = await train('measured', 2);
  const stateBytes = 12 * Number(/training (\d+) parameters/.exec(log)?.[1]);
  const pauseSecondsPerGb = Math.max(...warm.pauseSeconds) / (stateBytes / 1e9);
  const lines = [
    `first step       ${warm.firstStepSeconds.toFixed(1)} s with a warm cache, ${warmUp.firstStepSeconds.toFixed(1)} s in the run that warmed it`,
    `longest pause    ${pauseSecondsPerGb.toFixed(3)} s/GB (${warm.pauseSeconds.join(', ')} s for ${formatBytes(stateBytes)})`,
    `peak resident    ${formatBytes(Math.max(warm.peakResidentBytes, warmUp.peakResidentBytes))}`,
  ];
  return { results: { ...warm, stateBytes, pauseSecondsPerGb }, lines, log };
}
