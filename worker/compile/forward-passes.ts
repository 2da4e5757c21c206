import { computationOf } from '../engine/engine.ts';
import type { EvaluationGraph } from '../graph/capture.ts';
import type { CompiledTraining } from './build.ts';
import { type EvaluationPlan, orderEvaluation } from './plan-evaluation.ts';
import { targetOf } from './plan-target.ts';

/**
 * Compiles an extra forward pass that shares the training weights, for example for a smaller validation batch. Its loss
 * runs in chunks that are no larger than those of validation, so that the pass stays within the memory budget.
 * @param samples the size of the pass, counted in samples of the trained length. Without it, the loss is not chunked.
 */
export async function compileForwardPass(
  training: CompiledTraining,
  traced: EvaluationGraph,
  samples = 0,
): Promise<EvaluationPlan> {
  const { request, graph, gathers, strategy } = training;
  const target = targetOf(request.engine);
  const usual = usualPassOf(training);
  const lossChunks = Math.max(1, Math.ceil((usual.chunks * samples) / usual.samples));
  const ordered = orderEvaluation(traced, target, { ...strategy, lossChunks }, gathers);
  await request.engine.compiler?.compile(ordered.graph.nodes.map(computationOf), request.compilation ?? {});
  return ordered.plan(graph, target.bytesOf);
}

/** How many rows of logits validation holds at once, if each sample has `length` rows. */
export function headRowsOf(training: CompiledTraining, length: number): number {
  const { samples, chunks } = usualPassOf(training);
  return Math.ceil((samples * length) / chunks);
}

function usualPassOf({ request, validation, strategy }: CompiledTraining): { samples: number; chunks: number } {
  if (validation === undefined) return { samples: request.batchSize, chunks: 1 };
  return { samples: validation.evaluation.batchSize, chunks: strategy.lossChunks };
}
