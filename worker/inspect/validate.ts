import { dirname } from 'node:path';
import type { Warning } from '@hayate/crds/warnings.ts';
import { describePadding } from '@hayate/crds/world-size.ts';
import { type CompiledTraining, planTraining } from '../compile/build.ts';
import { warmupWarnings } from '../compile/optimizer/learning-rate.ts';
import { estimatedTarget, memoryOptionsOf, targetOf } from '../compile/plan-target.ts';
import { epochsMessages, totalSteps } from '../data/epochs.ts';
import { learningWarnings } from '../data/learning-warnings.ts';
import { describePlan } from '../data/plan/data-plan.ts';
import { summariesFor } from '../data/scope.ts';
import { comparesSamples, hasNonlinearAggregate } from '../graph/batch-dependence.ts';
import { packsRows } from '../graph/graph.ts';
import { exportProblem } from '../models/export/hugging-face.ts';
import { programDirectory } from '../program/directory.ts';
import { checkInputs, type InputCheck } from './check-inputs.ts';
import {
  type DryRun,
  dryRunError,
  loadJob,
  moduleOf,
  onWorkersEngine,
  openData,
  planRequestOf,
  type WorkersEngine,
} from './local-job.ts';
import { earlierModelRequestOf } from './prediction.ts';

export interface Validation extends InputCheck {
  warnings: readonly string[];
  /** Each warning has its reason, so that the CLI can omit `FrozenEndToken` if it checks a stand-in model. */
  learningWarnings: readonly Warning[];
}

/**
 * Loads a job's program, builds its step, and checks its first batch and its initial weights.
 * @throws DryRunError
 */
export async function validateJob(run: DryRun): Promise<Validation> {
  return await onWorkersEngine(run, (workers) =>
    validateOn(workers, run).catch((error: unknown) => {
      throw dryRunError(run, error);
    }),
  );
}

async function validateOn({ engine, settings }: WorkersEngine, run: DryRun): Promise<Validation> {
  const { memory, training } = run.job.spec;
  const job = await loadJob(run);
  const data = await openData(run, job);
  const request = await planRequestOf(run, job, data);

  run.onActivity('tracing the model');
  // On XLA, do not check the memory budget. The exact memory use is known only after compiling, and a check against an
  // estimate could reject a valid job.
  const exact = engine !== undefined && engine.compiler === undefined ? targetOf(engine) : undefined;
  const budget = exact && memoryOptionsOf(memory, exact, request.ranks);
  const planned = await planTraining({ ...request, ...budget }, exact ?? estimatedTarget(settings, true));

  run.onActivity('checking the inputs');
  const module = moduleOf(run);
  const folder = module === undefined ? programDirectory(run.env, run.cwd) : dirname(module);
  const places = { program: folder, earlier: earlierModelRequestOf(run) };
  const skipsSteps = Boolean(training.maxSkippedSteps);
  const countsOverlap = training.program.builtin === undefined && training.steps !== 0;
  const resumes = run.job.spec.checkpoint.resumeFrom !== undefined;
  const inputs = await checkInputs(
    { ...job, data, places, skipsSteps, countsOverlap, resumes, onRunning: run.onRunning },
    planned,
  );
  run.onRunning(undefined);
  const warnings = [
    ...paddingWarnings(job.context, training.microBatchSize),
    ...splitWarnings(planned, job.context.globalBatchSize),
    ...warmupWarnings(
      planned.optimizer.learningRate,
      data === undefined ? training.steps : totalSteps(training, data.samples),
    ),
    ...[inputs.nonFinite, inputs.overlap].filter((message) => message !== undefined),
    ...planned.ignoredSettings,
    ...exportWarnings(planned.model),
  ];
  const { frozenEndToken } = planned.model.pretrained ?? {};
  const samples = data?.samples;
  const reviewed = { training, text: data?.text ?? {}, frozenEndToken };
  const plan = data?.planned ? [describePlan(data.planned.plan)] : [];
  const more = [...epochsMessages(training, samples), ...plan].map((message) => ({
    message,
    warning: undefined,
    sample: undefined,
  }));
  const summaries = [...summariesFor(inputs.data ?? [], planned.rowPacking !== undefined), ...more];
  return {
    ...inputs,
    ...(summaries.length > 0 && { data: summaries }),
    warnings,
    learningWarnings: learningWarnings(reviewed),
  };
}

/** A program without a Hugging Face model gets no warning, because nobody expects such an export of it. */
function exportWarnings(model: CompiledTraining['model']): string[] {
  const problem = model.pretrained && exportProblem(model);
  if (problem === undefined) return [];
  const advice = "to keep that export, use all the weights of build's model, and add none; head: 'none' builds no head";
  return [`the model will have no Hugging Face export, because ${problem}; ${advice}`];
}

function paddingWarnings(
  { globalBatchSize, worldSize }: { globalBatchSize: number; worldSize: number },
  microBatchSize = 1,
): string[] {
  const waste = describePadding(globalBatchSize, worldSize, microBatchSize);
  return waste === undefined
    ? []
    : [`padding ${waste}; to avoid that, make training.globalBatchSize a multiple of ${worldSize * microBatchSize}`];
}

/**
 * Returns warnings if a program's results depend on how the global batch is split across ranks and passes. Only known
 * patterns in the graph are detected, so an empty list does not prove that the results are independent of the split.
 */
export function splitWarnings(
  { captured: graph, microBatchSize, validation }: Pick<CompiledTraining, 'captured' | 'microBatchSize' | 'validation'>,
  globalBatchSize: number,
): string[] {
  const warnings: string[] = [];
  const isOfLoss = hasNonlinearAggregate(graph);
  if (isOfLoss || (validation !== undefined && hasNonlinearAggregate(validation.evaluation.captured))) {
    warnings.push(
      `${isOfLoss ? 'the loss' : 'a custom metric'} divides by a sum over the batch or is otherwise nonlinear in one, so it depends on how the batch is split; ` +
        `for a masked mean, return { sum, count }${isOfLoss ? ' with a count that depends only on the batch' : ''}`,
    );
  }
  if (microBatchSize === globalBatchSize) return warnings;
  const scope = `${microBatchSize} of the ${globalBatchSize} samples of a step`;
  const advice = 'to compare runs of different sizes, give them the same training.microBatchSize';
  if (graph.nodes.some(({ kernel }) => kernel === 'BatchNormTraining'))
    warnings.push(`batch normalization computes its statistics from ${scope}; ${advice}, or use layerNormalization`);
  if (!packsRows(graph) && comparesSamples(graph, microBatchSize))
    warnings.push(`samples are compared with each other, as in a contrastive loss, but only ${scope}; ${advice}`);
  if (graph.randomInputs.length > 0)
    warnings.push(
      'dropout and other random ops are seeded per rank and pass, so their noise depends on how the batch is split',
    );
  return warnings;
}
