import type { CompiledTraining } from '../compile/build.ts';
import { comparesSamples, hasNonlinearAggregate } from '../graph/batch-dependence.ts';

/**
 * Explains why the results of a program depend on how its global batch is split. The graph is searched for known
 * patterns, so an empty list is no proof of independence.
 */
export function splitWarnings(
  { captured: graph, optimizer, validation }: Pick<CompiledTraining, 'captured' | 'optimizer' | 'validation'>,
  { batchSize, worldSize }: { batchSize: number; worldSize: number },
): string[] {
  const samples = batchSize * worldSize * (optimizer.gradientAccumulationSteps ?? 1);
  const warnings: string[] = [];
  const isOfLoss = hasNonlinearAggregate(graph);
  if (isOfLoss || (validation !== undefined && hasNonlinearAggregate(validation.evaluation.captured))) {
    warnings.push(
      `${isOfLoss ? 'the loss' : 'a custom metric'} divides by a sum over the batch or is otherwise nonlinear in one, so it depends on how the batch is split; ` +
        `for a masked mean, return { sum, count }${isOfLoss ? ' with a count that depends only on the batch' : ''}`,
    );
  }
  if (samples === batchSize) return warnings;
  const scope = `${batchSize} of the ${samples} samples of an update`;
  const advice = 'keep the batch size per rank constant to compare runs';
  if (graph.nodes.some(({ kernel }) => kernel === 'BatchNormTraining'))
    warnings.push(`batch normalization computes its statistics from ${scope}; ${advice}, or use layerNormalization`);
  if (comparesSamples(graph, batchSize))
    warnings.push(`samples are compared with each other, as in a contrastive loss, but only ${scope}; ${advice}`);
  if (graph.randomInputs.length > 0)
    warnings.push(
      'dropout and other random ops are seeded per rank and step, so their noise depends on how the batch is split',
    );
  return warnings;
}
