/** Loads a job's training program and engine as a worker would. Used by `hayate validate` and `hayate plan`. */
import { deviceOf } from '@hayate/crds/accelerator.ts';
import { podResourcesOf } from '@hayate/crds/pod-resources.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { splitBatch, worldSizeOf } from '@hayate/crds/world-size.ts';
import { buildOptionsOf } from '../compile/build.ts';
import { forEvaluation } from '../compile/evaluation-only.ts';
import { totalSteps } from '../data/epochs.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataProgress } from '../data/scope.ts';
import { chooseEngine, xlaSettings } from '../engine/choose-engine.ts';
import { type Engine, type EngineSettings } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { EngineError } from '../errors/engine-error.ts';
import { dataErrorCodes, ProgramError } from '../errors/program-error.ts';
import { isInstalled } from '../install/xla/paths.ts';
import { failureOf } from '../program/classify.ts';
import type { DataContext, TrainingProgram } from '../program/define.ts';
import { programDirectory } from '../program/directory.ts';
import { loadProgram, moduleFile } from '../program/load.ts';
import { parseJobParameters, withValidationSchedule } from '../program/parameters.ts';
import { checkEpochs } from '../program/validation/schedule.ts';
import { unavailableReason } from './check-inputs.ts';
import { DryRunError, type DryRunRequest } from './prediction.ts';

export type Env = Readonly<Record<string, string | undefined>>;

export interface DryRunListeners {
  /**
   * Reports which function of the training program is running. Called with the function's name, such as `model`, when
   * the function starts. Called with undefined when the function returns.
   */
  onRunning: (part: string | undefined) => void;
  /** Called with the current slow activity, such as `planning the step, 3 plans estimated`. */
  onActivity: (activity: string) => void;
}

export interface DryRun extends DryRunRequest, DryRunListeners {
  env: Env;
}

export interface LocalJob {
  program: TrainingProgram;
  /** The argument that rank 0 would pass to the program's `data` function. */
  context: Omit<DataContext<unknown>, 'tf'>;
}

export async function loadJob({ job: { spec }, env, cwd, onRunning }: DryRun): Promise<LocalJob> {
  const { globalBatchSize, seed } = spec.training;
  onRunning('module');
  const defined = await loadProgram(spec.training.program, programDirectory(env, cwd), seed);
  onRunning(undefined);
  const worldSize = worldSizeOf(spec.workers);
  const parameters = parseJobParameters(defined, spec, worldSize);
  const scheduled = withValidationSchedule(defined, parameters);
  const { batchSize } = splitBatch(globalBatchSize, worldSize);
  return {
    program: onlyEvaluates(spec) ? forEvaluation(scheduled) : scheduled,
    context: { parameters, rank: 0, worldSize, batchSize, globalBatchSize, seed, startStep: 0, startSample: 0 },
  };
}

/** Reads the first batch. Returns undefined if the data is not on this machine. Throws on an invalid batch. */
export async function openData(run: DryRun, { program, context }: LocalJob): Promise<ProgramData | undefined> {
  run.onRunning('data');
  const progress = (done: DataProgress) =>
    run.onActivity(typeof done === 'number' ? `tokenizing the data, ${done} rows` : 'reading the data');
  const data = await ProgramData.open(program, context, { progress, length: run.job.spec.training }).catch(
    async (error: unknown) => {
      if (error instanceof ProgramError && dataErrorCodes.some((code) => code === error.code))
        await unavailableReason(() => Promise.reject(error));
      return undefined;
    },
  );
  run.onRunning(undefined);
  if (data === undefined) return undefined;
  // Called only as checks: both functions throw if the job counts epochs but the dataset's size is unknown.
  checkEpochs(program.validation ?? {}, data.samples);
  totalSteps(run.job.spec.training, data.samples);
  return data;
}

/** Builds the request that a worker would pass to the step planner, but without the memory budget. */
export async function planRequestOf(run: DryRun, { program, context }: LocalJob, data: ProgramData | undefined) {
  const { spec } = run.job;
  const targets = data === undefined ? await program.exampleTargets?.(context) : undefined;
  const ranks = { worldSize: context.worldSize, ranksPerPod: spec.workers.processesPerWorker };
  let plans = 0;
  return {
    program: instrument(program, run.onRunning),
    example: data?.example ?? (targets && { x: {}, ...targets }),
    parameters: context.parameters,
    ...buildOptionsOf({ ...spec, pod: podResourcesOf(spec) }, ranks),
    onEstimate: () => run.onActivity(`planning the step, ${++plans} plan${plans === 1 ? '' : 's'} estimated`),
  };
}

function instrument(program: TrainingProgram, onRunning: DryRun['onRunning']): TrainingProgram {
  const parts = Object.entries(program).map(([name, part]: [string, unknown]) => {
    if (typeof part !== 'function') return [name, part];
    const run = (...args: unknown[]): unknown => {
      onRunning(name);
      const returned: unknown = part.apply(program, args);
      if (returned instanceof Promise) return returned.finally(() => onRunning(undefined));
      onRunning(undefined);
      return returned;
    };
    // Preserve the function's `length`. A loss function's parameter count shows whether it accepts sample weights.
    return [name, Object.defineProperties(run, { name: { value: part.name }, length: { value: part.length } })];
  });
  return Object.fromEntries(parts) as TrainingProgram;
}

export function moduleOf({ job, env, cwd }: DryRun): string | undefined {
  return moduleFile(job.spec.training.program, programDirectory(env, cwd));
}

/** Converts an error to the message that a worker would report, and appends `caveat`. */
export function dryRunError(run: DryRun, cause: unknown, caveat = ''): DryRunError {
  const { message } = cause instanceof DryRunError ? cause : failureOf(cause, undefined, moduleOf(run));
  return new DryRunError(message + caveat, { cause });
}

export interface WorkersEngine {
  /** Undefined if the workers' engine is not installed on this machine. */
  engine: Engine | undefined;
  settings: EngineSettings;
}

/**
 * Runs `body` with the engine that the job's workers would use. If the job needs XLA and this machine lacks it, runs
 * `body` again without an engine, because the job may be meant for a cluster that has XLA.
 * @param body throws only DryRunError
 */
export async function onWorkersEngine<Report extends { warnings: readonly string[] }>(
  { job: { spec }, env }: DryRun,
  body: (workers: WorkersEngine) => Promise<Report>,
): Promise<Report> {
  const { warnings, ...workers } = await workersEngine(spec, env);
  try {
    const report = await body(workers);
    return { ...report, warnings: [...warnings, ...report.warnings] };
  } catch (error) {
    const { cause } = error as { cause?: Error & { code?: string } };
    if (cause?.code !== 'needsXla' || env['HAYATE_ENGINE']) throw error;
    const report = await body({ engine: undefined, settings: xlaSettings({ device: 'cpu', ...spec.training }) });
    return { ...report, warnings: [...report.warnings, `it cannot run on this machine yet: ${cause.message}`] };
  } finally {
    workers.engine?.dispose();
  }
}

async function workersEngine(
  { workers, training, communication }: TrainingJobSpec,
  env: Env,
): Promise<WorkersEngine & { warnings: readonly string[] }> {
  const device = deviceOf(workers);
  const forced = {
    engine: env['HAYATE_ENGINE'],
    device: env['HAYATE_DEVICE'],
    expertKernels: env['HAYATE_EXPERT_KERNELS'],
  };
  const choice = chooseEngine(forced, { device, ...training, ...communication }, (on) => isInstalled(env, on));
  if (!choice.ok) {
    if (choice.class === 'engineMissing') return { engine: undefined, settings: choice.settings, warnings: [] };
    throw new DryRunError(choice.problems.join('; '));
  }
  const { settings, warnings } = choice;
  try {
    return { engine: await openEngine(choice.engine, settings), settings, warnings };
  } catch (error) {
    if (!(error instanceof EngineError && error.code === 'engineMissing')) throw error;
    // Print the error only if the user explicitly asked for XLA or for an XLA plugin. Otherwise the error is expected,
    // because users often plan a GPU job on a machine that has no GPU.
    if (forced.engine === 'xla' || env['HAYATE_XLA_PLUGIN']) console.error(error.message);
    return { engine: undefined, settings, warnings };
  }
}
